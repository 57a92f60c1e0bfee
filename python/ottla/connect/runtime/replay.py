"""Replay of a dead letter queue through its connector, after the configuration or the target has been fixed."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Final, NamedTuple

import trio

from ottla._schemas.values import EXPANDED_BYTES_MAX
from ottla.client import LATEST, Consumer, OffsetAndMetadata, Producer, TopicPartition
from ottla.client.lowlevel import known_timestamp, letter_bytes, write_dead_letter
from ottla.connect.api import ConnectError, Header, SinkRecord, SourceRecord
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.convert.json_values import read_json
from ottla.connect.convert.text import parse_header
from ottla.connect.pipeline import StageError
from ottla.connect.runtime import sink
from ottla.connect.runtime.calls import Calls, is_overridden
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.delivery import Delivery
from ottla.connect.runtime.newer_records import Candidate, apply_newer_records
from ottla.connect.runtime.parts import Parts
from ottla.connect.runtime.source import RECORD_ERRORS, send_one
from ottla.connect.runtime.tolerance import PREFIX, TOPIC_ID, dead_letter_producer
from ottla.errors import KafkaError

RECORDS_MAX: Final = 500
KEYED_RECORDS_MAX: Final = 50_000
"""The batch size for a sink that overwrites by key. Each batch costs a scan of the connector's topics."""
BYTES_MAX: Final = 64 << 20


class Replayed(NamedTuple):
    """The numbers of dead letters. A skipped one is replaced by a newer record, or belongs to another connector."""

    sent: int
    failed: int
    skipped: int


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
    topic_id: str | None = None
    connector: str | None = None
    has_origin: bool = True


def original(letter: Any) -> DeadLetter:
    """Restore the original record. Without the headers that name it, its origin is the dead letter queue."""
    context = {name.removeprefix(PREFIX): text for name, text in letter.headers if name.startswith(PREFIX) and text}

    def number(name: str, default: int, digits_max: int) -> int:
        return int(text) if (text := context.get(name, b"")).isdigit() and len(text) <= digits_max else default

    return DeadLetter(
        topic=context.get("topic", letter.topic.encode()).decode(errors="replace"),
        partition=number("partition", letter.partition, 9),
        offset=number("offset", letter.offset, 18),
        key=letter.key,
        value=letter.value,
        headers=[(name, text) for name, text in letter.headers if not name.startswith((PREFIX, TOPIC_ID))],
        timestamp_ms=letter.timestamp_ms,
        read=letter,
        topic_id=(dict(letter.headers).get(TOPIC_ID) or b"").decode(errors="replace") or None,
        connector=context.get("connector.name", b"").decode(errors="replace") or None,
        has_origin="topic" in context,
    )


