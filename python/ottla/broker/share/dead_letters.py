"""Writes to the dead-letter topics of share groups (KIP-1191).

An undeliverable record stays in `RecordState.ARCHIVING` until its dead letter is committed to the group's dead-letter
topic. If the write fails, the failure is logged and retried, so a topic that is created or enabled later receives all
of them. After a crash they are written again: a dead letter can be duplicated, but not lost.

Kafka archives a record whose dead letter it cannot write.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._common.backoff import backoff
from ottla._common.topics import SYNC_ENABLE
from ottla._native import FetchedRecords, build_batch
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.config.dead_letters import DEAD_LETTERS_ENABLED, dead_letter_fault
from ottla.broker.metadata.core.features import SHARE_VERSION_FEATURE
from ottla.broker.metadata.core.image import MetadataImage, TopicImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.share.core.dead_letters import Content, DeadLetter, Source
from ottla.broker.share.core.records import Run
from ottla.broker.share.metrics import ShareCounters
from ottla.broker.share.settings import ShareGroupSettings, ShareSettingsTable
from ottla.broker.storage.reads import through_bucket
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import Partition
    from ottla.broker.share.runtime import LedSharePartition

log = EventLog("dead_letters")

LETTERS_MAX: Final = 500
"""Maximum number of dead letters in one write."""
READ_BYTES: Final = 1 << 20
"""Read size for the records whose key and value are copied into dead letters."""
CONTENT_BYTES_MAX: Final = 16 << 20
"""A write ends with the record that brings the copied keys and values to this size."""
RETRY_MIN_S: Final = 1.0
RETRY_MAX_S: Final = 30.0
_DIVISIBLE: Final = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.INVALID_RECORD})
"""Batch errors that splitting the batch may resolve or isolate."""


class DeadLetters:
    """The dead-letter writer. `SharePartitions` calls it when a share partition has records to archive."""

    def __init__(
        self,
        leaders: PartitionLeaders,
        settings: ShareSettingsTable,
        *,
        image: Callable[[], MetadataImage],
        config: Callable[[], BrokerConfig],
        create_topics: Callable[[Any], Awaitable[Any]],
        counters: ShareCounters,
    ) -> None:
        """Initialize the writer.

        Args:
            image: Returns the current metadata.
            config: Returns the current broker configuration.
            create_topics: Sends CreateTopics to the controller.
        """
        self._leaders = leaders
        self._settings = settings
        self._image = image
        self._config = config
        self._create_topics = create_topics
        self._counters = counters
        self._changed = trio.Event()

    def on_published(self, published: Published) -> None:
        """Retry failed writes now, because the new metadata may let them succeed."""
        self._changed.set()
        self._changed = trio.Event()

    async def write(self, led: LedSharePartition, on_done: Callable[[], None]) -> None:
        """Write a share partition's dead letters until none is pending or the partition is unloaded.

        `on_done` is called after each successful write, to persist the records' new state.
        """
        source = Source(led.topic, led.key.partition, led.key.group_id)
        runs: list[Run] = []
        delays_s = backoff(RETRY_MIN_S, RETRY_MAX_S)
        while led.error is None:
            # Failed runs are retried even if the log start offset has moved past them.
            runs = runs or _first(led.machine.dead_letters())
            if not runs:
                return
            changed, settings = self._changed, self._settings.of(source.group_id)
            try:
                written = await self._write(led, source, runs, settings) if settings.dead_letter_topic else runs
            except (KafkaError, OSError) as error:
                self._counters.dead_letter_failures += 1
                if str(error) != led.dead_letter_error:
                    reason = led.dead_letter_error = str(error)
                    held = sum(run.size for run in led.machine.dead_letters())
                    log.warning("dead_letters_not_written", **source._asdict(), held_records=held, reason=reason)
                with trio.move_on_after(next(delays_s)):
                    await changed.wait()
                continue
            if led.dead_letter_error:
                log.info("dead_letter_writes_resumed", **source._asdict())
            led.dead_letter_error, delays_s = "", backoff(RETRY_MIN_S, RETRY_MAX_S)
            led.machine.on_dead_letters(written, are_written=bool(settings.dead_letter_topic))
            on_done()
            runs = _after(runs, sum(run.size for run in written))

    async def _write(
        self, led: LedSharePartition, source: Source, runs: Sequence[Run], settings: ShareGroupSettings
    ) -> Sequence[Run]:
        """Write the first dead letters of some runs, and return which. May raise `KafkaError` or OSError."""
        topic = await self._topic(settings.dead_letter_topic, led.may_create)
        index = source.target(len(topic.partitions))
        contents: dict[int, Content] = {}
        if settings.copies_dead_letters or settings.copies_headers:
            contents, count = await through_bucket(partial(in_thread, partial(_contents, led.native, runs)))
            runs = _first(runs, count)
        letters = [letter for run in runs for letter in source.letters(run, contents)]
        await self._append(topic.name, index, letters, settings)
        self._counters.dead_letters += len(letters)
        return runs

    async def _topic(self, name: str, may_create: Callable[[str], bool]) -> TopicImage:
        """Validate and return a dead-letter topic, creating it if necessary. May raise `KafkaError`."""
        image = self._image()
        topic = image.topic(name)
        fault = dead_letter_fault(
            name,
            None if topic is None else image.config(ResourceType.TOPIC, name),
            config=self._config(),
            share_version=image.features.get(SHARE_VERSION_FEATURE, 0),
        )
        if fault is not None:
            raise KafkaError(ErrorCode.INVALID_CONFIG, fault)
        if topic is not None:
            return topic
        if not may_create(name):
            text = f"there is no topic {name}, and the group's consumer may not create it: create it, or allow Create"
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, text)
        configs = {DEAD_LETTERS_ENABLED: "true", "message.timestamp.type": "CreateTime", SYNC_ENABLE: "true"}
        wanted = CreatableTopic(
            name=name,
            num_partitions=-1,
            replication_factor=-1,
            configs=tuple(CreatableTopicConfig(name=key, value=value) for key, value in configs.items()),
        )
        created = (await self._create_topics(CreateTopicsRequest(topics=(wanted,)))).topics[0]
        topic = self._image().topic(name)
        if topic is None:
            raise KafkaError(created.error_code, created.error_message or f"{name} could not be created")
        log.info("topic_created", topic=name)
        return topic

    async def _append(
        self, topic: str, index: int, letters: Sequence[DeadLetter], settings: ShareGroupSettings
    ) -> None:
        """Commit dead letters, splitting the batch if it is too large. May raise `KafkaError`.

        A dead letter that is too large by itself is written without the record's key, value and headers.
        """
        copies = {"copies_record": settings.copies_dead_letters, "copies_headers": settings.copies_headers}
        now = wall_ms()
        try:
            await self._leaders.produce(topic, index, build_batch([one.record(now, **copies) for one in letters]))
        except KafkaError as error:
            if error.code not in _DIVISIBLE:
                raise
            headers, content = letters[0]
            if half := len(letters) // 2:
                await self._append(topic, index, letters[:half], settings)
                await self._append(topic, index, letters[half:], settings)
            elif content is None:
                raise
            else:
                log.warning("dead_letter_without_content", topic=topic, reason=str(error), headers=dict(headers))
                await self._append(topic, index, [DeadLetter(headers, None)], settings)


def _first(runs: Sequence[Run], count: int = LETTERS_MAX) -> list[Run]:
    """Return the runs of the first `count` records."""
    found, left = [], count
    for run in runs:
        if left <= 0:
            break
        last_offset = min(run.last_offset, run.first_offset + left - 1)
        found.append(run.cut(run.first_offset, last_offset))
        left -= found[-1].size
    return found


def _after(runs: Sequence[Run], count: int) -> list[Run]:
    """Return the runs without their first `count` records."""
    rest = []
    for run in runs:
        if count < run.size:
            rest.append(run.cut(run.first_offset + count, run.last_offset))
        count = max(count - run.size, 0)
    return rest


def _contents(native: Partition, runs: Sequence[Run]) -> tuple[dict[int, Content], int]:
    """Read the contents of the records still in the log. Blocking. May raise `KafkaError` or OSError.

    Also returns the number of records that this covers, which is lower than that of `runs` at `CONTENT_BYTES_MAX`.
    """
    found: dict[int, Content] = {}
    count, left_bytes = 0, CONTENT_BYTES_MAX
    for run in runs:
        at = max(run.first_offset, native.offsets().log_start_offset)
        while at <= run.last_offset:
            data, batches = native.read_batches(at, max_bytes=READ_BYTES if at < run.last_offset else 1)
            if not batches:
                break
            fetched = FetchedRecords("", 0, data, at, [], ahead_bytes=0)
            while (records := fetched.take(1)) and (record := records[0]).offset <= run.last_offset:
                key, value, headers = found[record.offset] = record.key, record.value, record.headers
                left_bytes -= len(key or b"") + len(value or b"") + sum(len(n) + len(v or b"") for n, v in headers)
                if left_bytes <= 0:
                    return found, count + record.offset - run.first_offset + 1
            at = batches[-1][1] + 1
        count += run.size
    return found, count
