"""The node that serializes records for an output topic. Source: Kafka's SinkNode and RecordCollectorImpl."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import repeat
from typing import Any

from ottla.errors import KafkaError
from ottla.streams.config import log_and_fail
from ottla.streams.core.collector import header_bytes, too_large
from ottla.streams.core.context import TaskContext
from ottla.streams.core.error_handling import handle_error
from ottla.streams.errors import StreamsError
from ottla.streams.node_specs import SinkSpec
from ottla.streams.operators.node import Columns, Node, convert_all
from ottla.streams.records import Headers, RecordMetadata


class SinkNode(Node):
    """Appends records to the task's collector. `topic` is None if a function chooses it for each record."""

    __slots__ = ("_collector", "_is_plain", "_serialize_key", "_serialize_value", "_spec", "_topic", "count")

    def __init__(self, spec: SinkSpec, context: TaskContext, topic: str | None) -> None:
        self.count = 0
        self._spec = spec
        self.context, self._collector = context, context.collector
        self._topic = topic or ""
        self._serialize_key = (spec.key_serde or context.config.default_key_serde).serializer_for(topic, is_key=True)
        self._serialize_value = (spec.value_serde or context.config.default_value_serde).serializer_for(topic)
        self._is_plain = topic is not None and spec.partitioner is None and not context.config.kafka_exact

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        collector = self._collector
        try:
            key_data = None if key is None else self._serialize_key(key)
            value_data = None if value is None else self._serialize_value(value)
            size = len(key_data or b"") + len(value_data or b"")
            if headers:
                size += header_bytes(headers)
            if size > collector.record_bytes_max:
                raise too_large("the record", size)
        except TypeError as error:
            text = (
                f"{self.name}: the serdes do not match the records for topic {self._topic or self._spec.topic}: {error}"
            )
            raise StreamsError(text, node=self.name) from error
        except Exception as error:
            handle_error(self.context, self.context.config.production_handler, self.name, error)
            return
        self.count += 1
        if self._is_plain:
            collector.rows.append((self._topic, None, key_data, value_data, timestamp, headers))
            return
        topic, partitions = self._route(key, value)
        for partition in partitions:
            collector.rows.append((topic, partition, key_data, value_data, timestamp, headers))
        if self.context.config.kafka_exact:
            self.context.source.key = self.context.source.value = None

    def _route(self, key: Any, value: Any) -> tuple[str, Iterable[int | None]]:
        spec, context, topic = self._spec, self.context, self._topic
        if callable(spec.topic):
            topic = spec.topic(
                key, value, RecordMetadata(context.source.topic, context.source.partition, context.source.offset)
            )
        if spec.partitioner is None:
            return topic, (None,)
        try:
            partitions = self._collector.partition_count(topic)
        except KafkaError as error:  # the record is not at fault, so no handler may skip it
            handle_error(context, log_and_fail, self.name, error)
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
        if size + max(map(header_bytes, filter(None, columns.headers)), default=0) > self._collector.record_bytes_max:
            return False
        self.count += len(keys)
        self._collector.rows += zip(
            repeat(self._topic), repeat(None), keys, values, columns.timestamps, columns.headers
        )
        return True
