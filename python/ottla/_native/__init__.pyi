"""The Python interface of the Rust extension. These stubs document every native call and its cost.

A non-blocking call holds the GIL and takes at most about 200 µs. A blocking call releases the GIL, may wait for a disk,
and must be called through `trio.to_thread`.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import final

from ottla._native._commits import *
from ottla._native._connect import *
from ottla._native._maintenance import *
from ottla._native._messages import *
from ottla._native._plans import *
from ottla._native._producing import *
from ottla._native._quorum import *
from ottla._native._records import *
from ottla._native._remote import *
from ottla._native._repair import *
from ottla._native._replication import *
from ottla._native._simulation import *
from ottla._native._streams import *
from ottla._native._tls import *
from ottla._native._types import *

def build_info() -> dict[str, str]:
    """Return the version and profile of this build. Non-blocking."""

def batch_wakeups(work: Callable[[], None]) -> None:
    """Call `work`, and only then wake the threads that serve its appends and responses. It must not wait for them."""

def time_locks() -> tuple[tuple[int, int, int], tuple[int, int, int]]:
    """For benchmarks: start timing the shared locks that this process's I/O threads hold. Non-blocking.

    Returns the totals since the first call: of the broker-wide locks, and of those and the partitions' locks. Each is
    the number of holds, their duration in ns, and the part of it in holds of more than 100 µs.
    """

def keep_freed_memory() -> bool:
    """Make the C library keep up to 16 MiB of freed memory for reuse. Non-blocking.

    This affects the whole process, so use it only in a dedicated broker process. Without it, the kernel zeroes the
    pages of nearly every receive buffer. Returns False and changes nothing if the C library is not glibc.
    """

def release_freed_memory() -> None:
    """Make glibc return its free pages to the system. Blocking. Does nothing with other C libraries."""

@final
class DataPlane(ReplicatedPlane):
    """All connections, partitions and log directories of one broker, and their pending responses.

    `start` launches the I/O threads, which never wait for Python. `take` returns the events that Python must handle.
    `now_ms` is monotonic time, `wall_ms` Unix time. `KafkaError` is `ottla.errors.KafkaError`.
    """

    def __new__(
        cls, *, broker_id: int, log_dirs: Sequence[str], options: Mapping[str, str], disk: SimulatedDisk | None = None
    ) -> DataPlane:
        """Open and lock formatted log directories and start their writers, skipping failed disks. Blocking.

        `options` are broker settings with Kafka's names: num.network.threads, socket.request.max.bytes,
        fetch.max.bytes, max.incremental.fetch.session.cache.slots, replica.lag.time.max.ms, replica.fetch.wait.max.ms
        and related settings, replica.socket.timeout.ms, and ottla.log.dir.tail.max.bytes (the accepted but unwritten
        bytes per log directory at which producers must wait). Other settings are ignored.

        With a simulated `disk`, no thread runs: the owner calls `step`, `step_disks` and `step_fetchers`.

        Raises:
            KafkaError: An option is invalid, or a directory is unformatted, in use, or belongs to another node.
            OSError: All disks have failed.
        """

    def start(self, monotonic_ns: int) -> None:
        """Start serving connections on `num.network.threads` threads. Non-blocking.

        Deadlines follow `monotonic_ns`, the current `time.monotonic_ns()`. Raises `OSError` if already started.
        """

    def stop(self) -> None:
        """Stop the threads and close all connections. Partitions and directories stay open until `close`. Blocking."""

    def pause(self, is_paused: bool) -> None:
        """For tests: pause or resume the threads, keeping all connections open. Non-blocking."""

    def set_ahead(self, advances: list[tuple[int, int]]) -> None:
        """For tests: move the data plane's clocks ahead of the host's by `MovableClock.advances`. Non-blocking.

        Record timestamps are shifted to match.
        """

    def step(self, now_ms: int, wall_ms: int) -> None:
        """Do pending work for about a millisecond. Raises `OSError` if the network thread is running."""

    def step_disks(self) -> bool:
        """On a simulated disk, run one writer, reader or checker job. Return False if there was none."""

    def step_fetchers(self) -> int | None:
        """On a simulated disk, run each fetcher once. Return the µs until one is due, or None if none has a timer."""

    def step_fileno(self) -> int:
        """Return a descriptor that is readable when `step` has work before the next deadline. Non-blocking."""

    def fileno(self) -> int:
        """Return a descriptor that is readable while `take` has events. Non-blocking."""

    def has_events(self) -> bool:
        """Return whether `take` has events. Non-blocking, and without a system call."""

    def take(
        self, requests_max: int = 100
    ) -> tuple[
        list[tuple[str, int, int]],
        list[tuple[int, str, tuple[str, int], tuple[str, int]]],
        list[tuple[int, Request]],
        list[Unverified],
        list[tuple[int, str | None]],
        list[tuple[str | None, str]],
    ]:
        """Return the events since the last call, as lists to be handled in this order. Non-blocking.

        - (topic, partition, high watermark) of watched partitions that advanced, or whose appends failed;
        - (session id, listener name, client address, local address) of new connections;
        - (session id, request) for Python to handle: at most one per session, and at most `requests_max` in total;
        - Produce requests that the transaction coordinator must verify, see `verified`;
        - (session id, reason) of closed connections; the reason is None if the client disconnected;
        - (client address, limit or error) of rejected connections; the address is None if `accept` itself failed.
        """

    def listen(self, fd: int, name: str, *, admission: int = 0, tls: TlsSettings | None = None) -> None:
        """Accept connections on a listening socket, taking ownership of it. Non-blocking.

        Clients start at the level `admission` (see `admit`). Raises `ValueError` if that level is invalid, and
        `OSError` if the socket cannot be used.
        """

    def set_tls(self, name: str, tls: TlsSettings) -> None:
        """Replace a listener's TLS settings. Existing connections are unaffected. Non-blocking."""

    def limit_connections(
        self,
        *,
        connections_max: int,
        connections_per_second_max: int,
        connections_per_ip_max: int,
        per_ip_overrides: Mapping[str, int],
        idle_ms_max: int,
        per_listener: Mapping[str, tuple[int, int]],
        node_listener: str | None,
    ) -> None:
        """Set the connection limits and the idle timeout (negative: none). Non-blocking.

        Args:
            per_listener: Each listener's own limits: connections, and new connections per second.
            node_listener: The listener that accepts connections above the limits, as provisional ones.
        """

    def take_provisional(self) -> list[int]:
        """Return the sessions that were accepted above a limit since the last call. Call it after `take`.

        Their first request reaches Python, which must `confirm_node` or `reject` them.
        """

    def confirm_node(self, session_id: int) -> None:
        """Keep a provisional connection: newer ones no longer evict it. Non-blocking."""

    def open_session(self, fd: int) -> int:
        """Serve a connected stream socket, taking ownership of it, and return its session id. Non-blocking.

        Raises `OSError` if the socket cannot be used.
        """

    def close_session(self, session_id: int) -> None:
        """Close a connection at once. `take` does not report it. Non-blocking.

        Like all calls for a session, this runs asynchronously and in order, and does nothing if the session is closed.
        """

    def stop_receiving(self) -> bool:
        """Permanently stop reading from clients. Return whether producers still await responses. Non-blocking."""

    def reply(self, session_id: int, request_id: int, response: bytes | None) -> None:
        """Send a response: header and body without the size prefix, or None if there is no response. Non-blocking."""

    def reject(self, session_id: int, reason: str) -> None:
        """Reject the request that Python is handling: send the earlier responses, then disconnect. Non-blocking."""

    def mute(self, session_id: int, until_ms: int) -> None:
        """Start no further requests of this client before `until_ms` (monotonic). Non-blocking."""

    def admit(self, session_id: int, admission: int) -> None:
        """Set a client's admission level. An unknown session is ignored. Non-blocking.

        - 0: everything is allowed;
        - 1 or more: a principal id, whose permissions apply (`permit`);
        - -1: nothing is served natively, and every request goes to Python;
        - -2: every frame goes to Python unparsed, with -1 as its API key;
        - -3: everything is allowed, once Python has been queried for the connection's owner (action 5, see `permit`).

        Raises `ValueError` for any other level.
        """

    def peer_certificate(self, session_id: int) -> bytes | None:
        """Return the client's certificate in DER, or None if it has not presented one (yet). Non-blocking."""

    def permit(self, session_id: int, decided: Sequence[tuple[int, str, bool]]) -> None:
        """Set a client's permissions, and resume the Produce or Fetch request that waits for them. Non-blocking.

        The data plane queries permissions with a request whose API key is -2. Each entry of its body has an action (one
        byte), the length of a name (four bytes) and the name. The actions are 0 write to a topic, 1 read from a topic,
        2 write with a transactional id, and 3 fetch as a follower.

        Args:
            decided: (action, name, whether it is allowed) entries, cached until `clear_permissions`.

        Raises:
            ValueError: An action is unknown.
        """

    def set_full_queues(self, session_id: int, full: Sequence[tuple[str, str]]) -> None:
        """Respond to a query with API key -3, and then call `permit`. Non-blocking.

        A Produce request waits for this query if a partition has used up `Partition.grant_bytes`. The body has the
        topics' names, separated by commas. `full` has (topic, error message) for those that must reject the request.
        """

    def clear_permissions(self) -> None:
        """Drop all cached permissions, so that they are queried again. Non-blocking."""

    def remove_principal(self, principal: int) -> None:
        """Drop the cached permissions of a principal that has no connections left. Non-blocking."""

    def set_quotas(self, quotas: Sequence[tuple[int, float]], *, is_on: bool, windows: int, window_ms: int) -> None:
        """Set the quotas, as (id, bytes per second). Rates are averaged over `windows` windows. Non-blocking.

        With `is_on`, the data plane queries which quotas apply to a connection, using action 4 and the client id. Call
        `charge_to` before `permit` for such a query.
        """

    def add_quota(self, quota_id: int, bytes_per_second: float) -> None:
        """Add a quota, unless it already exists. Non-blocking."""

    def count_time(self, quota_id: int, worked_us: int, now_ms: int) -> int:
        """Charge Python's processing time to a request quota (µs/s). Return the throttle time in ms. Non-blocking."""

    def charge_to(self, session_id: int, produced: int, fetched: int, time: int) -> None:
        """Set the ids of a connection's produce, fetch and request-time quotas; 0 means none. Non-blocking."""

    def cache_response(self, session_id: int, request: Request, response: bytes) -> CachedResponseHandle:
        """Cache a response, so that identical requests on this connection bypass Python. Non-blocking.

        The response stays cached until it is withdrawn, another replaces it (there is one per connection), or the
        connection closes. `response` is as in `reply`; the correlation id is set for each request.

        Raises `ValueError` if `response` does not start with a valid header.
        """

    def verify_transactions(self, *, verifies: bool) -> None:
        """Set whether transactional writes of older clients need verification. Non-blocking.

        This is `transaction.partition.verification.enable`.
        """

    def verified(self, session_id: int, request_id: int, rejected: Sequence[tuple[str, int, int, str | None]]) -> None:
        """Resume a Produce request after the transaction coordinator has verified it. Non-blocking.

        `rejected` has (topic, partition, error code, message) for each partition that is not part of the transaction.
        """

    def oldest_transactions_ms(self) -> list[int]:
        """Return the last write time (Unix ms) of each partition's oldest open transaction.

        Takes about a microsecond per partition.
        """

    def next_deadline_ms(self) -> int | None:
        """Return when the next pending response is due, or None if there is no deadline. Non-blocking."""

    def create_partition(
        self,
        topic: str,
        partition: int,
        *,
        topic_id: bytes,
        config: Mapping[str, str],
        leader_epoch: int | None = None,
        wall_ms: int,
    ) -> Partition:
        """Open or create a partition, and serve it to clients. Blocking.

        A new partition goes to the directory with the fewest partitions among those that can accept it.

        Args:
            leader_epoch: Start as the sole replica and leader in this epoch. With None, requests fail with
                NOT_LEADER_OR_FOLLOWER until `lead` or `follow` sets the role.
            topic_id: 16 bytes (`uuid.UUID.bytes`).
            config: The topic's whole configuration, with Kafka's topic-level keys. Missing keys have Kafka's default,
                and unknown keys are ignored.

        Raises:
            ValueError: The partition is already served.
            KafkaError: The log has a later format or another topic's id.
            OSError: The disk failed.
        """

    def partition(self, topic: str, partition: int) -> Partition | None:
        """Return a served partition, or None. Non-blocking."""

    def set_partition_count(self, topic: str, topic_id: bytes, count: int) -> None:
        """Set a topic's partition count (0: deleted). Remote partitions get NOT_LEADER_OR_FOLLOWER. Non-blocking."""
    def set_unavailable(self, partitions: Sequence[tuple[str, int, bytes]]) -> None:
        """Set all (topic, partition, topic id) that should be served but could not be opened. Non-blocking.

        Produce and Fetch return KAFKA_STORAGE_ERROR for them instead of reporting them as unknown.
        """

    def partitions(self) -> list[tuple[str, int]]:
        """Return all served partitions, in order of creation. Non-blocking."""

    def delete_partition(self, topic: str, partition: int, now_ms: int, wall_ms: int) -> None:
        """Stop serving a partition, complete its pending requests, and remove its files. Blocking.

        Raises `KeyError` if the partition is not served, and `OSError` if the disk fails.
        """

    def update_config(self, topic: str, partition: int, config: Mapping[str, str]) -> None:
        """Replace a partition's whole topic configuration (see `create_partition`). Non-blocking.

        Raises `KeyError` if the partition is not served, and `KafkaError` for an invalid value.
        """

    def tick(self, now_ms: int, wall_ms: int) -> None:
        """Run the timed work that is due (flush.ms, producer expiry, ISR checks). Call each second. Non-blocking."""

    def write_checkpoints(self, log_dir: int) -> None:
        """Write a log directory's checkpoints. Call every few seconds. Blocking.

        Raises `IndexError` for an unknown log directory, and `OSError` if the disk fails.
        """

    def check_log_dir(self, log_dir: int) -> None:
        """Raise `OSError` if a log directory was unmounted or replaced since startup. Blocking."""

    def release_reserve(self, log_dir: int) -> None:
        """Free the space that is reserved for a startup, if the directory's disk is completely full. Non-blocking."""

    def log_dirs(self) -> list[LogDirInfo]:
        """Return the log directories that could be opened, in the order given to the constructor. Non-blocking."""

    def full_log_dirs(self) -> list[Path]:
        """Return the log directories that reject appends because they are out of space. Non-blocking."""

    def offline_log_dirs(self) -> list[tuple[str, str]]:
        """Return (path as given, reason) for each log directory that failed to open, or is unmounted. Non-blocking."""

    def take_offline(self) -> list[tuple[str, int, str]]:
        """Return (topic, partition, reason) of newly failed logs; see `Partition.reopen`. Non-blocking."""

    def corrupt_partitions(self) -> list[tuple[str, int]]:
        """Return the partitions that have `Partition.corrupt_ranges`. Non-blocking; the cost follows their number."""

    def recorded_topic_id(self, log_dir: int, topic: str, partition: int) -> bytes | None:
        """Return the topic id that the manifest has for a partition's directory, if any. Non-blocking."""

    def warnings(self) -> list[str]:
        """Return new failures that did not affect clients, such as a failed checkpoint write. Non-blocking."""

    def take_rejected_fetches(self) -> list[tuple[str, int, int]]:
        """Return (topic, partition, offset) for each follower that has fetched a corrupt batch since the last call."""

    def recovering(self) -> list[tuple[str, int, int, int]]:
        """Return (topic, partition, bytes scanned, bytes to scan) for each log in recovery. Non-blocking."""

    def discard_partition(self, log_dir: int, topic: str, partition: int) -> None:
        """Remove an unneeded partition from a log directory. It must not be served. Blocking.

        Raises `IndexError` for an unknown log directory, and `OSError` if the disk fails.
        """

    def set_partition_aside(self, log_dir: int, topic: str, partition: int) -> Path | None:
        """Rename a stray partition, one that the metadata does not know, and return its new path. Blocking.

        The partition must not be served.

        Raises `IndexError` for an unknown log directory, and `OSError` if the disk fails.
        """

    def close(self, now_ms: int, wall_ms: int, log_dir: int | None = None) -> None:
        """Cleanly close a log directory (None: all) and its partitions, which are no longer served. Blocking.

        On failure, everything else is still closed and the first error is raised.
        """

    def metrics(self) -> DataPlaneMetrics:
        """Return the metrics collected since startup. Non-blocking."""

