"""A converter for sinks that detects the format of each record."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Final

from ottla._common.fast_json import loads
from ottla._schemas.registry.framing import is_framed, split_id
from ottla._schemas.registry.subjects import subject_for
from ottla.connect.api import DataError, Schema, Setting
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.convert.primitive import StringConfig, StringConverter
from ottla.connect.schema_converters import RegistryConfig, SchemaConverter

ENVELOPE: Final = b'{"schema"'
"""The beginning of JSON with a schema, as `JsonConverter` writes it."""
_IDS_MAX: Final = 10_000


@dataclass(frozen=True, kw_only=True)
class AutoConfig(RegistryConfig):
    needs_registry: ClassVar[bool] = False
    plain_keys: Annotated[str, Setting("How a key without a schema is read.", choices=("bytes", "text"))] = "bytes"


class AutoConverter(SchemaConverter):
    """Reads Avro, Protobuf and JSON Schema through a registry, JSON with a schema, and plain JSON.

    A key without a schema stays bytes. So does a key that begins with a zero byte, such as a binary number, unless the
    registry has the subject `TOPIC-key`.
    """

    config_type = AutoConfig

    def __init__(self, config: AutoConfig, *, is_key: bool = False) -> None:
        super().__init__(config, is_key=is_key)
        self._is_key = is_key
        self._plain_keys = StringConverter(StringConfig()) if config.plain_keys == "text" else None
        self._envelopes = JsonConverter(JsonConfig(replace_null_with_default=False))
        self._is_key_framed: dict[tuple[str, bytes], bool] = {}

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        raise DataError("AutoConverter only reads: a source needs the converter of one format, such as JsonConverter")

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        if data is None:
            return None, None
        if is_framed(data) and (not self._is_key or self._has_key_schema(topic, data[:5])):
            if not self.has_registry:
                raise DataError(f"the value has the schema id {split_id(data)[0]}: set schema.registry.url")
            return super().from_bytes(topic, data)
        if data.startswith(ENVELOPE):
            try:
                return self._envelopes.from_bytes(topic, data)
            except DataError:
                if not self._is_key and self._plain(data).keys() == {"schema", "payload"}:
                    raise
        if self._is_key:
            return (None, data) if self._plain_keys is None else self._plain_keys.from_bytes(topic, data)
        found = self._plain(data)
        if isinstance(found, dict) and len(found) == 2 and "payload" in found:
            schema = found.get("schema")
            if isinstance(schema, dict) and "type" in schema:  # an envelope with whitespace, or in another order
                return self._envelopes.from_bytes(topic, data)
        return None, found

    @staticmethod
    def _plain(data: bytes) -> Any:
        try:
            return loads(data)
        except (ValueError, RecursionError) as error:
            raise DataError(f"the bytes are not valid JSON: {error}") from None

    def _has_key_schema(self, topic: str, beginning: bytes) -> bool:
        """Check the subject once for each apparent id, because it may be registered later."""
        if not self.has_registry:
            return False
        if (topic, beginning) not in self._is_key_framed:
            if len(self._is_key_framed) >= _IDS_MAX:
                self._is_key_framed.clear()
            try:
                self._is_key_framed[topic, beginning] = bool(
                    self._run(self._registry.latest_id(subject_for(topic, is_key=True)))
                )
            except DataError:
                self._is_key_framed[topic, beginning] = False
        return self._is_key_framed[topic, beginning]
