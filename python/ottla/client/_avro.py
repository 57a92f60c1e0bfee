"""Avro in Confluent's wire format, with schemas from a registry."""

from __future__ import annotations

import io
import json
import ssl
from collections.abc import Callable, Mapping
from typing import Any

import fastavro

from ottla._config.reader import did_you_mean
from ottla._http.credentials import NAMES, Credentials
from ottla._schemas.avro import bounded_reader
from ottla._schemas.client import run
from ottla._schemas.core import Registry
from ottla._schemas.framing import split_id, with_id


class AvroCodec:
    """The implementation of `ottla.client.serializers.avro`."""

    def __init__(
        self,
        url: str,
        schema: str | Mapping[str, Any] | None,
        subject: str | None,
        auto_register: bool,
        context: ssl.SSLContext | None,
        config: Mapping[str, object],
    ) -> None:
        if not url.lower().startswith(("http://", "https://")):
            raise ValueError("registry_url must begin with http:// or https://")
        config = {name.removeprefix("schema.registry."): value for name, value in config.items()}
        if unknown := sorted(config.keys() - NAMES - {"ssl.keystore.type", "ssl.truststore.type"}):
            raise ValueError(f"registry_config has no setting {unknown[0]!r}{did_you_mean(unknown[0], NAMES)}")
        self._registry = Registry([url])
        self._credentials = Credentials(config, context)
        self._text = schema if schema is None or isinstance(schema, str) else json.dumps(schema)
        self._schema = None if self._text is None else fastavro.parse_schema(json.loads(self._text))
        self._subject, self._auto_register = subject, auto_register
        self._writer_id: int | None = None
        self._by_id: dict[int, tuple[Any, dict[str, Any]]] = {}
        """Each parsed schema, with its named types."""
        self._readers: dict[int, Callable[[bytes], Any]] = {}

    def serialize(self, value: Any) -> bytes:
        if self._writer_id is None:
            self._writer_id = self._find_id()
        out = io.BytesIO()
        fastavro.schemaless_writer(out, self._schema or self._schema_of(self._writer_id)[0], value)
        return with_id(self._writer_id, out.getvalue())

    def deserialize(self, data: bytes) -> Any:
        schema_id, payload = split_id(data)
        if schema_id not in self._readers:
            self._readers[schema_id] = bounded_reader(*self._schema_of(schema_id), self._schema)
        return self._readers[schema_id](payload)

    def _find_id(self) -> int:
        if self._subject is None:
            raise ValueError('writing Avro needs a subject, such as subject="orders-value"')
        if self._text is None:
            return run(self._registry.latest_id(self._subject), self._credentials)
        operation = self._registry.schema_id(self._subject, self._text, "AVRO", register=self._auto_register)
        return run(operation, self._credentials)

    def _schema_of(self, schema_id: int) -> tuple[Any, dict[str, Any]]:
        if schema_id not in self._by_id:
            named: dict[str, Any] = {}
            texts = run(self._registry.with_references(schema_id), self._credentials)
            *_, parsed = [fastavro.parse_schema(json.loads(text), named) for text in texts.values()]
            self._by_id[schema_id] = parsed, named
        return self._by_id[schema_id]