@final
class CachedResponseHandle:
    """A cached response that the data plane sends without calling Python. Thread-safe."""

    def take_last_sent_ms(self) -> int | None:
        """Return when the response was last sent (monotonic ms), or None if not since the last call. Non-blocking."""

    def withdraw(self) -> int | None:
        """Stop sending the response, effective immediately. Return the same as `take_last_sent_ms`. Non-blocking."""

@final
class CorruptRange:
    """Offsets whose records were durable, and are now missing or wrong."""

    @property
    def first_offset(self) -> int:
        """The first offset affected."""

    @property
    def end_offset(self) -> int:
        """The offset after the last one affected."""

    @property
    def reason(self) -> str:
        """The file, and what was wrong with it."""

@final
class PartitionOffsets:
    """A snapshot of a partition's offsets."""

    @property
    def log_start_offset(self) -> int:
        """The first offset in the log."""
    @property
    def high_watermark(self) -> int:
        """The exclusive upper bound of what consumers can read."""
    @property
    def last_stable_offset(self) -> int:
        """The exclusive upper bound of what read_committed consumers can read."""
    @property
    def log_end_offset(self) -> int:
        """The next offset to be assigned."""
    @property
    def written_offset(self) -> int:
        """The offset after the last record in the file."""
    @property
    def leader_epoch(self) -> int:
        """The current leader epoch."""

