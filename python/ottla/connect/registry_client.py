"""SHELL. What converters ask a schema registry: ids for schemas, and schemas for ids. Each is asked once."""

from __future__ import annotations

import base64
import json
import struct
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final
from urllib.parse import quote

from ottla._auth.tls import urlopen
from ottla.connect.api import DataError, RetriableError, Setting
from ottla.connect.settings import Secret

CONTENT_TYPE: Final = "application/vnd.schemaregistry.v1+json"
TIMEOUT_S: Final = 10.0
MAGIC: Final = 0
_PREFIX: Final = struct.Struct(">bI")


def _check_urls(urls: tuple[str, ...]) -> str | None:
    """urllib would also read `file:` URLs."""
    is_http = all(url.lower().startswith(("http://", "https://")) for url in urls)
    return None if is_http else "each URL must begin with http:// or https://"


@dataclass(frozen=True, kw_only=True)
class RegistryConfig:
    """Under the names that Confluent's converters have."""

    schema_registry_url: Annotated[tuple[str, ...], Setting("Where the schema registry is.", check=_check_urls)]
    auto_register_schemas: Annotated[bool, Setting("New schemas are registered; else they have to be there.")] = True
    basic_auth_user_info: Annotated[Secret | None, Setting("`user:password` of the registry.")] = None


class RegistryClient:
    """Blocks, for 10 s at most. All raise DataError for what the registry refuses, RetriableError where it is away."""

    def __init__(self, config: RegistryConfig) -> None:
        self._config = config
        self._ids: dict[tuple[str, str], int] = {}
        self._schemas: dict[int, dict[str, Any]] = {}

    def id_of(self, subject: str, schema: str, schema_type: str) -> int:
        """The id of a schema, which is registered if it is new."""
        known = self._ids.get((subject, schema))
        if known is None:
            path = f"/subjects/{quote(subject, safe='')}" + ("/versions" if self._config.auto_register_schemas else "")
            body = {"schema": schema} | ({} if schema_type == "AVRO" else {"schemaType": schema_type})
            known = self._ids[subject, schema] = int(self._ask("POST", path, body)["id"])
        return known

    def schema(self, schema_id: int, form: str = "") -> dict[str, Any]:
        """What is registered under an id: `schema`, and `schemaType` unless it is Avro."""
        if schema_id not in self._schemas:
            self._schemas[schema_id] = self._ask("GET", f"/schemas/ids/{schema_id}{form}")
        return self._schemas[schema_id]

    def with_references(self, schema_id: int, form: str = "") -> dict[str, str]:
        """The texts of a schema and of those that it refers to, by name. Each follows those that it needs."""
        texts: dict[str, str] = {}

        def add(name: str, found: dict[str, Any]) -> None:
            for other in found.get("references") or ():
                if other["name"] not in texts:
                    path = f"/subjects/{quote(other['subject'], safe='')}/versions/{other['version']}{form}"
                    add(other["name"], self._ask("GET", path))
            texts[name] = found["schema"]

        add("", self.schema(schema_id, form))
        return texts

    def _ask(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> dict[str, Any]:
        headers = {"Content-Type": CONTENT_TYPE, "Accept": CONTENT_TYPE}
        if (user := self._config.basic_auth_user_info) is not None:
            headers["Authorization"] = "Basic " + base64.b64encode(user.reveal().encode()).decode()
        data = None if body is None else json.dumps(body).encode()
        trouble: Exception | None = None
        for url in self._config.schema_registry_url:
            request = urllib.request.Request(url.rstrip("/") + path, data=data, method=method, headers=headers)
            try:
                with urlopen(request, timeout=TIMEOUT_S) as answer:
                    found: dict[str, Any] = json.load(answer)
                    return found
            except urllib.error.HTTPError as refused:
                with refused:
                    text = refused.read().decode(errors="replace")[:500]
                if refused.code in (401, 403):
                    text += "; check basic.auth.user.info"
                if refused.code == 409:
                    text += "; to allow this change, set the subject's compatibility with PUT /config/SUBJECT"
                if refused.code < 500:
                    raise DataError(f"the schema registry refuses {method} {path}: {text}") from None
                trouble = refused
            except (OSError, ValueError) as error:
                trouble = error
        raise RetriableError(f"no schema registry answers at {', '.join(self._config.schema_registry_url)}: {trouble}")


def with_id(schema_id: int, data: bytes) -> bytes:
    """Confluent's format: a zero, the schema's id, the data."""
    return _PREFIX.pack(MAGIC, schema_id) + data


def split_id(data: bytes) -> tuple[int, bytes]:
    """Raises DataError for what is not in that format."""
    if len(data) < _PREFIX.size or data[0] != MAGIC:
        raise DataError("the bytes do not begin with the id of a schema: they were not written with a schema registry")
    return _PREFIX.unpack_from(data)[1], data[_PREFIX.size :]
