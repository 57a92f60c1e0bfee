"""Fakes that replace the data plane in runtime tests: a clock, a coordinator log, and a native partition."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import trio

from ottla._native import build_batch
from ottla.broker.coordinator.core.shard import Batch, CoordinatorRecord, Instant
from ottla.broker.coordinator.runtime import LostTail
from ottla.broker.share.settings import EARLIEST, LATEST
from ottla.errors import ErrorCode, KafkaError

WALL_START_MS = 1_750_000_000_000
MARKER_KEYS = {False: b"\0\0\0\0", True: b"\0\0\0\1"}
"""Keys of control records, by whether they commit."""
WAIT_S_MAX = 20


def instant() -> Instant:
    now_ms = round(trio.current_time() * 1000)
    return Instant(now_ms, WALL_START_MS + now_ms)


@dataclass
class FakeBatch:
    """A batch read from an in-memory log, which has one batch per record."""

    base_offset: int
    records: list[tuple[int, int, bytes | None, bytes | None, tuple[()]]]
    control: bool = False
    transactional: bool = False
    producer_id: int = -1

    @property
    def last_offset(self) -> int:
        return self.base_offset + len(self.records) - 1


@dataclass
class FakeLog:
    """A partition log that commits immediately or on demand."""

    records: list[CoordinatorRecord] = field(default_factory=list)
    high_watermark: int = 0
    holding: bool = False
    error: ErrorCode | None = None
    read_error: Exception | None = None
    on_moved: Any = None
    batches: list[FakeBatch] | None = None
    """Read instead of `records`."""
    read_delay_s: float = 0
    lost: LostTail | None = None
    batch_sizes: list[int] = field(default_factory=list)
    """The number of records in each append."""

    def append(self, batch: Batch) -> None:
        if self.error is not None:
            raise KafkaError(self.error)
        if self.lost is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR)
        if batch.base_offset != len(self.records):
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        end = batch.marker
        self.records += batch.records if end is None else [CoordinatorRecord(MARKER_KEYS[end.commit], b"")]
        self.batch_sizes.append(len(self.records) - batch.base_offset)
        if not self.holding:
            # As in the broker, the high watermark moves after the append has returned.
            trio.lowlevel.current_trio_token().run_sync_soon(self.commit)

    def commit(self) -> None:
        self.high_watermark = len(self.records)
        self.on_moved()

    def cut(self, end_offset: int) -> None:
        self.lose(end_offset)
        self.on_moved()

    def lose(self, end_offset: int, *, is_reloaded: bool = False) -> None:
        """Drop the end of the log without notifying any reader."""
        del self.records[end_offset:]
        self.lost = LostTail(end_offset, is_reloaded)

    def take_lost_tail(self) -> LostTail | None:
        lost, self.lost = self.lost, None
        return lost

    async def read(self, offset: int, *, bytes_max: int, latest_only: bool) -> Sequence[FakeBatch]:
        await trio.sleep(self.read_delay_s)
        if self.read_error is not None:
            raise self.read_error
        if self.batches is not None:
            return [b for b in self.batches if b.last_offset >= offset][:1]
        found = self.records[offset : min(offset + 2, self.high_watermark)]
        return [FakeBatch(offset + i, [(offset + i, 0, r.key, r.value, ())]) for i, r in enumerate(found)]

    def offsets(self) -> tuple[int, int, int]:
        return 0, self.high_watermark, len(self.records)


@dataclass
class FakePending:
    """An append that the test commits or fails explicitly."""

    committed: bool = False
    error: ErrorCode | None = None

    def is_committed(self) -> bool:
        if self.error is not None:
            raise KafkaError(self.error)
        return self.committed


class FakePartition:
    """A native partition, led in epoch 3. It holds the given records, or else an empty batch for each offset."""

    log_dir = 0
    is_held = False
    is_cached = False

    def __init__(self, *records: CoordinatorRecord, high_watermark: int | None = None, topic_id: bytes = b"") -> None:
        self.topic_id = topic_id
        self.records = records
        self.log_start_offset = 0
        self.high_watermark = len(records) if high_watermark is None else high_watermark
        self.epoch_ends: dict[int, int] = {}
        """End offsets by leader epoch. Other epochs are unknown."""
        self.open_producers: list[tuple[int, int]] = []
        self.markers: list[dict[str, Any]] = []
        self.pending: list[FakePending] = []
        self.error: ErrorCode | None = None
        self.before_watch: Callable[[], None] = lambda: None
        self.before_read: Callable[[], None] = lambda: None
        self.watchers = self.appends = self.reads = self.offset_queries = 0
        """Counts of calls; `offset_queries` counts those of `offsets`."""

    def offsets(self) -> Any:
        self.offset_queries += 1
        return SimpleNamespace(
            leader_epoch=3,
            log_start_offset=self.log_start_offset,
            high_watermark=self.high_watermark,
            log_end_offset=max(self.high_watermark, len(self.records)),
        )

    def watch(self, is_watched: bool = True) -> None:
        self.before_watch()
        self.watchers += 1 if is_watched else -1

    def take_lost_tail(self) -> None:
        return None

    def append_batch(self, _batch: bytes, **_: Any) -> tuple[int, int]:
        self.appends += 1
        return len(self.records), len(self.records)

    def append_marker(self, *, wall_ms: int, **marker: Any) -> FakePending:
        assert wall_ms > 0
        if self.error is not None:
            raise KafkaError(self.error)
        self.markers.append(marker)
        self.pending.append(FakePending())
        return self.pending[-1]

    def producers(self) -> list[tuple[int, int, int, int, int, int]]:
        if self.error is not None:
            raise KafkaError(self.error)
        return [(7, 2, 0, 0, 0, -1), *((producer_id, epoch, 0, 0, 0, 10) for producer_id, epoch in self.open_producers)]

    def read_records(self, offset: int, **_: Any) -> bytes:
        return build_batch([(r.key, r.value, 0, ()) for r in self.records]) if self.high_watermark else b""

    def end_offset_for_epoch(self, leader_epoch: int) -> tuple[int, int]:
        end_offset = self.epoch_ends.get(leader_epoch, -1)
        return (-1 if end_offset < 0 else leader_epoch), end_offset

    def read_batches(
        self, offset: int, *, max_bytes: int, committed_only: bool
    ) -> tuple[bytes, list[tuple[int, int, int, bool]]]:
        assert max_bytes > 0
        assert not committed_only
        self.reads += 1
        self.before_read()
        if offset < self.log_start_offset:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        offsets = range(offset, self.high_watermark)
        return bytes(len(offsets)), [(at, at, at - offset, False) for at in offsets]

    def read_cached_batches(self, offset: int, *, max_bytes: int, committed_only: bool) -> Any:
        return self.read_batches(offset, max_bytes=max_bytes, committed_only=committed_only) if self.is_cached else None

    def bytes_available(self, offset: int, *, committed_only: bool) -> int:
        assert not committed_only
        return max(0, self.high_watermark - offset)

    def list_offset(self, timestamp: int, *, isolation_level: int) -> tuple[int, int, int]:
        """(timestamp, offset, leader epoch) of the log's ends."""
        assert isolation_level == 0
        return -1, {LATEST: self.high_watermark, EARLIEST: self.log_start_offset}[timestamp], 3


class Held:
    """Work that blocks until it is released."""

    def __init__(self) -> None:
        self.began = trio.Event()
        self.released = threading.Event()
        self.is_done = False
        self._token = trio.lowlevel.current_trio_token()

    def __call__(self) -> str:
        with contextlib.suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self.began.set)
        assert self.released.wait(WAIT_S_MAX)
        self.is_done = True
        return "done"
