"""Replay of a dead letter queue through its connector, after the configuration or the target has been fixed."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import trio

from ottla.client import LATEST, Consumer, OffsetAndMetadata, Producer, TopicPartition
from ottla.client.lowlevel import known_timestamp
from ottla.connect.api import ConnectError, Header, SinkRecord, SourceRecord
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.convert.text import parse_header
from ottla.connect.pipeline import StageError
from ottla.connect.runtime import sink
from ottla.connect.runtime.calls import Calls
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.parts import Parts
from ottla.connect.runtime.tolerance import PREFIX

RECORDS_MAX: Final = 500


@dataclass(slots=True)
class DeadLetter:
    """The original record, restored from a dead letter."""

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]
    timestamp_ms: int
    read: Any
    """The record as read from the dead letter queue."""


def original(letter: Any) -> DeadLetter:
    """Restore the original record. Without context headers, its origin is the dead letter queue."""
    context = {name.removeprefix(PREFIX): text for name, text in letter.headers if name.startswith(PREFIX) and text}

    def number(name: str, default: int) -> int:
        return int(context.get(name, b"%d" % default))

    return DeadLetter(
        topic=context.get("topic", letter.topic.encode()).decode(),
        partition=number("partition", letter.partition),
        offset=number("offset", letter.offset),
        key=letter.key,
        value=letter.value,
        headers=[(name, text) for name, text in letter.headers if not name.startswith(PREFIX)],
        timestamp_ms=letter.timestamp_ms,
        read=letter,
    )


def source_record(letter: DeadLetter) -> SourceRecord:
    """Restore the source record of a dead letter, or raise `ConnectError`."""
    converter = JsonConverter(JsonConfig())

    def read(data: bytes | None) -> tuple[Any, Any]:
        if data is None:
            return None, None
        found = json.loads(data)
        is_enveloped = isinstance(found, dict) and found.keys() == {"schema", "payload"}
        return converter.from_bytes(letter.topic, data) if is_enveloped else (None, found)

    (key_schema, key), (value_schema, value) = read(letter.key), read(letter.value)
    headers = []
    for name, text in letter.headers:
        schema, found = parse_header((text or b"").decode(errors="replace"))
        headers.append(Header(name, found, schema))
    return SourceRecord(
        topic=letter.topic,
        key=key,
        key_schema=key_schema,
        value=value,
        value_schema=value_schema,
        headers=tuple(headers),
        timestamp_ms=letter.timestamp_ms,
    )


async def replay(
    parts: Parts,
    consumer_settings: Mapping[str, str],
    producer_settings: Mapping[str, str],
    *,
    on_failure: Callable[[DeadLetter, Exception], None],
) -> tuple[int, int]:
    """Replay the existing dead letters that no earlier replay has processed.

    Returns:
        The number of records delivered, and the number that failed again.

    Raises:
        ConnectError: The connector has no dead letter queue.
        KafkaError: A Kafka request failed.
    """
    topic = parts.common.get("errors.deadletterqueue.topic.name")
    if not topic:
        raise ConnectError(f"{parts.name} has no errors.deadletterqueue.topic.name: there are no dead letters to send")
    group = f"connect-{parts.name}-replay"
    async with open_admin(consumer_settings) as admin:
        (view,) = await admin.topics.describe([topic])
        ends = await admin.offsets.list_offsets({TopicPartition(topic, n): LATEST for n in view.partitions})
        done = await admin.offsets.committed(group, list(ends))
    left = {p: end.offset for p, end in ends.items() if end.offset > (done[p].offset if p in done else 0)}
    deliver: Any = _Sink(parts) if parts.kind == "sink" else _Source(parts, producer_settings)
    settings = {**consumer_settings, "group.id": group, "auto.offset.reset": "earliest"}
    arrived = failed = 0
    async with (
        deliver,
        Producer(producer_settings) as producer,
        Consumer(settings, enable_auto_commit=False) as consumer,
    ):
        await consumer.assign(list(left))
        while any((consumer.position(p) or 0) < end for p, end in left.items()):
            records = await consumer.poll(1_000, max_records=RECORDS_MAX)
            letters = [original(r) for r in records if r.offset < left[TopicPartition(r.topic, r.partition)]]
            rejected = await deliver.send(letters)
            for letter, error in rejected:
                # Append it to the queue again for the next replay, because this replay commits past it.
                read = letter.read
                await producer.send_and_wait(
                    topic,
                    read.value,
                    key=read.key,
                    headers=read.headers,
                    timestamp_ms=known_timestamp(read.timestamp_ms),
                )
                on_failure(letter, error)
            arrived, failed = arrived + len(letters) - len(rejected), failed + len(rejected)
            reached = {p: OffsetAndMetadata(min(at.offset, left[p])) for p, at in consumer.positions().items()}
            async with open_admin(consumer_settings) as admin:
                await admin.groups.set_offsets(group, reached)
    return arrived, failed


Rejected = list[tuple[DeadLetter, Exception]]


class _Sink:
    """Delivery of dead letters to a sink's target system."""

    def __init__(self, parts: Parts) -> None:
        self._parts, self._calls = parts, Calls()
        self._context = sink.Context(parts.name, 0)

    async def __aenter__(self) -> None:
        self._task: Any = self._parts.connector.task_type(self._parts.config, self._context)  # type: ignore[arg-type]
        await self._calls(self._task.start)

    async def __aexit__(self, *_: object) -> None:
        with trio.CancelScope(shield=True), trio.move_on_after(5):
            await self._calls(self._task.stop)

    async def send(self, letters: Sequence[DeadLetter]) -> Rejected:
        """Wait until each record is durable in the target or rejected, and return the rejected ones."""
        task, calls = self._task, self._calls
        # A target that stores offsets is already past the original offsets, so use the dead letter queue's.
        queue = sorted({TopicPartition(letter.read.topic, letter.read.partition) for letter in letters})
        kept = await calls(task.open, queue)
        rejected: Rejected = []
        records: list[SinkRecord] = []
        for letter in letters:
            try:
                made = self._parts.transforms.apply(self._parts.converters.from_kafka(letter))
            except StageError as error:
                rejected.append((letter, error))
                continue
            if made is not None and kept is not None:
                read = letter.read
                made = made.derive(original_topic=read.topic, original_partition=read.partition, offset=read.offset)
            if made is not None and made.offset >= (kept or {}).get(made.origin, 0):
                records.append(made)
        partitions = sorted({*queue, *(record.origin for record in records)})
        self._context.assignment = frozenset(partitions)
        await calls(task.put, records)
        await calls(task.finish, partitions)
        while await calls(task.flush):  # the task still holds records back: it is rate-limited or has no `finish`
            await trio.sleep(sink.POLL_MS / 1000)
            await calls(task.put, [])
        await calls(task.close, partitions)
        reported, self._context.reported = self._context.reported, []
        return rejected + [(record.consumed, failure) for record, failure in reported]


class _Source:
    """Delivery of a source's dead letters to their original topics."""

    def __init__(self, parts: Parts, settings: Mapping[str, str]) -> None:
        self._parts, self._producer = parts, Producer(settings)

    async def __aenter__(self) -> None:
        await self._producer.__aenter__()

    async def __aexit__(self, *details: Any) -> None:
        await self._producer.__aexit__(*details)

    async def send(self, letters: Sequence[DeadLetter]) -> Rejected:
        rejected: Rejected = []
        produced = []
        for letter in letters:
            try:
                made = self._parts.transforms.apply(source_record(letter))
                if made is not None:
                    produced.append(self._parts.converters.to_kafka(made, time.time_ns() // 1_000_000))
            except (StageError, ConnectError, ValueError) as error:
                rejected.append((letter, error))
        await (await self._producer.send_many(produced)).wait()
        return rejected
