"""The components of a connector, built from its configuration for tasks, previews and replays."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ottla.connect.api import Connector
from ottla.connect.connector_config import ConnectorKind, read_common
from ottla.connect.pipeline import Converters, Transforms
from ottla.connect.plugins import find
from ottla.connect.settings import InvalidConfig, read_config
from ottla.connect.tasks import kind_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """A connector's components. `config` is its typed configuration, and `common` has the common settings by key."""

    name: str
    kind: ConnectorKind
    connector: type[Connector[Any]]
    config: Any
    common: Mapping[str, Any]
    transforms: Transforms
    converters: Converters


def make_parts(texts: Mapping[str, str], worker: Mapping[str, str]) -> Parts:
    """Build a connector's components.

    Args:
        texts: The configuration, with config provider references resolved.
        worker: The worker's settings, for converters.

    Raises:
        InvalidConfig: A setting is invalid.
        UnknownPlugin: A class cannot be loaded.
        ValueError: A transform names an undefined predicate.
    """
    connector = find(texts.get("connector.class", ""), "source", "sink").load()
    kind = kind_of(connector)
    common, errors = read_common(kind, texts)
    if errors:
        raise InvalidConfig(errors)
    if connector.converter:
        worker = {f"{part}.converter": connector.converter for part in ("key", "value", "header")}
    return Parts(
        name=common["name"],
        kind=kind,
        connector=connector,
        config=read_config(connector.config_type, texts),
        common=common,
        transforms=Transforms(texts),
        converters=Converters(texts, worker),
    )