@final
class Expressions:
    """A set of client-supplied regular expressions, in the syntax of Kafka's RE2/J, matched in one pass."""

    def __new__(cls, expressions: Sequence[str]) -> Expressions:
        """Compile the expressions. Raise `ValueError` if one is invalid or they are too large."""

    def matching(self, text: str) -> list[int]:
        """Return the ascending indexes of the expressions that match the whole text. Non-blocking."""

@final
class Regex:
    """A regular expression with groups, on the crate `fancy-regex`. Use `ottla._common.expressions.Pattern`."""

    def __new__(cls, pattern: str, *, backtracks_max: int) -> Regex:
        """Compile the expression. Raise `ValueError` if it is invalid or too large."""

    @property
    def group_names(self) -> list[str | None]:
        """The name of each group, from group 0 on."""

    def search(self, text: str) -> list[str | None] | None:
        """Return the groups of the first match. Raise `ValueError` after `backtracks_max` backtracking steps."""

@final
class PendingAppend:
    """A handle for tracking the outcome of an append."""

    @property
    def offset(self) -> int:
        """The offset of its last record."""

    def is_committed(self) -> bool:
        """Return whether the high watermark has passed the append. Non-blocking.

        Raises `KafkaError` with KAFKA_STORAGE_ERROR if the append was lost.
        """

