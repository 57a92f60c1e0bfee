"""Encodes the lines of `ottla produce` with the schemas of a registry."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import typer

from ottla._schemas.registry.framing import with_id
from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.registry.subjects import subject_for
from ottla.errors import ErrorCode, KafkaError

FORMATS: Final = {".avsc": "AVRO", ".proto": "PROTOBUF", ".json": "JSON"}


class LineEncoder:
    """The schemas for a topic's keys and values. The constructor blocks to look them up or to register `file`.

    Keys stay as they are if there is no subject `TOPIC-key`. So do values without a subject, unless `is_required`.

    Raises:
        ConnectionError: The registry is unavailable.
        KafkaError: The registry has no usable schema, or rejects the file.
    """

    def __init__(
        self, schemas: Schemas, topic: str, subject: str | None, file: Path | None, *, has_keys: bool, is_required: bool
    ) -> None:
        if file is not None and file.suffix not in FORMATS:
            raise typer.BadParameter(f"--schema takes a file that ends with one of {', '.join(FORMATS)}")
        name = subject or subject_for(topic)
        try:
            if file is None:
                value_id = schemas.latest_id(name)
            else:
                text, kind = file.read_text("utf-8"), FORMATS[file.suffix]
                value_id = schemas.run(schemas.registry().schema_id(name, text, kind, register=True))
            if value_id is None and (is_required or subject):
                raise ValueError(f"the registry has no subject {name}: register a schema with --schema FILE")
            self._value = _writer(schemas, value_id)
            self._key = _writer(schemas, schemas.latest_id(subject_for(topic, is_key=True)) if has_keys else None)
        except ValueError as error:
            raise KafkaError(ErrorCode.INVALID_RECORD, f"nothing is written to {topic}: {error}") from None

    def encode(self, key: bytes | None, value: bytes | None) -> tuple[bytes | None, bytes | None]:
        """Return the key and the value in Confluent's wire format, or raise `ValueError`."""
        try:
            key = None if key is None else self._key(key)
        except ValueError as error:
            raise ValueError(f"in the key, {error}") from None
        try:
            return key, None if value is None else self._value(value)
        except ValueError as error:
            if value:
                raise
            raise ValueError(f"{error}. With --null-marker '', an empty value is a tombstone") from None


def _writer(schemas: Schemas, schema_id: int | None) -> Callable[[bytes], bytes]:
    if schema_id is None:
        return bytes
    codec = schemas.codec(schema_id)
    return lambda text: with_id(schema_id, codec.write_text(text))
