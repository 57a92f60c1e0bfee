"""Configuration files: JSON in the REST API's format, Java properties, and YAML.

```yaml
worker:
  bootstrap.servers: localhost:9092
connectors:
  lines:
    connector.class: FileStreamSource
    file: /var/log/app.log
    topic: lines
    transforms:
      stamp: {type: "org.apache.kafka.connect.transforms.TimestampRouter"}
```

Nested keys are joined with dots, and lists with commas. The worker's settings may be in a separate file.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ottla._common.extras import needs_extra
from ottla._config.definition import java_double
from ottla._config.properties import InvalidProperties, decode_properties, parse_properties
from ottla.connect.settings import ConfigError


@dataclass(slots=True)
class Configurations:
    """The merged content of configuration files."""

    worker: dict[str, str] = field(default_factory=dict)
    connectors: dict[str, dict[str, str]] = field(default_factory=dict)
    worker_as_written: dict[str, str] = field(default_factory=dict)
    """`worker` before config provider references were resolved."""


def _text(name: str, value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return ",".join(_text(name, part) for part in value)
    if value is None or isinstance(value, dict):
        raise ConfigError(name, f"{name} has no value")
    return java_double(value) if isinstance(value, float) else str(value)


def flattened(values: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """Flatten nested settings to dotted names. Nested transforms and predicates also define their alias lists."""
    found: dict[str, str] = {}
    for name, value in values.items():
        if isinstance(value, dict):
            if not prefix and name in ("transforms", "predicates"):
                found[name] = ",".join(map(str, value))
            found |= flattened(value, f"{prefix}{name}.")
        else:
            found[f"{prefix}{name}"] = _text(f"{prefix}{name}", value)
    return found


def _read_yaml(text: str) -> Any:
    with needs_extra("connect", "a YAML file"):
        import yaml

    try:
        return yaml.safe_load(text)
    except yaml.YAMLError as error:
        raise ValueError(f"it is not valid YAML: {error}") from None


def _parse(path: Path) -> Any:
    if path.suffix == ".properties":
        return parse_properties(decode_properties(path.read_bytes()))
    text = path.read_text()
    return json.loads(text) if path.suffix == ".json" else _read_yaml(text)


def _documents(found: Any) -> Iterator[Mapping[str, Any]]:
    for document in found if isinstance(found, list) else [found]:
        if not isinstance(document, dict):
            raise ValueError("it holds no settings")
        yield document


def read_files(paths: list[Path]) -> Configurations:
    """Read and merge configuration files.

    Raises:
        ConfigError: A file is invalid. The message names it.
        OSError: A file cannot be read.
    """
    all_found = Configurations()
    for path in paths:
        try:
            for document in _documents(_parse(path)):
                _take(document, all_found, path)
        except (ValueError, InvalidProperties) as error:
            name = error.name if isinstance(error, ConfigError) else str(path)
            raise ConfigError(name, f"{path}: {error}") from error
    return all_found


def _take(document: Mapping[str, Any], into: Configurations, path: Path) -> None:
    if isinstance(document.get("connectors"), dict):
        into.worker |= flattened(document.get("worker") or {})
        for name, config in document["connectors"].items():
            into.connectors[str(name)] = {**flattened(config or {}), "name": str(name)}
        if unknown := document.keys() - {"connectors", "worker"}:
            raise ValueError(f"unknown key {sorted(unknown)[0]!r}: expected only worker and connectors")
        return
    if isinstance(document.get("config"), dict):  # the body of POST /connectors
        document = {"name": document.get("name", path.stem), **document["config"]}
    found = flattened(document)
    if "connector.class" not in found:
        into.worker |= found
        return
    name = found.setdefault("name", path.stem)
    into.connectors[name] = found
