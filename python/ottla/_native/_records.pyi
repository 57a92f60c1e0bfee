"""The part of `ottla._native` that builds and reads record batches."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Generic, Literal, final

from typing_extensions import TypeVar

from ottla._native._types import NewRecord, Record

_K_co = TypeVar("_K_co", covariant=True, default=bytes)
_V_co = TypeVar("_V_co", covariant=True, default=bytes)

def build_batch(
    records: Sequence[NewRecord],
    *,
    compression: str = "none",
    level: int | None = None,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    transactional: bool = False,
    base_offset: int = 0,
    leader_epoch: int = -1,
) -> bytes:
    """Build one record batch (format v2) with the records at consecutive offsets. Non-blocking for small batches.

    `compression` is none, gzip, snappy, lz4 or zstd. `level` is specific to the codec (None: Kafka's default). Header
    keys that are not valid UTF-8 are written with surrogateescape.

    Raises:
        ValueError: The codec or level is invalid.
        TypeError: A record has the wrong type.
        OverflowError: A number is out of range.
    """

@final
class BatchSlicer:
    """A decompressed batch, from which smaller batches can be cut."""

    def __new__(cls, batch: bytes, *, limit_bytes: int) -> BatchSlicer:
        """Index a batch. Blocking. Raises `ValueError` if it is corrupt or expands beyond `limit_bytes`."""

    @property
    def size_bytes(self) -> int:
        """The memory that it holds."""

    def slice(self, first_offset: int, last_offset: int) -> bytes:
        """Return the batch, uncompressed, as if compaction had left only this inclusive range. Non-blocking."""

@final
class RecordBatch:
    """A batch decoded by `decode_batches`. Timestamps are Unix milliseconds, or -1 for none."""

    @property
    def base_offset(self) -> int: ...
    @property
    def last_offset(self) -> int:
        """The batch's original last offset. Compaction may have removed records at its end."""

    @property
    def partition_leader_epoch(self) -> int: ...
    @property
    def compression(self) -> str:
        """none, gzip, snappy, lz4 or zstd."""

    @property
    def log_append_time(self) -> bool:
        """Whether the broker set the timestamps."""

    @property
    def transactional(self) -> bool: ...
    @property
    def control(self) -> bool:
        """Whether it holds control records: transaction markers or the quorum's control records."""

    @property
    def delete_horizon_ms(self) -> int | None:
        """When compaction may drop the batch's tombstones or marker (KIP-534)."""

    @property
    def base_timestamp(self) -> int: ...
    @property
    def max_timestamp(self) -> int: ...
    @property
    def producer_id(self) -> int:
        """The producer id, or -1 if the producer was not idempotent."""

    @property
    def producer_epoch(self) -> int: ...
    @property
    def base_sequence(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    @property
    def records(self) -> list[Record]: ...

def decode_batches(data: bytes, *, check_crc: bool = True, expansion_limit_bytes: int = 104857600) -> list[RecordBatch]:
    """Decode all complete batches, ignoring a truncated last one as in fetches. Non-blocking for small data.

    Each message in format v0 or v1 counts as a batch, together with its inner messages if it is compressed.

    Raises:
        ValueError: A batch has a bad CRC, is corrupt, or expands beyond the limit. The message has its offset.
    """

def find_batch(path: Path, start: int, base_offset: int) -> int | None:
    """Return the file position of the next complete batch with a valid checksum, from `start` on. Blocking.

    Returns None if there is no such batch whose offset fits a segment starting at `base_offset`. May raise `OSError`.
    """

@final
class ConsumerRecord(Generic[_K_co, _V_co]):
    """A consumed record, stored as a reference into its batch. Each access to a field creates a new object.

    A record keeps its whole batch in memory. To retain data for a long time, store its fields instead of the record.
    """

    def __new__(
        cls,
        *,
        topic: str,
        partition: int,
        offset: int,
        timestamp_ms: int,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[tuple[str, bytes | None]] = ...,
        leader_epoch: int = -1,
        decoded: tuple[_K_co | None, _V_co | None] | None = None,
    ) -> ConsumerRecord[_K_co, _V_co]: ...
    @classmethod
    def __class_getitem__(cls, key: Any) -> Any: ...
    def decoded(self, key: object, value: object) -> ConsumerRecord[Any, Any]:
        """Return a copy of the record with a deserialized key and value."""

    @property
    def topic(self) -> str:
        """The topic's name."""
    @property
    def partition(self) -> int:
        """The partition's index."""
    @property
    def offset(self) -> int:
        """The record's offset in its partition."""
    @property
    def timestamp_ms(self) -> int:
        """The record's timestamp, in milliseconds since the Unix epoch."""

    @property
    def key(self) -> _K_co | None:
        """The key after any deserializer, or None for a null key."""
    @property
    def value(self) -> _V_co | None:
        """The value after any deserializer, or None for a tombstone."""
    @property
    def raw_key(self) -> bytes | None:
        """The key's bytes, before deserialization."""

    @property
    def raw_value(self) -> bytes | None:
        """The value's bytes, before deserialization."""
    @property
    def headers(self) -> tuple[tuple[str, bytes | None], ...]:
        """The headers as (name, value) pairs, in order. Names may repeat."""
    @property
    def leader_epoch(self) -> int:
        """The epoch of the leader that appended the record, or -1 if unknown."""

    def __hash__(self) -> int: ...
    def __getnewargs_ex__(self) -> tuple[tuple[()], dict[str, object]]: ...

@final
class RecordSlice:
    """Records of one topic, without a Python object per record. Arrow libraries accept it as a record batch."""

    def __new__(cls, parts: Sequence[RecordSlice | ConsumerRecord[Any, Any]]) -> RecordSlice:
        """Join slices and single records without copying their bytes."""

    def __len__(self) -> int: ...
    @property
    def topic(self) -> str:
        """The topic's name, or an empty string if there are no records."""

    def records(self) -> list[ConsumerRecord]:
        """Return the records as Python objects."""
    def split(self, *, offset: int | None = None, timestamp_ms: int | None = None) -> tuple[RecordSlice, RecordSlice]:
        """Split the slice before the first record that reaches `offset` or `timestamp_ms` (Unix ms)."""

    def by_partition(self) -> list[tuple[int, RecordSlice]]:
        """Split the slice wherever the partition changes. Returns each part with its partition."""

    def has_header(self, name: str) -> bool:
        """Return whether any record has a header with this name."""

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        """Export the columns key, value, offset, timestamp, partition and headers as Arrow PyCapsules.

        Raises:
            ValueError: A column exceeds 2 GiB.
        """

@final
class FetchedRecords:
    """One partition's records from a Fetch response, from the fetch offset on, without aborted transactions."""

    def __new__(
        cls,
        topic: str,
        partition: int,
        data: bytes,
        fetch_offset: int,
        aborted: Sequence[tuple[int, int]],
        *,
        ahead_bytes: int = 8388608,
    ) -> FetchedRecords:
        """Validate the batches and decompress the first ones, releasing the GIL if that takes long.

        `aborted` has (producer id, first offset) pairs, ordered by offset. Decompression stops with the batch that
        reaches `ahead_bytes`. `take` continues it, and may then set `error` and lower `next_offset`.
        """

    @property
    def available(self) -> int:
        """The number of records that `take` can return without decompressing."""

    @property
    def expanded_bytes(self) -> int:
        """The size of the batches that were decompressed so far."""

    @property
    def next_offset(self) -> int:
        """The offset to fetch next."""

    @property
    def error(self) -> str | None:
        """The error of the batch at `next_offset`, if that batch is corrupt."""

    def take(self, records_max: int) -> list[ConsumerRecord]:
        """Remove and return the next records. It decompresses at most 8 MiB and one batch, so it may return fewer."""

    def take_slice(self, records_max: int) -> RecordSlice:
        """Like `take`, without a Python object per record."""

    @property
    def is_empty(self) -> bool:
        """Whether all records were taken."""

    @property
    def position(self) -> int:
        """The offset after the last record taken."""

    @property
    def leader_epoch(self) -> int:
        """The leader epoch of the last record taken, or -1 if there is none."""

def crc32c(data: bytes) -> int:
    """Return the unsigned CRC-32C (Castagnoli) checksum, as in record batches and producer snapshots. Non-blocking."""

def murmur2(key: bytes) -> int:
    """Return Kafka's signed hash of a key. Non-blocking.

    The default partitioner uses `(murmur2(key) & 0x7FFFFFFF) % count`.
    """

def murmur3_128(data: bytes) -> bytes:
    """Return the 16-byte hash that identifies a value in Kafka Streams' foreign-key joins. Non-blocking."""

def xxhash(data: bytes, algorithm: Literal["xxh64", "xxh3_64"]) -> int:
    """Return the unsigned 64-bit xxHash of `data`, with seed 0. Non-blocking."""

@final
class MirroredBatches:
    """The result of `mirror_batches`. All its batches come from one leader epoch of the source."""

    @property
    def batches(self) -> bytes: ...
    @property
    def next_offset(self) -> int: ...
    @property
    def leader_epoch(self) -> int:
        """The source's leader epoch, or -1 for formats v0 and v1."""

    @property
    def records(self) -> int: ...
    @property
    def has_holes(self) -> bool:
        """Whether the source has removed records from this range, as compaction does."""

    @property
    def error(self) -> str | None:
        """Why the batch at `next_offset` is corrupt, if it is."""

def mirror_batches(data: bytes | memoryview, offset: int, aborted: Sequence[tuple[int, int]]) -> MirroredBatches:
    """Rewrite the batches of a `read_committed` fetch at `offset` for a copy that keeps their offsets.

    It checks each CRC, drops markers and the batches of `aborted` transactions (producer id, first offset), clears the
    producer fields, and converts formats v0 and v1. It stops before a truncated batch, a corrupt one, or one of another
    leader epoch.
    """
