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
    """Build one record batch (format v2) with the records at successive offsets. QUICK for small batches.

    `compression` is none, gzip, snappy, lz4 or zstd; `level` is the codec's own (None: Kafka's default). Header keys
    that are not UTF-8 are written with surrogateescape. Raises: ValueError (codec or level), TypeError, OverflowError.
    """

@final
class RecordBatch:
    """One batch as `decode_batches` found it. Timestamps are Unix milliseconds; -1: none."""

    @property
    def base_offset(self) -> int: ...
    @property
    def last_offset(self) -> int:
        """Of the batch as it was built; compaction may have removed records at its end."""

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
        """The records are control records: transaction markers or the quorum's own."""

    @property
    def delete_horizon_ms(self) -> int | None:
        """When compaction may drop the batch's tombstones or marker (KIP-534)."""

    @property
    def base_timestamp(self) -> int: ...
    @property
    def max_timestamp(self) -> int: ...
    @property
    def producer_id(self) -> int:
        """-1: the producer was not idempotent."""

    @property
    def producer_epoch(self) -> int: ...
    @property
    def base_sequence(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    @property
    def records(self) -> list[Record]: ...

def decode_batches(data: bytes, *, check_crc: bool = True, expansion_limit_bytes: int = 104857600) -> list[RecordBatch]:
    """Decode all whole batches of `data`; a cut last one, as fetches bring it, is passed over. QUICK for small data.

    Each message of format v0 or v1 is a batch, with all that it holds if it is compressed.

    Raises: ValueError (a bad CRC, a corrupt batch, or one that expands beyond the limit; names the batch's offset).
    """

def find_batch(path: Path, start: int, base_offset: int) -> int | None:
    """Where in a file, at or behind `start`, the next whole batch with a good checksum begins. SLOW.

    None: there is none whose offset fits a segment that begins at `base_offset`. Raises: OSError.
    """

@final
class ConsumerRecord(Generic[_K_co, _V_co]):
    """One record as it was read: its batch and an index. The fields are made anew each time they are read.

    A record keeps its whole batch in memory: keep fields, not records, of what shall stay for long.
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
        """The same record with the key and the value that deserializers returned."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def timestamp_ms(self) -> int:
        """Unix milliseconds."""

    @property
    def key(self) -> _K_co | None: ...
    @property
    def value(self) -> _V_co | None: ...
    @property
    def raw_key(self) -> bytes | None:
        """The key before any deserializer."""

    @property
    def raw_value(self) -> bytes | None: ...
    @property
    def headers(self) -> tuple[tuple[str, bytes | None], ...]: ...
    @property
    def leader_epoch(self) -> int:
        """Epoch of the leader that appended it; -1: not known."""

    def __hash__(self) -> int: ...
    def __getnewargs_ex__(self) -> tuple[tuple[()], dict[str, object]]: ...

@final
class RecordSlice:
    """Records of one topic without a Python object each. Arrow libraries take it as a record batch."""

    def __new__(cls, parts: Sequence[RecordSlice | ConsumerRecord[Any, Any]]) -> RecordSlice:
        """Join slices and single records without copying their bytes."""

    def __len__(self) -> int: ...
    @property
    def topic(self) -> str:
        """Empty if there are no records."""

    def records(self) -> list[ConsumerRecord]: ...
    def split(self, *, offset: int | None = None, timestamp_ms: int | None = None) -> tuple[RecordSlice, RecordSlice]:
        """Cut in front of the first record that reaches the offset or the time."""

    def json_lines(self) -> bytes:
        """The values, one a line; `{}` stands for null."""

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        """Capsules of schema and columns: key, value, offset, timestamp, partition, headers.

        Raises: ValueError (a column has more than 2 GiB).
        """

@final
class FetchedRecords:
    """What a Fetch response brought of one partition, from an offset on, without aborted transactions."""

    def __new__(
        cls, topic: str, partition: int, data: bytes, fetch_offset: int, aborted: Sequence[tuple[int, int]]
    ) -> FetchedRecords:
        """Decompress and check, without the GIL if that takes long.

        `aborted` are (producer id, first offset) in the order of offsets.
        """

    @property
    def next_offset(self) -> int:
        """Where to fetch next."""

    @property
    def error(self) -> str | None:
        """What is wrong with the batch at `next_offset`, if that is damaged."""

    def take(self, records_max: int) -> list[ConsumerRecord]:
        """The next records. QUICK for some thousand."""

    def take_slice(self, records_max: int) -> RecordSlice:
        """The next records, without an object each."""

    @property
    def is_empty(self) -> bool:
        """Whether all were taken."""

    @property
    def position(self) -> int:
        """The offset behind the last record that was taken."""

    @property
    def leader_epoch(self) -> int:
        """Of the last record that was taken; -1: none was."""

def crc32c(data: bytes) -> int:
    """The CRC-32C (Castagnoli) checksum, unsigned, as in record batches and producer snapshots. Non-blocking."""

def murmur2(key: bytes) -> int:
    """Kafka's hash of a key, signed: the default partitioner takes `(murmur2(key) & 0x7FFFFFFF) % count`. QUICK."""

@final
class SourceRecord:
    """A consumed record whose fields are Python objects already, for `ottla.streams`. It does not keep its batch."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def timestamp(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> tuple[tuple[str, bytes | None], ...]: ...

def source_records(records: list[ConsumerRecord]) -> list[list[SourceRecord]]:
    """QUICK. The same records in the same order, cut into runs of one partition each."""

def murmur3_128(data: bytes) -> bytes:
    """QUICK. The 16 bytes by which Kafka Streams' foreign-key joins know a value."""

def xxhash(data: bytes, algorithm: Literal["xxh64", "xxh3_64"]) -> int:
    """Return the unsigned 64-bit xxHash of `data`, with seed 0. Non-blocking."""
