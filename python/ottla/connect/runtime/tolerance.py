"""Error handling for records (KIP-298): fail the task, or skip them, log them and use a dead letter queue."""

from __future__ import annotations

import logging
import traceback
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final

from ottla.client import NewTopic, Producer, ProducerRecord
from ottla.client.lowlevel import (
    DEAD_LETTER_PRODUCER,
    DEAD_LETTER_TOPIC,
    create_synced,
    ensure_service_topic,
    error_headers,
    known_timestamp,
    write_dead_letter,
)
from ottla.connect.api import ConfigError, ConnectError, DataError, RetriableError, SourceRecord
from ottla.connect.pipeline import ServiceError, StageError
from ottla.connect.runtime.clients import open_admin
from ottla.connect.secrets import Redaction
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.errors")

PREFIX: Final = "__connect.errors."
TOPIC_ID: Final = "__ottla.errors.topic.id"
"""The header with the id of the topic that a sink's dead letter came from."""
TOLERANCE_EXCEEDED: Final = "Tolerance exceeded in error handler"
_JAVA_CLASSES: Final = {
    DataError: "org.apache.kafka.connect.errors.DataException",
    RetriableError: "org.apache.kafka.connect.errors.RetriableException",
    ConfigError: "org.apache.kafka.common.config.ConfigException",
    ConnectError: "org.apache.kafka.connect.errors.ConnectException",
}
_JAVA_CLASSES_BY_CODE: Final = {
    ErrorCode.MESSAGE_TOO_LARGE: "org.apache.kafka.common.errors.RecordTooLargeException",
    ErrorCode.INVALID_RECORD: "org.apache.kafka.common.InvalidRecordException",
    ErrorCode.INVALID_TIMESTAMP: "org.apache.kafka.common.errors.InvalidTimestampException",
}


def exception_class(error: Exception) -> str:
    """Return the name of Kafka's class for an error, by which tools sort dead letters, or else the Python name."""
    if isinstance(error, KafkaError) and error.code in _JAVA_CLASSES_BY_CODE:
        return _JAVA_CLASSES_BY_CODE[error.code]
    names = (name for kind, name in _JAVA_CLASSES.items() if isinstance(error, kind))
    return next(names, f"{type(error).__module__}.{type(error).__qualname__}")


def dead_letter_producer(settings: Mapping[str, str]) -> Producer:
    """Create a producer for `write_dead_letter`. The size limit for a connector's other records does not apply."""
    codec = {name: text for name, text in settings.items() if name == "compression.type" and text != "none"}
    return Producer({**settings, **DEAD_LETTER_PRODUCER, **codec, "acks": "all"})


class ToleranceExceeded(ConnectError):
    """The failure of a record with `errors.tolerance=none`."""


