"""Types of the tuples and dictionaries that `ottla._native` accepts and returns. Only for the type checker."""

from collections.abc import Sequence
from typing import Literal, TypeAlias, TypedDict

Request: TypeAlias = tuple[int, int, int, int, str | None, bytes]
"""(request_id, api_key, api_version, correlation_id, client_id, body) of a request that Python handles with `reply`.

`body` is everything after the request header. A session has at most one outstanding request. It is passed to Python
only after all earlier requests of the connection got their responses, and later ones are not decoded until its reply.
"""

Unverified: TypeAlias = tuple[int, int, int, str, int, int, list[tuple[str, int]]]
"""(session_id, request_id, api_version, transactional_id, producer_id, producer_epoch, partitions) of a Produce request
with records of a transaction that is not known to be open in these partitions."""

class LogDirInfo(TypedDict):
    """One log directory."""

    path: str
    directory_id: str
    cluster_id: str
    was_clean: bool
    """Whether the last shutdown was clean, so that no recovery scan was needed."""
    has_lost_power: bool
    """Whether the last run ended with its host, so that unsynced records may be lost. Also true of a new directory."""
    had_failed_logs: bool
    """Whether the last run had logs that failed or could not be opened. They may have lost records."""
    journal_faults: list[str]
    """What startup found wrong with the journal. After a power failure, acknowledged records may be missing."""
    tail_bytes: int
    """Bytes that were accepted but not yet written."""
    is_full: bool
    """Whether appends are rejected because the disk is full."""
    partitions: list[tuple[str, int]]
    """The partitions that the directory contained when it was opened."""

class ApiMetrics(TypedDict):
    """Counters of one API."""

    requests: int
    errors: int
    """Partitions that got an error, plus requests that were rejected as a whole."""
    error_codes: dict[int, int]
    """The same errors, by error code."""
    request_bytes: int
    record_bytes: int
    latency_sum_us: int
    latency_counts: list[int]
    """Responses by latency: one count per upper bound in `latency_buckets_us`, and one for the overflow."""

class DataPlaneMetrics(TypedDict):
    """Counters of the data plane."""

    produce: ApiMetrics
    fetch: ApiMetrics
    offset_commit: ApiMetrics
    """The offset commits that were served without Python."""
    topics: dict[str, list[int]]
    """By topic with traffic: bytes in, records in, bytes out, records out, and bytes out to followers."""
    responded: dict[int, int]
    """Requests served from cached responses, by API key."""
    fetches_parked: int
    fetch_partition_visits: int
    """Partitions that fetches have read. The quiet partitions of a fetch session are not read."""
    periodic_partition_visits: int
    """Partitions that ticks, ISR checks, retention and the cleaner have examined."""
    stalls: int
    """Times that a connection had to wait because a log directory's tail was full."""
    rejected_connections: int
    """Connections that the broker closed."""
    sessions: int
    fetch_sessions: int
    fetch_session_partitions: int
    fetch_session_evictions: int
    latency_buckets_us: list[int]

class CleanStats(TypedDict, total=False):
    """Statistics of a compaction round. Empty if the log was deleted or truncated meanwhile, or nothing was due."""

    read_bytes: int
    written_bytes: int
    records_read: int
    records_kept: int
    keys: int
    segments_before: int
    segments_after: int

BatchTuple: TypeAlias = tuple[int, int, int, bool]
"""(base_offset, last_offset, position in the bytes, whether its transaction was aborted) of a batch that was read."""

ProducerTuple: TypeAlias = tuple[int, int, int, int, int, int]
"""(producer_id, producer_epoch, last_sequence, last_timestamp_ms, coordinator_epoch, current_txn_start_offset) of a
producer in a partition; -1: none."""

QuorumSnapshotEvent: TypeAlias = tuple[Literal["snapshot"], int, int, int, list[bytes]]
"""("snapshot", end_offset, epoch, last_contained_log_timestamp_ms, records): rebuild the state from these records.

They replace every record below end_offset.
"""

QuorumCommittedEvent: TypeAlias = tuple[Literal["committed"], int, int, int, int, list[bytes]]
"""("committed", base_offset, last_offset, epoch, timestamp_ms, records); no records in a control batch."""

QuorumLeaderEvent: TypeAlias = tuple[Literal["leader"], int, int]
"""("leader", leader_id, epoch): the leader has changed; -1 if it is unknown."""

QuorumClaimedEvent: TypeAlias = tuple[Literal["claimed"], int]
"""("claimed", epoch): this node is the leader and all earlier batches were delivered, so it may propose."""

QuorumResignedEvent: TypeAlias = tuple[Literal["resigned"], int]
"""("resigned", epoch): this node no longer leads the epoch that it had claimed.

Its undelivered proposals may or may not still be committed.
"""

QuorumEvent: TypeAlias = (
    tuple[Literal["voters"]]
    | QuorumSnapshotEvent
    | QuorumCommittedEvent
    | QuorumLeaderEvent
    | QuorumClaimedEvent
    | QuorumResignedEvent
)

NewRecord: TypeAlias = tuple[bytes | None, bytes | None, int, Sequence[tuple[str, bytes | None]]]
"""(key, value, timestamp_ms, headers) of a record to be written; timestamp -1: none."""

Record: TypeAlias = tuple[int, int, bytes | None, bytes | None, tuple[tuple[str, bytes | None], ...]]
"""(offset, timestamp_ms, key, value, headers) as a consumer sees them."""
