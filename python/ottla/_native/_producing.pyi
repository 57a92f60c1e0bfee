"""The part of `ottla._native` that batches a producer's records. Calls are non-blocking unless stated otherwise."""

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, Literal, final

from ottla.client._records import Headers, RecordMetadata

Rejection = Literal["checkpoint", "failure", "topic", "partition", "memory", "size", "typed"]
"""The reason why a record was not accepted.

Other tasks are due to run, an earlier error is unreported, metadata is missing, the partition does not exist, the
buffer is full, the record is too large, or `append` got a `Topic`, whose serializers must run first.
"""

@final
class Delivery:
    """The future result of sending a record. `await delivery` returns its metadata or raises `KafkaError`."""

    @property
    def topic(self) -> str:
        """The topic that the record is sent to."""
    @property
    def partition(self) -> int:
        """The partition that the record is sent to."""
    @property
    def is_done(self) -> bool:
        """Whether the record was acknowledged or has failed."""

    async def wait(self) -> RecordMetadata:
        """Wait until the record is acknowledged, and return its topic, partition, offset and timestamp.

        Raises:
            KafkaError: The record could not be delivered.
        """

    def __await__(self) -> Generator[Any, Any, RecordMetadata]: ...
    def event(self, make: Callable[[], Any]) -> Any | None:
        """Return the event that signals progress, calling `make` to create it on first use. None if `is_done`."""

    @property
    def count(self) -> int:
        """The number of records that this delivery represents."""

    def parts(self) -> list[Delivery]:
        """Return the deliveries that replace this one after its batch of several records was split."""

    @property
    def error(self) -> BaseException | None:
        """The error, if the delivery has failed."""

    def place(self) -> tuple[int, int] | None:
        """Return the offset (-1 with acks=0) and the timestamp in Unix ms, or None until acknowledged."""

@final
class PendingBatch:
    """A batch drained from the accumulator. It must be settled by `acknowledge`, `fail`, `retry` or `split`."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def leader_id(self) -> int: ...
    @property
    def attempts(self) -> int:
        """The number of times that the batch was drained, including this one."""

    @property
    def record_count(self) -> int: ...
    @property
    def size_bytes(self) -> int:
        """The uncompressed size."""

@final
class RecordAccumulator:
    """A producer's buffered records, in batches by partition. Thread-safe."""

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
        on_unencrypted: Callable[[int], object],
        wait: Callable[[Delivery], Any],
    ) -> RecordAccumulator:
        """Create an accumulator.

        Args:
            seed: The random seed for partitioning records without a key.
            on_earlier: Called when a batch becomes ready earlier than `next_ready_in_ms` reported.
            on_unencrypted: Called with a lent TLS socket whose request must be written; see `take_unwritten`.
            wait: The implementation of `Delivery.wait`.

        Raises:
            ValueError: The compression codec is unknown.
        """

    def set_leaders(self, topic: str, leader_ids: Sequence[int]) -> None:
        """Set the leader of each partition, -1 for none. An empty list means that the topic no longer exists."""

    def append(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None,
        partition: int | None,
        headers: Headers | None,
        timestamp_ms: int | None,
        is_awaited: bool = False,
        /,
    ) -> Delivery | Rejection:
        """Append a record, or return why it cannot be accepted. Raise `TypeError` for invalid arguments.

        With `is_awaited`, the record's batch lingers only while another batch is in flight.
        """

    def append_many(
        self, topic: str | None, records: Iterator[object], first: Sequence[object]
    ) -> tuple[list[Delivery], tuple[Rejection, object] | None]:
        """Append records until the iterator ends or one is rejected. `first` holds a previously rejected record.

        Returns one delivery per batch, and the reason and the record if one was rejected. Raises `TypeError` for an
        invalid record, and propagates the iterator's exceptions.
        """

    def on_checkpoint(self) -> None:
        """Record that the caller has yielded to other tasks."""

    def drain(self, flush: bool) -> list[PendingBatch]:
        """Remove the ready batches, keeping at most one unsettled per partition. `flush` ignores the linger time."""

    def identify(self, producer_id: int, producer_epoch: int) -> None:
        """Set the producer id and epoch, and restart sequence numbers at 0 (KIP-98). -1 disables them."""

    def build(self, pending: PendingBatch, transactional: bool) -> bytes:
        """Encode a batch for a Produce request. The first call assigns its sequence numbers, which it then keeps.

        Compression releases the GIL. Raises `ValueError` if the compression level is invalid.
        """

    def reset_sequences(self, pending: PendingBatch, *, is_rejected: bool) -> bool:
        """Clear a batch's sequence numbers, and return whether it had any.

        Set `is_rejected` if the broker definitely did not write the batch. The next batch then reuses the numbers.
        """

    def lend(self, node_id: int, socket: int, is_encrypted: bool, prefix: bytes) -> None:
        """Let `append` write small ready batches directly to a socket, one at a time. Keep it open until `reclaim`.

        Args:
            is_encrypted: `append` then only builds the request, and calls `on_unencrypted`.
            prefix: The header of a Produce request (versions 9 to 12), and its fields before the topics.
        """

    def take_unwritten(self, socket: int) -> bytes:
        """Return the unwritten bytes of the request in flight, if any. The caller must write them."""

    def acknowledge_lent(self, socket: int, frame: bytes) -> float | None:
        """Acknowledge the batch that `append` wrote, if `frame` is its whole response and reports no error.

        Returns the seconds since the write, and direct writes continue with the next correlation id. Otherwise returns
        None and changes nothing.
        """

    def reclaim(self, socket: int) -> tuple[PendingBatch, float, bytes] | None:
        """End direct writes. Return the batch in flight, the seconds since its write, and the unwritten bytes."""

    def expire(self) -> list[PendingBatch]:
        """Remove the batches that have exceeded the delivery timeout. They must be passed to `fail`."""

    def clear(self) -> list[PendingBatch]:
        """Remove all buffered batches. They must be passed to `fail`."""

    def next_ready_in_ms(self, flush: bool) -> int | None:
        """Return the time until `drain` or `expire` may return a batch, or None if nothing is buffered."""

    def without_leader(self) -> list[str]:
        """Return the topics that have batches for leaderless partitions."""

    def acknowledge(self, batch: PendingBatch, base_offset: int, log_append_time_ms: int) -> None:
        """Complete a batch that the broker has written. Pass -1 for values that the broker did not return."""

    def fail(self, batch: PendingBatch, error: BaseException) -> None:
        """Fail the batch permanently."""

    def retry(self, batch: PendingBatch, backoff_ms: int) -> bool:
        """Requeue a batch at the front of its partition. If it has expired, return False: it must then `fail`."""

    def split(self, batch: PendingBatch) -> None:
        """Requeue a batch as two halves. It must have at least two records."""

    def take_unawaited_error(self) -> tuple[BaseException, int] | None:
        """Return and clear the first error of deliveries that were never awaited, with the number of lost records."""

    def mark(self) -> int:
        """Return a mark for `is_settled` that covers all records appended so far."""

    def is_settled(self, mark: int) -> bool:
        """Return whether all records up to the mark were acknowledged or have failed."""

    @property
    def buffered_bytes(self) -> int: ...
