"""Avro in Confluent's wire format: a zero byte, the schema's id in four bytes (big-endian), the value."""

from __future__ import annotations

import base64
import http.client
import io
import json
import ssl
import urllib.error
import urllib.request
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

import fastavro

from ottla._auth.tls import urlopen

TIMEOUT_S: Final = 10.0
_REFUSALS: Final = frozenset({404, 409, 422})
"""The registry does not know or take the schema. Any other status says nothing about a record."""


class AvroCodec:
    """See `ottla.client.serializers.avro`."""

    def __init__(
        self,
        url: str,
        schema: str | Mapping[str, Any] | None,
        subject: str | None,
        auto_register: bool,
        context: ssl.SSLContext | None,
    ) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https"):
            raise ValueError("registry_url begins with http:// or https://")
        credentials, _, address = parts.netloc.rpartition("@")
        self._url = f"{parts.scheme}://{address}{parts.path.rstrip('/')}"
        self._headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        if credentials:
            self._headers["Authorization"] = f"Basic {base64.b64encode(unquote(credentials).encode()).decode()}"
        self._text = schema if schema is None or isinstance(schema, str) else json.dumps(schema)
        self._schema = None if self._text is None else fastavro.parse_schema(json.loads(self._text))
        self._subject, self._auto_register, self._context = subject, auto_register, context
        self._written_id: int | None = None
        self._by_id: dict[int, Any] = {}

    def serialize(self, value: Any) -> bytes:
        if self._written_id is None:
            self._written_id = self._find_id()
        out = io.BytesIO()
        out.write(b"\0" + self._written_id.to_bytes(4, "big"))
        fastavro.schemaless_writer(out, self._schema or self._schema_of(self._written_id), value)
        return out.getvalue()

    def deserialize(self, data: bytes) -> Any:
        if len(data) < 5 or data[0] != 0:
            raise ValueError("it does not begin with a zero byte and a schema id")
        written_with = self._schema_of(int.from_bytes(data[1:5], "big"))
        return fastavro.schemaless_reader(io.BytesIO(data[5:]), written_with, self._schema)

    def _find_id(self) -> int:
        if self._subject is None:
            raise ValueError('writing Avro needs a subject, such as subject="orders-value"')
        path = f"/subjects/{quote(self._subject, safe='')}"
        if self._text is None:
            return int(self._ask(f"{path}/versions/latest")["id"])
        return int(self._ask(f"{path}/versions" if self._auto_register else path, {"schema": self._text})["id"])

    def _schema_of(self, schema_id: int) -> Any:
        if schema_id not in self._by_id:
            self._by_id[schema_id] = self._parse(self._ask(f"/schemas/ids/{schema_id}"), {})
        return self._by_id[schema_id]

    def _parse(self, answer: Mapping[str, Any], named: dict[str, Any]) -> Any:
        for reference in answer.get("references") or ():
            if reference["name"] not in named:
                subject = quote(reference["subject"], safe="")
                self._parse(self._ask(f"/subjects/{subject}/versions/{reference['version']}"), named)
        return fastavro.parse_schema(json.loads(answer["schema"]), named)

    def _ask(self, path: str, body: Mapping[str, str] | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self._url + path, data, self._headers)
        try:
            with urlopen(request, timeout=TIMEOUT_S, context=self._context) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                said = error.read(1_000).decode(errors="replace")
            kind = ValueError if error.code in _REFUSALS and "error_code" in said else ConnectionError
            raise kind(f"the schema registry answers {self._url}{path} with {error.code}: {said}") from None
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise ConnectionError(f"the schema registry at {self._url} cannot be asked: {error}") from error
