"""A coordinator's shard on a partition of the core, driven as `CoordinatorRuntime` does it, without tasks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from ottla._native import Partition, decode_batches
from ottla.broker.coordinator.coordinated_topic import NativePartitionLog
from ottla.broker.coordinator.core.replaying import to_replay
from ottla.broker.coordinator.core.shard import Instant, Machine, Outcome, Reply, Shard, TransactionEnd, Write
from ottla.errors import ErrorCode, KafkaError

M = TypeVar("M", bound=Machine)

WRITE_TIMEOUT_MS = 5_000
LOAD_BYTES = 1 << 20


class SimShard(Generic[M]):
    """A shard that loads its partition on creation. Replies go to callbacks, possibly immediately."""

    def __init__(
        self,
        machine: M,
        partition: Partition,
        *,
        leader_epoch: int,
        clock: Callable[[], Instant],
        settle: Callable[[], None],
    ) -> None:
        """Load the shard. `settle` returns when all appends are committed."""
        self.machine = machine
        self._partition = partition
        self._log = NativePartitionLog(partition, compression="none", leader_epoch=leader_epoch)
        self._clock = clock
        self._settle = settle
        self._then: dict[int, Callable[[Reply], None]] = {}
        self._last_token = 0
        self._shard = Shard(machine, write_timeout_ms=WRITE_TIMEOUT_MS)
        self._load()

    def _load(self) -> None:
        offset, _, end_offset = self._log.offsets()
        self._shard.load((), end_offset=offset, high_watermark=offset)
        while offset < end_offset:
            read = self._partition.read_records(offset, max_bytes=LOAD_BYTES, latest_only=True)
            for batch in decode_batches(read):
                offset = batch.last_offset + 1
                self._shard.load(to_replay(batch), end_offset=offset, high_watermark=offset)
        self._take(self._shard.finish_loading(self._clock()))

    def request(self, decide: Callable[[M, int, Instant], Outcome], then: Callable[[Reply], None]) -> None:
        """Pass a request to the state machine under a new token."""
        self._last_token += 1
        self._then[self._last_token] = then
        now = self._clock()
        self._take(self._shard.submit(decide(self.machine, self._last_token, now), now))

    def command(self, decide: Callable[[M, Instant], Outcome]) -> None:
        """Run a state machine command that has no reply."""
        now = self._clock()
        self._take(self._shard.submit(decide(self.machine, now), now))

    def end_transaction(self, end: TransactionEnd) -> None:
        """Write a marker to the partition. May raise KafkaError."""
        replies: list[Reply] = []
        self.request(lambda _, token, __: Outcome(writes=[Write((), (Reply(token),), marker=end)]), replies.append)
        if replies[0].error is not ErrorCode.NONE:
            raise KafkaError(replies[0].error)

    def tick(self) -> None:
        """Fire due timers."""
        while (deadline_ms := self._shard.next_deadline_ms()) is not None and deadline_ms <= self._clock().now_ms:
            self._take(self._shard.on_tick(self._clock()))

    def resign(self) -> None:
        """Resign leadership and fail all pending requests."""
        waiting, self._then = self._then, {}
        for then in waiting.values():
            then(Reply(0, None, ErrorCode.NOT_COORDINATOR))

    def next_deadline_ms(self) -> int | None:
        return self._shard.next_deadline_ms()

    def _take(self, replies: list[Reply]) -> None:
        while True:
            now = self._clock()
            batch = self._shard.next_batch()
            if batch is not None:
                try:
                    self._log.append(batch)
                except KafkaError as error:
                    replies += self._shard.on_append_failed(error.code, now)
                else:
                    self._shard.on_appended()
                continue
            self._settle()
            replies += self._shard.on_high_watermark(self._log.offsets()[1], now)
            if self._shard.next_batch() is None:
                break
        for reply in replies:
            if reply.token:
                self._then.pop(reply.token)(reply)