@final
class Partition:
    """One partition, for coordinators and admin handlers. Thread-safe."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def topic_id(self) -> bytes: ...
    @property
    def log_dir(self) -> int:
        """Index into `DataPlane.log_dirs`."""
    @property
    def is_remote(self) -> bool:
        """Whether it is tiered or diskless. Use `storage.reads.through_bucket` for reads that may need a download."""
    @property
    def is_held(self) -> bool:
        """Whether it waits for the bucket before it serves. Its offsets are not valid until then."""

    def append_batch(
        self, batch: bytes, *, wall_ms: int, expected: tuple[int, int] | None = None, guard: int | None = None
    ) -> tuple[int, int]:
        """Append one record batch as a coordinator, and return (base offset, last offset). Non-blocking.

        On return, the bytes are in the log's in-memory tail. They are in the file once the high watermark has passed
        the last offset, which `DataPlane.take` reports if the partition is watched.

        Args:
            expected: The leader epoch and log end offset that the partition's only appender expects. The append is
                rejected if either differs, or if `take_lost_tail` has an unreported loss.
            guard: For a transactional batch, the result of `begin_verification`, or None if it is not verified.

        Raises:
            KafkaError: The batch or epoch is invalid, the log end offset differs (OFFSET_OUT_OF_RANGE), the guard is
                stale (INVALID_TXN_STATE), the disk is full, or the log is offline.
        """

    def append_records(self, batch: bytes, wall_ms: int) -> PendingAppend:
        """Append a batch that this broker generated to a user topic, applying the topic's rules. Non-blocking.

        Raises the same errors as `append_batch`.
        """

    def append_mirrored(
        self, records: bytes, *, expected: tuple[int, int], end_offset: int, log_start_offset: int, wall_ms: int
    ) -> PendingAppend:
        """Append another cluster's batches to its read-only copy, at their own offsets. Non-blocking.

        Args:
            expected: The leader epoch and the log end offset that the partition must have.
            end_offset: The new log end offset, which the result covers even if nothing is appended.
            log_start_offset: The log start offset follows the high watermark up to here.

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE for another log end, POLICY_VIOLATION for a writable partition,
                CORRUPT_MESSAGE, INVALID_RECORD, and the errors of a leader.
        """

    def read_records(self, offset: int, *, max_bytes: int, latest_only: bool = False) -> bytes:
        """Read batches below the high watermark, from the one that contains `offset`; b"" at the end. Blocking.

        Args:
            max_bytes: A soft limit: the first batch is always complete, and the last may be truncated.
            latest_only: For a compacted topic, omit batches that later ones supersede. The last batch scanned is always
                included.

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE or KAFKA_STORAGE_ERROR.
            OSError: The disk failed.
        """

    def read_replica(self, offset: int) -> bytes:
        """Like `read_records`, but also on a follower, and up to the end of a segment. For simulation checks."""

    def read_batches(
        self, offset: int, *, max_bytes: int, committed_only: bool = False
    ) -> tuple[bytes, list[BatchTuple]]:
        """Read whole batches from the one that contains `offset`, and return them with their positions. Blocking.

        Args:
            max_bytes: The size limit. The first batch is returned whatever its size.
            committed_only: Read only below the last stable offset, and flag aborted batches.

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE or KAFKA_STORAGE_ERROR.
            OSError: The disk failed.
        """

    def read_cached_batches(
        self, offset: int, *, max_bytes: int, committed_only: bool = False
    ) -> tuple[bytes, list[BatchTuple]] | None:
        """Like `read_batches`, or None if that needs the disk or the first batch exceeds `max_bytes`. Non-blocking."""

    def bytes_available(self, offset: int, *, committed_only: bool = False) -> int:
        """Estimate how many bytes a read from `offset` could return. Non-blocking."""

    def append_marker(
        self,
        *,
        producer_id: int,
        producer_epoch: int,
        commit: bool,
        coordinator_epoch: int,
        transaction_version: int,
        wall_ms: int,
        expected: tuple[int, int] | None = None,
    ) -> PendingAppend:
        """Append the marker that ends a producer's transaction in this partition. Non-blocking.

        Args:
            producer_epoch: With transaction version 2, the already bumped epoch.
            coordinator_epoch: The leader epoch of the `__transaction_state` partition. Stale epochs are fenced.
            expected: As for `append_batch`.

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED, or an error of `append_batch`.
        """

    def begin_verification(
        self, producer_id: int, producer_epoch: int, *, supports_epoch_bump: bool, now_ms: int
    ) -> int:
        """Check whether the transaction coordinator must verify a producer before it writes here. Non-blocking.

        Returns:
            0 if the producer's transaction is already open here. Otherwise a guard to pass to `append_batch` after the
            coordinator has confirmed. The guard becomes stale if the transaction begins or ends in the meantime.

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH, NOT_LEADER_OR_FOLLOWER or KAFKA_STORAGE_ERROR.
        """

    def producers(self) -> list[ProducerTuple]:
        """Return the known producers, ordered by id. May raise `KafkaError`. Non-blocking."""

    def corrupt_ranges(self) -> list[CorruptRange]:
        """Return the offsets whose records this replica has lost, in ascending order. Non-blocking.

        Reads stop before a range, and fail inside it: with KAFKA_STORAGE_ERROR if the partition has other replicas, and
        otherwise with CORRUPT_MESSAGE.
        """

    def verify(self, offset: int) -> bool:
        """Verify the segment that holds `offset`, and salvage it if it is corrupt. Return whether it was. Blocking.

        Raises:
            KafkaError, OSError: The log is not online, or the disk is full or has failed.
        """

    def fill(self, first_offset: int, end_offset: int, batches: bytes, *, wall_ms: int) -> bool:
        """Put whole batches from another replica in the place of corrupt offsets. Blocking.

        Offsets without a batch stay absent for good. Each call rewrites the segments concerned, and pauses the
        partition meanwhile.

        Returns:
            False if the offsets are not all within one corrupt range.

        Raises:
            KafkaError: CORRUPT_MESSAGE if the batches are invalid, out of order, or of other leader epochs. Other codes
                if the log is not online or the disk is full.
            OSError: The disk failed.
        """

    def accept_loss(self, first_offset: int, end_offset: int, *, wall_ms: int) -> bool:
        """Like `fill`, with batches that have no records, and the abort markers that are known. Blocking."""

    def lost_range(self) -> tuple[int, int] | None:
        """Return the unsynced offsets (first, end) that were below the high watermark, and that this startup lacks.

        The high watermark is recorded about once a second, so more may have been lost. Non-blocking.
        """

    def take_lost_tail(self) -> tuple[int, bool] | None:
        """Return (offset, is_reloaded) if failed writes have lost appends since the last call. Non-blocking.

        Everything appended from that offset on is lost. If the log was reloaded, only reading it shows what remains.
        Until this is called, appends by the partition's only appender are rejected: they would depend on lost records.
        """

    def offsets(self) -> PartitionOffsets:
        """Return the current offsets. Non-blocking."""

    def watch(self, is_watched: bool = True) -> None:
        """Make `DataPlane.take` report this partition when its high watermark moves or appends fail. Non-blocking.

        Calls are counted: the partition stays watched until each one is undone by a call with False.
        """

    def list_offset(
        self, timestamp: int, *, isolation_level: int | None = None, current_leader_epoch: int = -1
    ) -> tuple[int, int, int]:
        """Look up an offset by timestamp, and return (timestamp, offset, leader epoch), with -1 for none.

        `timestamp` is Unix ms or a special value: -1 latest (the high watermark at isolation level 0, the last stable
        offset at 1, the log end offset with None), -2 earliest, -3 max timestamp, -4 earliest local, -5 latest tiered,
        -6 earliest pending upload. Non-blocking for -1, -2, -4, -5 and -6; otherwise blocking.

        Raises:
            KafkaError: OFFSET_NOT_AVAILABLE, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH and others.
        """

    def end_offset_for_epoch(self, leader_epoch: int, *, current_leader_epoch: int = -1) -> tuple[int, int]:
        """Return (leader epoch, end offset) for an epoch (KIP-320), or -1. May raise `KafkaError`. Non-blocking."""

    def log_tail(self, count: int) -> tuple[int, list[tuple[int, int]]]:
        """Return the log end offset, and (epoch, first offset) of the newest `count` epochs with records. Non-blocking.

        Raises `KafkaError` if the log is offline.
        """

    def delete_records(self, offset: int) -> int:
        """Advance the log start offset to `offset` (-1: the high watermark), and return the new one. Non-blocking.

        Raises `KafkaError` with OFFSET_OUT_OF_RANGE or POLICY_VIOLATION.
        """

    def set_unfinished_offset(self, offset: int) -> None:
        """In a job queue, let retention delete the records below `offset`, which is 0 at first. Non-blocking."""

    def retention_limit(self) -> int:
        """Return the offset that retention must not pass. Only queues and delay topics have one. Non-blocking."""

    def grant_bytes(self, size_bytes: int) -> None:
        """In a queue or delay topic, set what producers may send before `set_full_queues` is needed. Non-blocking."""

    def last_timestamp(self) -> int:
        """Return the timestamp of the batch that was appended last, or -1 if none was since startup. Non-blocking."""

    def size_from(self, offset: int) -> tuple[int, int]:
        """Measure the leader's local log from the batch that contains `offset`, or from its start if that is later.

        Returns (first offset measured, bytes). Raises as `read_batches` does. Blocking.
        """

    def low_watermark(self) -> int:
        """Return the lowest log start offset among the replicas, as far as the leader knows. Non-blocking.

        Returns -1 if a replica has not fetched yet.
        """

    def size_bytes(self) -> int:
        """Return the size of all segments, including the unwritten tail. Non-blocking."""

    def flush(self) -> int:
        """Sync all appends, and return the offset below which records survive a power failure. Blocking."""

    def reopen(self, wall_ms: int, *, must_be_whole: bool) -> None:
        """Recover an offline log. Blocking.

        Raises:
            KafkaError: The log is corrupt, or shorter than it must be.
            OSError: The disk failed.
        """
