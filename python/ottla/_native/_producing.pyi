"""The part of `ottla._native` that takes a producer's records. All calls are QUICK unless they say otherwise."""

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, Literal, final

from ottla.client._records import Headers, RecordMetadata

Refusal = Literal["checkpoint", "failure", "topic", "partition", "memory", "size"]
"""What has to be seen to before a record is taken: other tasks want to run, an error that nobody heard of, metadata
that is missing, a partition that does not exist, room. Or the record is too large."""

@final
class Delivery:
    """A record on its way. `await delivery` says where it went, or raises KafkaError."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def is_done(self) -> bool:
        """Whether it was acknowledged, or given up."""

    async def wait(self) -> RecordMetadata:
        """Wait until the record is acknowledged. Raises: KafkaError."""

    def __await__(self) -> Generator[Any, Any, RecordMetadata]: ...
    def event(self, make: Callable[[], Any]) -> Any | None:
        """The event that is set when there is news, made on first use; None: `is_done`."""

    @property
    def count(self) -> int:
        """How many records it stands for."""

    def parts(self) -> list[Delivery]:
        """Of many records whose batch was split: what stands for them now."""

    @property
    def error(self) -> BaseException | None:
        """Why it failed."""

    def place(self) -> tuple[int, int] | None:
        """Offset (-1 under acks=0) and timestamp in Unix ms, once acknowledged."""

@final
class PendingBatch:
    """A batch that the accumulator gave out. It has to go back by `acknowledge`, `fail`, `retry` or `split`."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def leader_id(self) -> int: ...
    @property
    def attempts(self) -> int:
        """How often it was given out, with this time."""

    @property
    def record_count(self) -> int: ...
    @property
    def size_bytes(self) -> int:
        """Not compressed."""

@final
class RecordAccumulator:
    """A producer's records that wait, as batches of their partitions. Safe to use from any thread."""

    def __new__(
        cls,
        *,
        compression: str,
        level: int | None,
        batch_bytes_max: int,
        memory_bytes_max: int,
        record_bytes_max: int,
        linger_ms: int,
        delivery_timeout_ms: int,
        seed: int,
        on_earlier: Callable[[], object],
        wait: Callable[[Delivery], Any],
    ) -> RecordAccumulator:
        """Args:
            seed: Chooses the partitions of records without a key.
            on_earlier: Called when there is something to send before `next_ready_in_ms` said.
            wait: What `Delivery.wait` returns.
        Raises: ValueError (codec).
        """

    def set_leaders(self, topic: str, leader_ids: Sequence[int]) -> None:
        """Take metadata in: the leader of each partition, -1 for none. No partitions: the topic is gone."""

    def append(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None,
        partition: int | None,
        headers: Headers | None,
        timestamp_ms: int | None,
        /,
    ) -> Delivery | Refusal:
        """Take a record, or say what has to be seen to before. Raises: TypeError."""

    def append_many(
        self, topic: str | None, records: Iterator[object], first: Sequence[object]
    ) -> tuple[list[Delivery], tuple[Refusal, object] | None]:
        """Take records until they end, or one is refused; `first` holds the one that was refused before.

        Returns a delivery for the records of each batch, and why which record was refused. Raises: TypeError, and
        whatever the iterator raises.
        """

    def on_checkpoint(self) -> None:
        """Other tasks had their turn."""

    def drain(self, flush: bool) -> list[PendingBatch]:
        """Take out what is ready, at most one batch a partition until that is settled. `flush`: lingering is over."""

    def identify(self, producer_id: int, producer_epoch: int) -> None:
        """Number records from 0 on as this producer (KIP-98). With -1, batches get no numbers."""

    def build(self, pending: PendingBatch, transactional: bool) -> bytes:
        """The batch as a produce request carries it. It gets its numbers the first time, and keeps them.

        Compresses without the GIL. Raises: ValueError (the level).
        """

    def unnumber(self, pending: PendingBatch, *, is_refused: bool) -> bool:
        """Take a batch's numbers away; False: it had none. The next batch gets those of one that `is_refused`."""

    def lend(self, node_id: int, socket: int, prefix: bytes) -> None:
        """Let `append` write small batches that are due to a descriptor, one at a time. Keep it open until `reclaim`.

        Args:
            prefix: The header of a Produce request (versions 9 to 12), and its fields before the topics.
        """

    def acknowledge_lent(self, socket: int, frame: bytes) -> float | None:
        """Acknowledge the batch that `append` wrote, if `frame` is its whole response and reports no error.

        Returns the seconds since the write; the loan goes on with the next correlation id. None: nothing has changed.
        """

    def reclaim(self, socket: int) -> tuple[PendingBatch, float, bytes] | None:
        """End a loan. Returns the batch under way, the seconds since its write, and the bytes still to be written."""

    def expire(self) -> list[PendingBatch]:
        """Take out what waited longer than the delivery timeout. It may only `fail`."""

    def clear(self) -> list[PendingBatch]:
        """Take out everything that waits. It may only `fail`."""

    def next_ready_in_ms(self, flush: bool) -> int | None:
        """When `drain` or `expire` may have something; None: nothing waits."""

    def without_leader(self) -> list[str]:
        """Topics with batches that cannot be sent."""

    def acknowledge(self, batch: PendingBatch, base_offset: int, log_append_time_ms: int) -> None:
        """The broker has written the batch; -1 for what it did not say."""

    def fail(self, batch: PendingBatch, error: BaseException) -> None:
        """Give the batch up."""

    def retry(self, batch: PendingBatch, backoff_ms: int) -> bool:
        """Send it again, before all others of its partition. False: its time is over, it may only `fail`."""

    def split(self, batch: PendingBatch) -> None:
        """Send it as two halves. It must have two records or more."""

    def take_unheard(self) -> tuple[BaseException, int] | None:
        """The first error of records whose deliveries nobody waited for, and how many were lost; once."""

    def mark(self) -> int:
        """For `is_settled`: all records that were taken until now."""

    def is_settled(self, mark: int) -> bool:
        """Whether those records were acknowledged or given up."""

    @property
    def buffered_bytes(self) -> int: ...
