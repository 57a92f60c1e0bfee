"""The partition of a key with a schema id. `placement.py` chooses among these rules."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import cached_property
from time import monotonic
from typing import Any, Final

from ottla._schemas.keys import fields_of, identity
from ottla._schemas.registry.framing import is_framed, split_id, with_id
from ottla._schemas.registry.subjects import subject_for
from ottla._schemas.values import to_json
from ottla.client.lowlevel import CapturedKeys, partition_for
from ottla.errors import InvalidClientConfig
from ottla.streams import serdes
from ottla.streams.errors import KeyIdentityError
from ottla.streams.schema_keys import as_written_by, for_topic, registry_of
from ottla.streams.serdes import Serde

LOOKUP_INTERVAL_S: Final = 0.1
_NEXT_STEP: Final = (
    "Run `ottla streams reset`, and repartition each input of this join or aggregation: a stream with `.repartition()`,"
    ' and a table as in "Keys with a schema" in docs/streams.md'
)


class Placement:
    """Partitions keys by their identity. It is a `Partitioner`."""

    is_known = True
    """Whether `partition` is enforced for every record."""

    def partition(self, key: Any, partitions: int) -> int:
        return partition_for(identity(key), partitions)

    def __call__(self, topic: str, key: Any, value: Any, partitions: int) -> list[int] | None:
        return None if key is None else [self.partition(key, partitions)]


class WritersPlacement(Placement):
    """Partitions keys as the writer of `topic` does: with the latest schema of its subject, or else with `serde`'s."""

    def __init__(self, topic: str, serde: Serde[Any], own_topic: str, *, is_known: bool) -> None:
        self._topic, self._serde, self.own_topic, self.is_known = topic, serde, own_topic, is_known
        self._write = for_topic(serde, own_topic, is_key=True).serialize
        self._first: tuple[int, str] | None = None

    def on_key(self, data: bytes, topic: str) -> None:
        """Learn from the bytes of an input key."""

    @property
    def _writer(self) -> tuple[int, Any] | None:
        return self._latest

    @cached_property
    def _latest(self) -> tuple[int, Any] | None:
        if (serializer := registry_of(self._serde)) is None or isinstance(self._serde, serdes.WindowedSerde):
            return None
        schema_id = serializer.schemas.latest_id(subject_for(self._topic, is_key=True))
        return None if schema_id is None else (schema_id, serializer.schemas.codec(schema_id))

    def partition(self, key: Any, partitions: int) -> int:
        data = self._write(key)
        if (writer := self._writer) is None:
            if self.is_known and registry_of(self._serde):
                self.check_schema(_number(data), self._topic)
        elif writer[0] != _number(data):
            try:
                data = with_id(writer[0], as_written_by(writer[1], key, data))
            except ValueError:
                data = identity(key)  # the topic cannot have this key
        return partition_for(data, partitions)

    def check_partition(self, key: Any, topic: str, partition: int, partitions: int) -> None:
        """Raise KeyIdentityError unless an input record is where the other records of its key are sent."""
        if self._writer is not None:
            self.check_schema(self._writer[0], topic)
        if (expected := self.partition(key, partitions)) != partition:
            how = "the serde's own schema" if self._writer is None else f"the schema with id {self._writer[0]}"
            raise KeyIdentityError(
                f"the key {key!r} is in partition {partition} of {topic}, but is looked for in partition {expected}, "
                f"the murmur2 hash of its bytes in {self._topic} with {how}. Its writer uses another schema id or "
                f"another partitioner. {_NEXT_STEP}"
            )

    @property
    def schema_id(self) -> int | None:
        """The id by which the keys so far are partitioned. Tasks commit it, since it may change before a restart."""
        return None if self._first is None else self._first[0]

    def check_schema(self, number: int, topic: str) -> None:
        """Raise KeyIdentityError unless all keys so far have this schema id, and so has the writer, if that counts."""
        if self._first is None and self.is_known and self._writer is not None:
            self._first = self._writer[0], f"the latest version of {subject_for(self._topic, is_key=True)}"
        first_number, first_topic = self._first = self._first or (number, topic)
        if number != first_number:
            raise KeyIdentityError(
                f"keys of {first_topic} have the schema id {first_number}, and keys of {topic} have {number}. The id "
                f"is part of a key's hash, so equal keys are in different partitions. {_NEXT_STEP}"
            )


class CapturedPlacement(WritersPlacement):
    """Partitions keys as a connector does: with the latest schema of the subject, or else as JSON without schemas."""

    _found: tuple[int, Any] | None = None
    _lookup_s = 0.0
    """When to query the registry again. The connector may register its schema after the application has started."""

    def on_key(self, data: bytes, topic: str) -> None:
        if self._found is None and topic == self._topic:
            self._lookup_s = 0.0 if is_framed(data) else math.inf

    @property
    def _writer(self) -> tuple[int, Any] | None:
        if self._found is None and monotonic() >= self._lookup_s:
            assert isinstance(self._serde, CapturedKeys)
            try:
                schemas = self._serde.schemas()
            except InvalidClientConfig:
                self._lookup_s = math.inf
                return None
            if (schema_id := schemas.latest_id(subject_for(self._topic, is_key=True))) is not None:
                self._found = schema_id, schemas.codec(schema_id)
            self._lookup_s = monotonic() + LOOKUP_INTERVAL_S
        return self._found

    def partition(self, key: Any, partitions: int) -> int:
        is_column = not isinstance(fields := fields_of(key), Mapping)
        if (writer := self._writer) is None:
            return partition_for(to_json({"id": key} if is_column else fields), partitions)
        schema_id, codec = writer
        if is_column and codec.type.fields:
            fields = {codec.type.fields[0].name: key}
        try:
            return partition_for(with_id(schema_id, as_written_by(codec, fields, b"")), partitions)
        except ValueError:
            return super(WritersPlacement, self).partition(key, partitions)  # the table cannot have this key


class PlacedKeys:
    """Deserializes the keys of one input partition, and checks them against a `WritersPlacement`."""

    def __init__(
        self, placement: WritersPlacement, read: Callable[[bytes], Any], topic: str, partition: int, partitions: int
    ) -> None:
        self._placement, self._read, self._place = placement, read, (topic, partition, partitions)
        self._prefix = b""

    def deserialize(self, data: bytes) -> Any:
        key = self._read(data)
        self._placement.on_key(data, self._place[0])
        if self._placement.is_known:
            self._placement.check_partition(key, *self._place)
        elif is_framed(data) and not (self._prefix and data.startswith(self._prefix)):
            self._placement.check_schema(_number(data), self._place[0])
            self._prefix = data[: len(data) - len(split_id(data)[1])]
        return key


def _number(data: bytes) -> int:
    """The schema id of a key, or a part of it if it is a GUID."""
    return int.from_bytes(data[1:5])
