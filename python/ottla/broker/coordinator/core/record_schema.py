"""The codec for the records of all coordinator topics.

A key starts with an int16 record kind (Kafka calls it the record type, and formerly the key version). A value starts
with an int16 version. The remaining bytes follow a schema, which is declared as an annotated class (see
`record_shape`). Each coordinator lists its `RecordType`s in a `RecordCodec`.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

from ottla._protocol.codec import record_codec
from ottla._protocol.errors import MalformedMessage
from ottla.broker.coordinator.core.shard import CoordinatorRecord

K_co = TypeVar("K_co", covariant=True)
Writer: TypeAlias = Callable[[Any, bytes], bytes]
"""`write(key_or_value, prefix)` returns the prefix followed by the encoded fields."""


class RecordKind(IntEnum):
    """The record kinds of `__consumer_offsets`."""

    LEGACY_OFFSET_COMMIT = 0
    OFFSET_COMMIT = 1
    GROUP_METADATA = 2
    CONSUMER_GROUP_METADATA = 3
    CONSUMER_GROUP_PARTITION_METADATA = 4
    CONSUMER_GROUP_MEMBER_METADATA = 5
    CONSUMER_GROUP_TARGET_ASSIGNMENT_METADATA = 6
    CONSUMER_GROUP_TARGET_ASSIGNMENT_MEMBER = 7
    CONSUMER_GROUP_CURRENT_MEMBER_ASSIGNMENT = 8
    SHARE_GROUP_MEMBER_METADATA = 10
    SHARE_GROUP_METADATA = 11
    SHARE_GROUP_TARGET_ASSIGNMENT_METADATA = 12
    SHARE_GROUP_TARGET_ASSIGNMENT_MEMBER = 13
    SHARE_GROUP_CURRENT_MEMBER_ASSIGNMENT = 14
    SHARE_GROUP_STATE_PARTITION_METADATA = 15
    CONSUMER_GROUP_REGULAR_EXPRESSION = 16
    STREAMS_GROUP_METADATA = 17
    STREAMS_GROUP_MEMBER_METADATA = 19
    STREAMS_GROUP_TARGET_ASSIGNMENT_METADATA = 20
    STREAMS_GROUP_TARGET_ASSIGNMENT_MEMBER = 21
    STREAMS_GROUP_CURRENT_MEMBER_ASSIGNMENT = 22
    STREAMS_GROUP_TOPOLOGY = 23


class MalformedRecord(Exception):
    """The bytes are not a valid record of the kind and version that they declare."""


class RecordContent(NamedTuple):
    """A decoded record. The value of a tombstone is None."""

    key: Any
    value: Any


class RecordType(NamedTuple, Generic[K_co]):
    """One kind of record with the schemas of its key and value. Keys never use the flexible encoding."""

    kind: int
    key: type[K_co]
    value: type[Any]
    version_max: int = 0
    """The value has the versions 0 to `version_max`."""
    flexible_since: int = 0
    """The first version of the value with compact types and tagged fields."""


class RecordCodec:
    """Encodes and decodes records of the given types. If two types share a key schema, the last one is written."""

    def __init__(self, *types: RecordType[Any]) -> None:
        self.types: Final = types
        self._by_kind = {each.kind: each for each in types}
        self._by_key = {each.key: each for each in types}
        self._writers: dict[tuple[type, int], tuple[Writer, bytes, Writer, bytes]] = {}
        """The encoders and prefixes of key and value, by key schema and version. Built on first use."""

    def record(self, key: object, value: object, *, version: int = 0, content: object = None) -> CoordinatorRecord:
        """Build a record to append, or a tombstone if `value` is None.

        Args:
            content: What the state machine replays; by default a `RecordContent` of `key` and `value`.
        """
        write_key, kind, write_value, prefix = self._writers.get((type(key), version)) or self._add_writer(
            type(key), version
        )
        encoded = None if value is None else write_value(value, prefix)
        return CoordinatorRecord(write_key(key, kind), encoded, content or RecordContent(key, value))

    def _add_writer(self, key_schema: type, version: int) -> tuple[Writer, bytes, Writer, bytes]:
        kind, prefix = self._by_key[key_schema].kind.to_bytes(2, "big"), version.to_bytes(2, "big")
        writer = record_codec(key_schema, 0, False).encode, kind, self.value_writer(key_schema, version), prefix
        self._writers[key_schema, version] = writer
        return writer

    def value_writer(self, key_schema: type, version: int) -> Writer:
        """Return the encoder of one version of a value, for hot paths that cannot afford the lookup in `record`."""
        record_type = self._by_key[key_schema]
        return record_codec(record_type.value, version, version >= record_type.flexible_since).encode

    def decode(self, key: bytes, value: bytes | None) -> RecordContent | int:
        """Decode a record, or return its kind if that is unknown.

        Raises:
            MalformedRecord: The bytes cannot be decoded.
        """
        decoded = self.decode_key(key)
        if isinstance(decoded, int):
            return decoded
        return RecordContent(decoded, None if value is None else self.decode_value(type(decoded), value))

    def decode_key(self, data: bytes) -> Any:
        """Decode a key, or return its kind if that is unknown.

        Raises:
            MalformedRecord: The bytes cannot be decoded.
        """
        kind = _leading_int16(data)
        record_type = self._by_kind.get(kind)
        return kind if record_type is None else _read(record_type.key, 0, False, data)

    def decode_value(self, key_schema: type, data: bytes) -> Any:
        """Decode the value that belongs to a key of `key_schema`.

        Raises:
            MalformedRecord: The bytes cannot be decoded.
        """
        record_type, version = self._by_key[key_schema], _leading_int16(data)
        if not 0 <= version <= record_type.version_max:
            raise MalformedRecord(f"{record_type.value.__name__.strip('_')} of version {version}")
        return _read(record_type.value, version, version >= record_type.flexible_since, data)


def _read(schema: type, version: int, is_flexible: bool, data: bytes) -> Any:
    """Decode the bytes after the leading int16. Trailing bytes are ignored, as in Kafka."""
    try:
        return record_codec(schema, version, is_flexible).decode_at(data, 2)[0]
    except MalformedMessage as error:
        raise MalformedRecord(f"{schema.__name__.strip('_')}: {error}") from error


def _leading_int16(data: bytes) -> int:
    if len(data) < 2:
        raise MalformedRecord(f"{len(data)} bytes")
    return data[1] if data[0] == 0 else int.from_bytes(data[:2], "big", signed=True)