def source_record(letter: DeadLetter) -> SourceRecord:
    """Restore the source record of a dead letter, or raise `ConnectError`."""
    converter = JsonConverter(JsonConfig(replace_null_with_default=False))

    def read(data: bytes | None) -> tuple[Any, Any]:
        if data is None:
            return None, None
        found = read_json(data)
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
) -> Replayed:
    """Replay the existing dead letters that no earlier replay has processed.

    Returns:
        The number of dead letters with each outcome.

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
    is_sink = parts.kind == "sink"
    deliver = (
        _Sink(parts, consumer_settings, sink.topic_ids_of([view])) if is_sink else _Source(parts, producer_settings)
    )
    settings = {**consumer_settings, "group.id": group, "auto.offset.reset": "earliest"}
    sent = failed = skipped = 0
    async with (
        deliver,
        dead_letter_producer(producer_settings) as producer,
        Consumer(settings, enable_auto_commit=False) as consumer,
    ):
        await consumer.assign(list(left))
        while letters := await _read(consumer, left, deliver.records_max):
            own = [letter for letter in letters if letter.connector in (None, parts.name)]
            rejected, replaced = await deliver.send([letter for letter in own if letter.has_origin])
            no_origin = f"it has no header {PREFIX}topic, so its origin is unknown: produce it to its topic again"
            rejected += [(letter, ConnectError(no_origin)) for letter in own if not letter.has_origin]
            for letter, error in rejected:
                # Append the rejected record to the dead-letter topic again, because this replay commits past it.
                read, timestamp_ms = letter.read, known_timestamp(letter.timestamp_ms)
                await write_dead_letter(producer, topic, read.key, read.value, list(read.headers), timestamp_ms)
                on_failure(letter, error)
            sent, failed = sent + len(own) - len(rejected) - replaced, failed + len(rejected)
            skipped += len(letters) - len(own) + replaced
            reached = {p: OffsetAndMetadata(min(at.offset, left[p])) for p, at in consumer.positions().items()}
            async with open_admin(consumer_settings) as admin:
                await admin.groups.set_offsets(group, reached)
    return Replayed(sent, failed, skipped)


async def _read(consumer: Consumer, ends: Mapping[TopicPartition, int], records_max: int) -> list[DeadLetter]:
    """Return the next batch of dead letters, or none at the end."""
    letters: list[DeadLetter] = []
    size = 0
    while len(letters) < records_max and size < BYTES_MAX:
        if all((consumer.position(p) or 0) >= end for p, end in ends.items()):
            break
        records = await consumer.poll(1_000, max_records=RECORDS_MAX)
        letters += [original(r) for r in records if r.offset < ends[TopicPartition(r.topic, r.partition)]]
        size += sum(letter_bytes(r.key, r.value, r.headers) for r in records)
    return letters


Rejected = list[tuple[DeadLetter, Exception]]


class _Sink:
    """Delivery of dead letters to a sink's target system."""

    def __init__(self, parts: Parts, settings: Mapping[str, str], queue_ids: Mapping[str, str]) -> None:
        self._parts, self._settings, self._calls = parts, settings, Calls()
        self._context = sink.Context(parts.name, 0)
        self._context.known_ids |= queue_ids
        self._task: Any = parts.connector.task_type(parts.config, self._context)  # type: ignore[arg-type]

    @property
    def records_max(self) -> int:
        return KEYED_RECORDS_MAX if is_overridden(self._task.target_key) else RECORDS_MAX

    async def __aenter__(self) -> None:
        await self._calls(self._task.start)

    async def __aexit__(self, *_: object) -> None:
        with trio.CancelScope(shield=True), trio.move_on_after(5):
            await self._calls(self._task.stop)

    async def _restore(self, letters: deque[DeadLetter]) -> tuple[list[SinkRecord], Rejected, int]:
        """Take letters until their records have expanded to the limit.

        Returns:
            The records to deliver, the rejected letters, and how many letters newer records have replaced.
        """
        rejected: Rejected = []
        restored: list[Candidate] = []
        by_key: dict[Hashable, list[Candidate]] = {}
        topics = sink.Topics(self._parts, self._settings)
        (poll := self._parts.converters.poll).begin()
        while letters and poll.expanded_bytes <= EXPANDED_BYTES_MAX:
            letter = letters.popleft()
            if not topics.includes(letter.topic):  # the name may select a table or an index
                problem = f"its origin is not among the connector's topics: if {letter.topic[:300]!r} was one, add it"
                rejected.append((letter, ConnectError(problem)))
                continue
            try:
                made = self._parts.transforms.apply(self._parts.converters.from_kafka(letter))
            except StageError as error:
                rejected.append((letter, error))
                continue
            if made is not None:
                key = self._task.target_key(made)
                restored.append(Candidate(letter, made, is_in_topic=key is None))
                if key is not None:
                    by_key.setdefault(key, []).append(restored[-1])
        if by_key:
            await apply_newer_records(self._parts, self._task, self._settings, by_key)
        expired = ConnectError(
            "its topic no longer has this record, so a newer value or a deletion of its key cannot be ruled out: "
            "produce it to the topic again if it is still current"
        )
        rejected += [(found.letter, expired) for found in restored if found.record and not found.is_in_topic]
        records = [found.record for found in restored if found.record and found.is_in_topic]
        return records, rejected, sum(found.record is None for found in restored)

    async def send(self, letters: Sequence[DeadLetter]) -> tuple[Rejected, int]:
        """Wait until each record is durable in the target. Return the rejected ones, and how many were replaced."""
        left, rejected, replaced = deque(letters), Rejected(), 0
        while left:
            more, count = await self._send_some(left)
            rejected, replaced = rejected + more, replaced + count
        return rejected, replaced

    async def _send_some(self, letters: deque[DeadLetter]) -> tuple[Rejected, int]:
        task, calls = self._task, self._calls
        queue = sorted({TopicPartition(letter.read.topic, letter.read.partition) for letter in letters})
        kept = await calls(task.open, queue)
        records, rejected, replaced = await self._restore(letters)
        # A target that stores offsets is already past the records' original offsets, so use their offsets in the
        # dead-letter topic instead.
        if kept is not None:
            ids = self._context.known_ids
            kept = {
                at: stored.offset
                for at, stored in sink.positions_of(kept).items()
                if stored.is_in_topic(ids.get(at.topic))
            }
            records = [
                r.derive(original_topic=read.topic, original_partition=read.partition, offset=read.offset)
                for r in records
                if (read := r.consumed.read).offset >= kept.get(TopicPartition(read.topic, read.partition), 0)
            ]
        partitions = sorted({*queue, *(record.origin for record in records)})
        self._context.assignment = frozenset(partitions)
        for (topic, topic_id), alike in groupby(records, lambda r: (r.consumed.topic, r.consumed.topic_id)):
            self._context.known_ids |= {topic: topic_id} if topic_id else {}
            await Delivery(task, self._context, list(alike), calls).run()
        await calls(task.finish, partitions)
        while await calls(task.flush):  # the task still holds records back: it is rate-limited or has no `finish`
            await trio.sleep(0 if self._context.wants_commit else sink.POLL_MS / 1000)
            self._context.wants_commit = False
            await calls(task.put, [])
        await calls(task.close, partitions)
        reported, self._context.reported = self._context.reported, []
        return rejected + list({id(r.consumed): (r.consumed, failure) for r, failure in reported}.values()), replaced


class _Source:
    """Delivery of a source's dead letters to their original topics."""

    records_max = RECORDS_MAX

    def __init__(self, parts: Parts, settings: Mapping[str, str]) -> None:
        self._parts, self._producer = parts, Producer(settings)

    async def __aenter__(self) -> None:
        await self._producer.__aenter__()

    async def __aexit__(self, *details: Any) -> None:
        await self._producer.__aexit__(*details)

    async def send(self, letters: Sequence[DeadLetter]) -> tuple[Rejected, int]:
        rejected: Rejected = []
        deliveries = []
        for letter in letters:
            try:
                made = self._parts.transforms.apply(source_record(letter))
                if made is not None:
                    self._parts.transforms.check_topic(made.topic)
                    produced = self._parts.converters.to_kafka(made, time.time_ns() // 1_000_000)
                    deliveries.append((letter, await send_one(self._producer, produced)))
            except (StageError, ConnectError, ValueError) as error:
                rejected.append((letter, error))
        for letter, delivery in deliveries:
            try:
                await delivery
            except KafkaError as error:
                if error.code not in RECORD_ERRORS:
                    raise
                rejected.append((letter, error))
        return rejected, 0
