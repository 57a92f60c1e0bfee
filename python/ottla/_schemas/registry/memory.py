"""A schema registry in memory, for tests without a server."""

from __future__ import annotations

import json
from typing import Any, TypeVar
from urllib.parse import urlsplit

from ottla._schemas.registry.core import Operation, Request
from ottla._schemas.registry.lookup import Schemas

T = TypeVar("T")


class MemorySchemas(Schemas):
    """A registry that accepts every Avro and JSON schema."""

    def __init__(self) -> None:
        super().__init__("http://test-driver")
        self._schemas: list[dict[str, Any]] = []
        self._subjects: dict[str, list[int]] = {}

    def sibling(self) -> MemorySchemas:
        """Return another cache of the same registry."""
        made = MemorySchemas()
        made._schemas, made._subjects = self._schemas, self._subjects
        return made

    def run(self, operation: Operation[T]) -> T:
        try:
            request = next(operation)
            while True:
                found = self._respond(request)
                request = operation.send((200, json.dumps(found).encode()) if found else (404, b'{"error_code":404}'))
        except StopIteration as finished:
            result: T = finished.value
            return result

    def _respond(self, request: Request) -> dict[str, Any] | None:
        match urlsplit(request.url).path.split("/")[1:], request.body:
            case ["subjects", subject, *_], bytes(body):
                if (schema := json.loads(body)).get("schemaType") == "PROTOBUF":
                    raise ConnectionError("only a real registry can parse Protobuf: set schema.registry.url")
                if schema not in self._schemas:
                    self._schemas.append(schema)
                if (schema_id := self._schemas.index(schema) + 1) not in self._subjects.setdefault(subject, []):
                    self._subjects[subject].append(schema_id)
                return {"id": schema_id}
            case ["subjects", subject, "versions", version], None if ids := self._subjects.get(subject):
                number = len(ids) if version == "latest" else int(version)
                return {"id": ids[number - 1], "version": number}
            case ["schemas", "ids", number], None if 0 < int(number) <= len(self._schemas):
                return self._schemas[int(number) - 1]
        return None