class Tolerance:
    """The error handler of one task, configured by `errors.*`."""

    def __init__(
        self, config: Mapping[str, Any], *, connector: str, task: int, redaction: Redaction | None = None
    ) -> None:
        self._connector, self._task, self._redaction = connector, task, redaction or Redaction()
        self.tolerates_all = config["errors.tolerance"] == "all"
        self._logs, self._logs_records = config["errors.log.enable"], config["errors.log.include.messages"]
        self.topic: str = config.get("errors.deadletterqueue.topic.name") or ""
        self._replication_factor: int = config.get("errors.deadletterqueue.topic.replication.factor", 3)
        self._with_context: bool = config.get("errors.deadletterqueue.context.headers.enable", False)
        self._failures = 0
        self.producer: Producer | None = None

    @asynccontextmanager
    async def dead_letters(self, settings: Mapping[str, str]) -> AsyncIterator[None]:
        """Create the dead-letter topic if it is missing, and keep its producer open. This may raise `KafkaError`."""
        topic = NewTopic(name=self.topic, partitions=1, replication_factor=self._replication_factor)
        async with open_admin(settings) as admin:
            # The connector's offsets pass a record once its dead letter is acknowledged.
            create, user = partial(ensure_service_topic, admin), f"the connector {self._connector}"
            try:
                await create_synced(create, replace(topic, configs=DEAD_LETTER_TOPIC), user)
            except KafkaError as error:  # a hosted cluster may cap the size of records
                if error.code not in (ErrorCode.POLICY_VIOLATION, ErrorCode.INVALID_CONFIG):
                    raise
                await create_synced(create, topic, user)
        async with dead_letter_producer(settings) as self.producer:
            yield

    async def on_error(self, error: StageError, record: Any, topic_id: str | None = None) -> None:
        """Handle a failed record.

        Args:
            error: The failure.
            record: The raw consumer record, or the source record.
            topic_id: The id of a consumer record's topic.

        Raises:
            ToleranceExceeded: `errors.tolerance` is `none`.
            ConnectError: The error is not the record's own.
            KafkaError: The dead letter cannot be written.
        """
        is_source = isinstance(record, SourceRecord)
        place = f"for {record.topic}" if is_source else f"{record.topic}-{record.partition}@{record.offset}"
        if isinstance(error.error, ServiceError):
            raise ConnectError(f"record {place}: {error}") from error.error
        if self._logs:
            shown = f": key {record.key!r}, value {record.value!r}" if self._logs_records else ""
            log.error("%s-%d: record %s failed: %s%s", self._connector, self._task, place, error, shown)
        if not self.tolerates_all:
            way_out = "errors.tolerance=all with errors.deadletterqueue.topic.name sets such records aside"
            raise ToleranceExceeded(f"{TOLERANCE_EXCEEDED}: record {place}: {error}; {way_out}") from error.error
        self._failures += 1
        if not self._logs and self._failures.bit_count() == 1:  # the 1st, 2nd, 4th, 8th and so on
            fate = f"went to {self.topic}" if self.topic else "were skipped"
            log.warning("%s: %d records %s, the last one %s: %s", self._connector, self._failures, fate, place, error)
        if self.topic and self.producer is not None:
            letter = self.letter(error, record, topic_id)
            headers: Any = letter.headers
            await write_dead_letter(self.producer, self.topic, letter.key, letter.value, headers, letter.timestamp_ms)

    def letter(self, error: StageError, record: Any, topic_id: str | None = None) -> ProducerRecord:
        """Build a dead letter: the original record, with its origin and the error context appended to its headers."""
        headers: list[tuple[str, bytes | None]]
        if isinstance(record, SourceRecord):
            key, value, headers = written(record)
        else:
            key, value, headers = record.key, record.value, list(record.headers)
        if topic_id:
            headers.append((TOPIC_ID, topic_id.encode()))
        headers += self._context(error, record)
        return ProducerRecord(value, key=key, headers=headers, timestamp_ms=known_timestamp(record.timestamp_ms))

    def _context(self, error: StageError, record: Any) -> Sequence[tuple[str, bytes | None]]:
        place = {"topic": record.topic, "partition": record.partition, "offset": getattr(record, "offset", None)}
        context = {
            **{name: found for name, found in place.items() if found is not None},
            "connector.name": self._connector,
        }
        if self._with_context or isinstance(record, SourceRecord):  # a replay needs the headers above in any case
            context |= {
                "task.id": self._task,
                "stage": error.stage,
                "class.name": error.class_name,
                "exception.class.name": exception_class(error.error),
                "exception.message": self._redaction.apply(str(error.error)),
                "exception.stacktrace": self._redaction.apply("".join(traceback.format_exception(error.error))),
            }
        return error_headers(PREFIX, context)


def written(record: SourceRecord) -> tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]:
    """Serialize a source record as JSON with schemas, for replay. A value that violates its schema is schemaless."""
    from ottla.connect.convert.json import JsonConfig, JsonConverter
    from ottla.connect.convert.text import header_text

    converter = JsonConverter(JsonConfig(replace_null_with_default=False))

    def as_json(schema: Any, value: Any) -> bytes | None:
        try:
            return converter.to_bytes(record.topic, schema, value)
        except ConnectError:
            return JsonConverter(JsonConfig(schemas_enable=False)).to_bytes(record.topic, None, value)

    headers: list[tuple[str, bytes | None]] = [(h.key, header_text(h.value).encode()) for h in record.headers]
    return as_json(record.key_schema, record.key), as_json(record.value_schema, record.value), headers
