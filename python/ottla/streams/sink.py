"""The node that turns records into bytes for a topic. Source: Kafka's SinkNode and RecordCollectorImpl."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from ottla.errors import KafkaError
from ottla.streams.config import log_and_fail
from ottla.streams.errors import SerializationError, StreamsError
from ottla.streams.operators.node import Columns, Node, convert_all
from ottla.streams.records import Headers, RecordMetadata
from ottla.streams.topology import SinkSpec

if TYPE_CHECKING:
    from ottla.streams.task import Task


class OutputRecord(NamedTuple):
    """A record for a topic."""

    topic: str
    partition: int | None
    """None: the one that the key's hash says."""
    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: Headers


OutputRow: TypeAlias = tuple[str, int | None, bytes | None, bytes | None, int, Headers]
"""An `OutputRecord` as a plain tuple, which costs far less to make."""

RECORD_OVERHEAD_BYTES: Final = 92
"""The most that a batch of one record needs besides key, value and headers."""
_HEADER_OVERHEAD_BYTES: Final = 10


def header_bytes(headers: Headers) -> int:
    """The most that these headers need in a record."""
    return sum(_HEADER_OVERHEAD_BYTES + len(name.encode()) + len(value or b"") for name, value in headers)


def too_large(what: str, size_bytes: int) -> SerializationError:
    return SerializationError(
        f"{what} needs {size_bytes + RECORD_OVERHEAD_BYTES} bytes, above producer.max.request.size"
    )


class SinkNode(Node):
    """Writes to a topic."""

    __slots__ = ("_is_plain", "_serialize_key", "_serialize_value", "_spec", "_task", "_topic", "count")

    def __init__(self, spec: SinkSpec, task: Task, topic: str | None) -> None:
        self.count = 0
        self._spec = spec
        self._task = task
        self._topic = topic or ""
        self._serialize_key = (spec.key_serde or task.config.default_key_serde).serialize
        self._serialize_value = (spec.value_serde or task.config.default_value_serde).serialize
        self._is_plain = topic is not None and spec.partitioner is None and not task.config.kafka_exact

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        task = self._task
        try:
            key_data = None if key is None else self._serialize_key(key)
            value_data = None if value is None else self._serialize_value(value)
            size = len(key_data or b"") + len(value_data or b"")
            if headers:
                size += header_bytes(headers)
            if size > task.record_bytes_max:
                raise too_large("the record", size)
        except TypeError as error:
            text = f"{self.name}: the serdes do not fit what goes to topic {self._topic or self._spec.topic}: {error}"
            raise StreamsError(text, node=self.name) from error
        except Exception as error:
            task.judge(task.config.production_handler, self.name, error)
            return
        self.count += 1
        if self._is_plain:
            task.output.append((self._topic, None, key_data, value_data, timestamp, headers))
            return
        topic, partitions = self._route(key, value)
        for partition in partitions:
            task.output.append((topic, partition, key_data, value_data, timestamp, headers))
        if task.config.kafka_exact:
            task.source.key = task.source.value = None

    def _route(self, key: Any, value: Any) -> tuple[str, Iterable[int | None]]:
        spec, task, topic = self._spec, self._task, self._topic
        if callable(spec.topic):
            topic = spec.topic(key, value, RecordMetadata(task.source.topic, task.source.partition, task.source.offset))
        if spec.partitioner is None:
            return topic, (None,)
        try:
            partitions = task.partitions_of(topic)
        except KafkaError as error:  # the record is not at fault, so no handler may skip it
            task.judge(log_and_fail, self.name, error)
            raise
        chosen = spec.partitioner(topic, key, value, partitions)
        return topic, (None,) if chosen is None else chosen

    def process_columns(self, columns: Columns) -> bool:
        if not self._is_plain:
            return False
        keys = convert_all(self._serialize_key, columns.keys)
        values = convert_all(self._serialize_value, columns.values)
        if keys is None or values is None:
            return False
        size = sum(max(map(len, filter(None, column)), default=0) for column in (keys, values))
        if size + max(map(header_bytes, filter(None, columns.headers)), default=0) > self._task.record_bytes_max:
            return False
        self.count += len(keys)
        self._task.output += zip(repeat(self._topic), repeat(None), keys, values, columns.timestamps, columns.headers)
        return True
