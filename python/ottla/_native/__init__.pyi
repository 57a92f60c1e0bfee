"""The Rust core as Python sees it. This stub is the documentation of every native call and of its cost.

Cost classes: QUICK keeps the GIL and takes at most about 200 µs; SLOW releases it, may wait for a disk and is called
through `trio.to_thread`.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import final

from ottla._native._messages import *
from ottla._native._producing import *
from ottla._native._quorum import *
from ottla._native._records import *
from ottla._native._replication import *
from ottla._native._simulation import *
from ottla._native._tls import *
from ottla._native._types import *

def build_info() -> dict[str, str]:
    """What was built: version and profile. QUICK."""

def keep_freed_memory() -> bool:
    """Have the C library keep up to 16 MiB of freed memory for what is allocated next. QUICK.

    It concerns the whole process, so it is for a process that is a broker. Without it the kernel clears the pages of
    nearly each receive buffer anew. Returns False, and changes nothing, where the C library is not glibc.
    """

@final
class DataPlane(ReplicatedPlane):
    """All connections, partitions and log directories of one broker, and the replies that wait for them.

    `start` has a thread serve the connections, which never waits for Python; `take` returns what Python must know of.
    `now_ms` is monotonic, `wall_ms` Unix time. `KafkaError` is `ottla.errors.KafkaError`.
    """

    def __new__(
        cls, *, broker_id: int, log_dirs: Sequence[str], options: Mapping[str, str], disk: SimulatedDisk | None = None
    ) -> DataPlane:
        """Open and lock formatted log directories and start their writers, without those whose disks fail. SLOW.

        `options` are broker configs by Kafka's names (socket.request.max.bytes, fetch.max.bytes,
        max.incremental.fetch.session.cache.slots, replica.lag.time.max.ms, replica.fetch.wait.max.ms and its kin,
        replica.socket.timeout.ms, and ottla.log.dir.tail.max.bytes: appends of a log directory that are
        taken and not yet written before producers must wait); those that the data plane does not need are ignored.
        On a simulated `disk` no thread runs: the owner calls `step`, `step_disks` and `step_fetchers`.

        Raises: KafkaError (an option's value; a directory that is not formatted, in use or another node's), OSError
        (all disks fail).
        """

    def start(self, monotonic_ns: int) -> None:
        """Serve connections on a thread of its own from now on. QUICK.

        `monotonic_ns`: `time.monotonic_ns()`, which the thread's deadlines follow.
        Raises: OSError (it was started before).
        """

    def stop(self) -> None:
        """End the thread and all connections. Partitions and directories are left to `close`. SLOW."""

    def pause(self, is_paused: bool) -> None:
        """Have the thread serve nobody, with all connections open, until that is taken back: for tests. QUICK."""

    def set_ahead(self, advances: list[tuple[int, int]]) -> None:
        """For tests: run ahead of the machine, as `MovableClock.advances` says, and shift records. Non-blocking."""

    def step(self, now_ms: int, wall_ms: int) -> None:
        """Without the thread: do what there is to do, for about a millisecond. Raises: OSError (the thread does it)."""

    def step_disks(self) -> bool:
        """On a simulated disk: do one job of the writers, readers or checkers. Returns False if there was none."""

    def step_fetchers(self) -> int | None:
        """On a simulated disk: give each fetcher a turn. Returns the µs until one is due; None: never by itself."""

    def step_fileno(self) -> int:
        """Without the thread: readable when `step` has something to do before the next deadline. QUICK."""

    def fileno(self) -> int:
        """A descriptor that is readable while `take` has something to return. QUICK."""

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
        """What has happened since the last call, to be looked at in this order. QUICK.

        - (topic, partition, high watermark) of watched partitions that moved, or whose appends failed;
        - (session id, listener's name, client's address, address that it connected to) of new connections;
        - (session id, request) that Python answers: at most one a session, and not more than `requests_max` in all;
        - Produce requests about which the transaction coordinator must be asked, for `verified`;
        - (session id, why this side ended it) of connections that are over; None: the client left;
        - (client's address, limit or error) of connections that there are not; None: nobody could be accepted.
        """

    def listen(self, fd: int, name: str, *, admission: int = 0, tls: TlsSettings | None = None) -> None:
        """Accept who connects to a listening socket, which is the data plane's from now on. QUICK.

        Args:
            admission: How far clients are let in (`admit`).
            tls: What they are to speak TLS with.
        Raises: OSError, ValueError (another number).
        """

    def set_tls(self, name: str, tls: TlsSettings) -> None:
        """Speak TLS with something else from now on; connections keep what they have. QUICK."""

    def limit_connections(
        self,
        *,
        connections_max: int,
        connections_per_second_max: int,
        connections_per_ip_max: int,
        per_ip_overrides: Mapping[str, int],
        idle_ms_max: int,
    ) -> None:
        """Who may connect from now on, and how long a connection may be idle (negative: for ever). QUICK."""

    def open_session(self, fd: int) -> int:
        """Serve a connected stream socket, which is the data plane's from now on; returns its id. QUICK.

        Raises: OSError.
        """

    def close_session(self, session_id: int) -> None:
        """End a connection at once; `take` says nothing of it. QUICK.

        This and all calls for a session are carried out in their order, soon, and do nothing if it is over.
        """

    def stop_receiving(self) -> bool:
        """Take nothing more in from clients, for good; whether producers still wait for what was taken. QUICK."""

    def reply(self, session_id: int, request_id: int, response: bytes | None) -> None:
        """Answer a request. `response` is header and body without the size prefix; None: it has no response. QUICK."""

    def refuse(self, session_id: int, reason: str) -> None:
        """End the connection once the replies before the request that Python owes have left. QUICK."""

    def mute(self, session_id: int, until_ms: int) -> None:
        """Begin none of a client's requests until then (monotonic ms). QUICK."""

    def admit(self, session_id: int, admission: int) -> None:
        """Let a client in. An unknown session is ignored. QUICK. Raises: ValueError (another number).

        0: to everything; from 1 on: to what is granted to this principal (`permit`); -1: to nothing, every request goes
        to Python; -2: to nothing, and each frame goes to Python as it is, with -1 in the place of the API key; -3: to
        everything, once it was asked whose the connection is, by the action 5 as in `permit`.
        """

    def peer_certificate(self, session_id: int) -> bytes | None:
        """The certificate that a client has shown, in DER; None: none, or not yet. QUICK."""

    def permit(self, session_id: int, decided: Sequence[tuple[int, str, bool]]) -> None:
        """Say what a client may do, and serve the Produce or Fetch request that waits for that. QUICK.

        It was asked for by a request with -2 in the place of the API key, whose body has for each thing an action in
        one byte, the length of a name in four, and the name. `decided` are (action, name, whether it is allowed), kept
        until `clear_permissions`. Actions: 0 write to a topic, 1 read from it, 2 write in transactions of this id,
        3 fetch as a follower. Raises: ValueError.
        """

    def clear_permissions(self) -> None:
        """Ask anew for everything. QUICK."""

    def forget_principal(self, principal: int) -> None:
        """Drop what was decided of a principal that has no connection any more. QUICK."""

    def set_quotas(self, quotas: Sequence[tuple[int, float]], *, is_on: bool, windows: int, window_ms: int) -> None:
        """Take the quotas that there are, by number, in bytes a second; the means are over so many windows. QUICK.

        With `is_on` it is asked, by the action 4 and the client's id, whose quotas count for a connection; `charge_to`
        is to be called before `permit` then.
        """

    def add_quota(self, quota_id: int, bytes_per_second: float) -> None:
        """Count for one more quota, unless that is done already. QUICK."""

    def count_time(self, quota_id: int, worked_us: int, now_ms: int) -> int:
        """Count Python's work for a quota of request time, in µs a second. Returns the client's wait in ms. QUICK."""

    def charge_to(self, session_id: int, produced: int, fetched: int, time: int) -> None:
        """Count a connection's Produce requests and Fetch responses for these quotas; 0 is none. QUICK."""

    def let_stand(self, session_id: int, request: Request, response: bytes) -> CachedAnswer:
        """Answer all requests of a connection that are the same as this one without asking any more. QUICK.

        Until the answer is withdrawn, another one stands in its place (there is one for each connection), or the
        connection ends. `response` is as in `reply`: each gets its own correlation id.
        Raises: ValueError (no response begins like that).
        """

    def verify_transactions(self, *, verifies: bool) -> None:
        """Whether older clients are verified, too (`transaction.partition.verification.enable`). QUICK."""

    def verified(self, session_id: int, request_id: int, refused: Sequence[tuple[str, int, int, str | None]]) -> None:
        """Go on with a Produce request about which the transaction coordinator has answered. QUICK.

        `refused` are (topic, partition, error code, message) of the partitions that are not part of the transaction.
        """

    def oldest_transactions_ms(self) -> list[int]:
        """When each open transaction that is the oldest of its partition was last written to, in Unix ms.

        Takes a microsecond or so a partition.
        """

    def next_deadline_ms(self) -> int | None:
        """When the next waiting reply is due; None: no deadline. QUICK."""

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
        """Open or create a partition, and serve it to clients. SLOW.

        A new one is made in the directory with the fewest partitions of those that take it.

        Args:
            leader_epoch: Lead alone in this epoch from the start. None: everybody is refused (NOT_LEADER_OR_FOLLOWER)
                until `lead` or `follow` says what this broker is.
            topic_id: 16 bytes (`uuid.UUID.bytes`).
            config: The topic's whole configuration by Kafka's topic-level keys; keys that are missing have Kafka's
                default, unknown ones are ignored.
        Raises: ValueError (it is served already), KafkaError (damaged, another topic's id), OSError.
        """

    def partition(self, topic: str, partition: int) -> Partition | None:
        """A partition that is served. QUICK."""

    def set_partition_count(self, topic: str, topic_id: bytes, count: int) -> None:
        """QUICK. A topic's size in the cluster (0: deleted). Partitions elsewhere answer NOT_LEADER_OR_FOLLOWER."""
    def set_unavailable(self, partitions: Sequence[tuple[str, int, bytes]]) -> None:
        """Name all (topic, partition, topic id) that should be served and could not be opened. QUICK.

        Produce and Fetch answer KAFKA_STORAGE_ERROR for them, instead of not knowing them.
        """

    def partitions(self) -> list[tuple[str, int]]:
        """All partitions that are served, in the order of their creation. QUICK."""

    def delete_partition(self, topic: str, partition: int, now_ms: int, wall_ms: int) -> None:
        """Stop serving a partition, answer whatever waits for it, and remove its files. SLOW.

        Raises: KeyError, OSError.
        """

    def update_config(self, topic: str, partition: int, config: Mapping[str, str]) -> None:
        """Take a topic's changed configuration (whole, as in `create_partition`). QUICK.

        Raises: KeyError, KafkaError.
        """

    def tick(self, now_ms: int, wall_ms: int) -> None:
        """Let partitions do what time makes due (flush.ms, expiry of producers). QUICK; call about once a second."""

    def write_checkpoints(self, log_dir: int) -> None:
        """Write the checkpoints of a log directory. SLOW; call every few seconds. Raises: IndexError, OSError."""

    def log_dirs(self) -> list[LogDirInfo]:
        """The log directories that could be opened, in the order of the constructor. QUICK."""

    def full_log_dirs(self) -> list[Path]:
        """The log directories that refuse appends for want of space. QUICK."""

    def offline_log_dirs(self) -> list[tuple[str, str]]:
        """(path as it was given, reason) of those that their disks do not give. QUICK."""

    def take_offline(self) -> list[tuple[str, int, str]]:
        """(topic, partition, reason) of logs that failed since the last call; see `Partition.reopen`. QUICK."""

    def warnings(self) -> list[str]:
        """Failures since the last call that changed nothing for clients (such as a checkpoint not written). QUICK."""

    def recovering(self) -> list[tuple[str, int, int, int]]:
        """(topic, partition, bytes looked at, bytes to look at) of logs that are being recovered. QUICK."""

    def discard_partition(self, log_dir: int, topic: str, partition: int) -> None:
        """Remove a partition that a log directory holds and nobody wants any more; it must not be served. SLOW.

        Raises: IndexError, OSError.
        """

    def set_partition_aside(self, log_dir: int, topic: str, partition: int) -> Path | None:
        """Keep a partition that a log directory holds and the metadata does not know, under a name of its own. SLOW.

        It must not be served. Returns the new path. Raises: IndexError, OSError.
        """

    def close(self, now_ms: int, wall_ms: int, log_dir: int | None = None) -> None:
        """Close a log directory and its partitions (None: all) cleanly; nothing there is served afterwards. SLOW.

        Raises: the first error that there was; everything that can be closed is closed nevertheless.
        """

    def metrics(self) -> DataPlaneMetrics:
        """What was counted since the start. QUICK."""

@final
class CachedAnswer:
    """An answer that the data plane gives again without asking. Safe to use from any thread."""

    def take_given(self) -> int | None:
        """When it was last given (monotonic ms) since the last call; None: not at all. QUICK."""

    def withdraw(self) -> int | None:
        """Have it given no more, from this moment on. Returns as `take_given`. QUICK."""

@final
class PartitionOffsets:
    """A partition's offsets at one moment."""

    @property
    def log_start_offset(self) -> int:
        """First offset held."""
    @property
    def high_watermark(self) -> int:
        """Consumers see below it."""
    @property
    def last_stable_offset(self) -> int:
        """read_committed consumers see below it."""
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
    """Regular expressions of clients, in the language of Kafka's RE2/J, which are looked for together."""

    def __new__(cls, expressions: Sequence[str]) -> Expressions:
        """Raises: ValueError (one cannot be read, or they are too large)."""

    def matching(self, text: str) -> list[int]:
        """QUICK. Which of the expressions match the text from end to end, by their places, in order."""

@final
class LogMaintenance:
    """Retention and compaction of one log directory. Every call is SLOW and for one worker thread at a time."""

    def __new__(cls, plane: DataPlane, log_dir: int, *, dedupe_buffer_bytes: int = 134217728) -> LogMaintenance:
        """`dedupe_buffer_bytes`: log.cleaner.dedupe.buffer.size; memory is taken as keys come. Raises: IndexError."""

    def delete_old_segments(self, wall_ms: int) -> tuple[list[tuple[str, int, int]], list[tuple[str, int, str]]]:
        """Delete what retention.ms, retention.bytes and the log start offsets let go.

        Returns (topic, partition, number of segments) of each log that lost some, and (topic, partition, reason) of
        each that failed. Logs that are offline are passed over.
        """

    def pick(self, wall_ms: int) -> tuple[str, int] | None:
        """Choose the log that needs compaction most; None: none is due, or a round is under way. Raises: OSError."""

    def clean(self, budget_bytes: int) -> tuple[int, CleanStats | None]:
        """Go on with the round under way: about `budget_bytes` of reading and writing.

        Returns the bytes moved, for pacing, and what the round did once it is over (None: there is more to do).
        Raises: OSError (the round is given up; pick again later), KafkaError (the log is damaged, see `uncleanable`).
        """

    def abandon(self) -> None:
        """Give up the round under way and remove what it wrote. Raises: OSError."""

    def uncleanable(self) -> list[tuple[str, int, str]]:
        """(topic, partition, reason) of logs that are not compacted until the next start, because they are damaged."""

@final
class PendingAppend:
    """An append of which somebody wants to know what becomes."""

    @property
    def offset(self) -> int:
        """Of its last record."""

    def is_committed(self) -> bool:
        """Whether the high watermark is above it. QUICK. Raises: KafkaError (KAFKA_STORAGE_ERROR: it was lost)."""

@final
class Partition:
    """One partition, for coordinators and admin handlers. Safe to use from any thread."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def topic_id(self) -> bytes: ...
    @property
    def log_dir(self) -> int:
        """Index into `DataPlane.log_dirs`."""

    def append_batch(
        self, batch: bytes, *, wall_ms: int, expected: tuple[int, int] | None = None, guard: int | None = None
    ) -> tuple[int, int]:
        """Append one whole record batch as a coordinator; returns (base offset, last offset). QUICK, no disk.

        The bytes are in the log's tail when it returns, and in the file when the high watermark is above the last
        offset (`DataPlane.take` tells when it moved, if the partition is watched).

        Args:
            expected: Given by the partition's only appender: the leader epoch, and the offset at which the log ends.
                The append is refused unless both are so, and nothing is lost that `take_lost_tail` has not told of.
            guard: Of a transactional batch, what `begin_verification` returned; None: the transaction is not verified.
        Raises: KafkaError (the batch, the epoch, OFFSET_OUT_OF_RANGE for a log that ends elsewhere, INVALID_TXN_STATE
        for a guard that counts no more, no space, offline log).
        """

    def append_records(self, batch: bytes, wall_ms: int) -> PendingAppend:
        """Append one whole record batch of this broker's own to a topic of users, by its rules. QUICK, no disk.

        Raises: KafkaError, as `append_batch`.
        """

    def read_records(self, offset: int, *, max_bytes: int, latest_only: bool = False) -> bytes:
        """Record batches below the high watermark from the one that holds `offset` on; b"" at the end. SLOW.

        `latest_only`: for a compacted topic, without batches that later ones stand for; the last one that was looked at
        is always there. `max_bytes` is soft: the first batch comes whole, the last may be cut. Raises: KafkaError
        (OFFSET_OUT_OF_RANGE, KAFKA_STORAGE_ERROR), OSError.
        """

    def read_replica(self, offset: int) -> bytes:
        """As `read_records`, on a follower too, up to the end of a segment: for a simulation's checks."""

    def read_batches(
        self, offset: int, *, max_bytes: int, committed_only: bool = False
    ) -> tuple[bytes, list[BatchTuple]]:
        """Whole batches from the one that holds `offset` on, and what is where in them. SLOW.

        The first comes whatever its size, the others while `max_bytes` allow. `committed_only`: below the last stable
        offset, and it is said which batches were aborted. Raises: KafkaError (OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE,
        KAFKA_STORAGE_ERROR), OSError.
        """

    def bytes_available(self, offset: int, *, committed_only: bool = False) -> int:
        """About how many bytes a read from `offset` could return. QUICK."""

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
        """Append the marker that ends a producer's transaction here. QUICK, no disk.

        Args:
            producer_epoch: Under transaction version 2 already the one that follows the transaction's.
            coordinator_epoch: Leader epoch of the partition of `__transaction_state`; lower ones than seen are fenced.
            expected: As for `append_batch`.
        Raises: KafkaError (INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED, and those of `append_batch`).
        """

    def begin_verification(
        self, producer_id: int, producer_epoch: int, *, supports_epoch_bump: bool, now_ms: int
    ) -> int:
        """Find out whether the transaction coordinator must be asked before the producer may write here. QUICK.

        Returns 0 if its transaction is open, so that nobody need be asked; else the guard under which `append_batch`
        takes the batch once the coordinator has agreed, unless the transaction began or ended meanwhile.

        Raises: KafkaError (INVALID_PRODUCER_EPOCH, NOT_LEADER_OR_FOLLOWER, KAFKA_STORAGE_ERROR).
        """

    def producers(self) -> list[ProducerTuple]:
        """The producers that are known, by id. QUICK. Raises: KafkaError."""

    def take_lost_tail(self) -> tuple[int, bool] | None:
        """What was lost to failed writes since the last call: (offset, is_reloaded). QUICK.

        Nothing that was appended from the offset on is in the log; if it is reloaded, only the log says what is. Until
        this is called, the partition's only appender is refused: what it appends would rest on what is lost.
        """

    def offsets(self) -> PartitionOffsets:
        """The offsets now. QUICK."""

    def watch(self, is_watched: bool = True) -> None:
        """Have `DataPlane.take` name the partition whenever its high watermark moves, or appends failed. QUICK.

        Calls are counted: it stays watched until every one was taken back with False.
        """

    def list_offset(
        self, timestamp: int, *, isolation_level: int | None = None, current_leader_epoch: int = -1
    ) -> tuple[int, int, int]:
        """Look an offset up by Unix ms or special value; returns (timestamp, offset, leader epoch), -1 for none.

        -1 latest (under the isolation level: 0 high watermark, 1 last stable offset; None: log end), -2 earliest, -3
        greatest timestamp, -4 earliest local, -5 last tiered, -6 earliest pending upload. QUICK for -1, -2, -4, -5 and
        -6, else SLOW. Raises: KafkaError (OFFSET_NOT_AVAILABLE, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, ...).
        """

    def end_offset_for_epoch(self, leader_epoch: int, *, current_leader_epoch: int = -1) -> tuple[int, int]:
        """Where an epoch ended (KIP-320): (leader epoch, end offset), -1 for unknown. QUICK. Raises: KafkaError."""

    def delete_records(self, offset: int) -> int:
        """Move the log start offset up to `offset` (-1: the high watermark); returns the new one. QUICK.

        Raises: KafkaError (OFFSET_OUT_OF_RANGE, POLICY_VIOLATION).
        """

    def low_watermark(self) -> int:
        """The least offset at which a replica's log starts, as far as the leader knows. QUICK.

        -1: some replica has not fetched yet.
        """

    def size_bytes(self) -> int:
        """Bytes of all segments, the unwritten tail included. QUICK."""

    def flush(self) -> int:
        """Sync everything appended so far; returns the offset below which all survives a power failure. SLOW."""

    def reopen(self, wall_ms: int, *, must_be_whole: bool) -> None:
        """Recover an offline log. SLOW. Raises: KafkaError (damaged, or shorter than it must be), OSError."""
