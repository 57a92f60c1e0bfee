"""The part of `ottla._native` that implements the metadata quorum. This module does not exist at run time."""

from collections.abc import Sequence
from typing import final

from ottla._native._simulation import SimulatedDisk
from ottla._native._types import QuorumEvent

class QuorumNotLeaderError(Exception):
    """A proposal was made on a node that is not the quorum's active leader."""

class QuorumCorruptError(Exception):
    """Synced data in the quorum's log is missing or corrupt, at the reported file and byte. The node must not start."""

class QuorumNoSpaceError(Exception):
    """The disk is full. Run the same job again later."""

class QuorumFailedError(Exception):
    """The quorum failed earlier and is unusable until it is reopened."""

@final
class QuorumJob:
    """Writes that `QuorumLog.run` must make durable."""

@final
class QuorumJobDone:
    """The result of a job. Pass it to `Quorum.on_persisted` exactly once."""

@final
class QuorumLog:
    """The writer of one quorum's log directory."""

    def run(self, job: QuorumJob) -> QuorumJobDone:
        """Run one job and return once it is durable. Run jobs one at a time, in order. Blocking.

        Raises:
            QuorumNoSpaceError: Run the same job again.
            OSError: Reopen the quorum.
            QuorumFailedError: Reopen the quorum.
        """

    def close(self) -> None:
        """Sync the log for a clean shutdown. May raise `OSError` or `QuorumFailedError`. Blocking."""

@final
class Quorum:
    """One voter of the metadata quorum: Raft over a log in Kafka's format, without a clock, tasks or disk writes.

    Use it only from the event loop's thread. After any call, call `take_work` until it returns nothing. After a
    failure, the methods that drive the quorum raise `QuorumFailedError`.
    """

    @staticmethod
    def open(
        directory: str,
        *,
        node_id: int,
        directory_id: bytes,
        voters: Sequence[int],
        seed: int,
        election_ticks: int,
        heartbeat_ticks: int,
        segment_bytes: int,
        snapshots_kept: int,
        wall_ms: int,
        disk: SimulatedDisk | None = None,
    ) -> tuple[Quorum, QuorumLog, tuple[int, list[str], int]]:
        """Open or create a log directory (`__cluster_metadata-0`), recover it and start the voter. Blocking.

        `voters` apply until the log contains a voter set. With an all-zero `directory_id`, they are static. A sole
        voter starts an election at once.

        Returns:
            The voter, its log writer, and a recovery report: (bytes truncated from a torn tail, corrupt snapshots that
            were not needed, batches read).

        Raises:
            QuorumCorruptError: Synced data is missing or corrupt.
            QuorumNoSpaceError: The disk is full.
            ValueError: The configuration is invalid.
            OSError: The disk failed.
        """

    @staticmethod
    def read(
        directory: str,
    ) -> tuple[int, list[bytes], list[tuple[int, bytes, list[tuple[str, str, int]]]], str | None]:
        """Read a log directory without changing it. May raise `OSError`. Blocking.

        Returns:
            The end offset; the records of the newest snapshot and of the log after it, committed or not; the recorded
            voters, as in `voters`; and why reading stopped before the end of the files, if it did.
        """

    @staticmethod
    def take_over(directory: str, voters: Sequence[int], records: Sequence[bytes]) -> None:
        """Replace a log of Apache Kafka by a snapshot of `records`, the state at its end. Blocking. Raises as `open`.

        The first election on such logs waits for all voters.
        """

    def tick(self, wall_ms: int) -> None:
        """Advance the logical clock by one tick. Non-blocking."""

    def step(self, message: bytes, wall_ms: int) -> None:
        """Process a message from another voter. Non-blocking, except for a snapshot.

        Raises:
            ValueError: The message is malformed. Close the connection.
        """

    def propose(self, records: Sequence[bytes], wall_ms: int) -> tuple[int, int, int]:
        """Propose one atomic batch, and return (base_offset, last_offset, epoch). Non-blocking.

        Raises:
            QuorumNotLeaderError: This node is not the active leader.
            ValueError: There are no records, or they exceed the batch limit of 8 MiB.
        """

    def voters(self) -> list[tuple[int, bytes, list[tuple[str, str, int]]]]:
        """Return the latest voters as (node id, directory id or zeros, [(listener, host, port)]). Non-blocking."""

    def set_peer(self, node_id: int, directory_id: bytes | None) -> None:
        """Record that another controller connected with this directory id, or disconnected (None). Non-blocking."""

    def propose_voters(
        self, voters: Sequence[tuple[int, bytes, list[tuple[str, str, int]]]], wall_ms: int
    ) -> tuple[int, int]:
        """Propose a VotersRecord, and return (offset, epoch). Non-blocking.

        Raises:
            QuorumNotLeaderError: This node is not the active leader.
            ValueError: More than one voter changes, or the previous change is not committed.
        """

    def force_sole_voter(self) -> None:
        """For disaster recovery: start an election as the only voter, ignoring the log's voter set. Non-blocking."""

    def create_snapshot(self, end_offset: int, last_contained_log_timestamp_ms: int, records: Sequence[bytes]) -> bool:
        """Request a snapshot of all records below `end_offset`; False if one is still being written. Non-blocking.

        Raises:
            ValueError: No delivered batch ends there, or an equally recent snapshot exists.
        """

    def take_work(self) -> tuple[list[tuple[int, bytes]], list[QuorumEvent], QuorumJob | None]:
        """Return (messages as (voter, bytes), events in order, the next job unless one is running). Non-blocking."""

    def on_persisted(self, done: QuorumJobDone) -> None:
        """Report that the last job is durable. Reporting it twice raises `RuntimeError`. Non-blocking."""

    def on_unreachable(self, voter: int, was_snapshot: bool) -> None:
        """Report that a message could not be delivered. Non-blocking."""

    def invalidate_leader(self, voter: int) -> bool:
        """Report a lost connection to a voter, and return whether it was the leader. Non-blocking.

        If it was, this node stops rejecting candidates on its behalf, until the leader's next message arrives.
        """

    def campaign(self) -> None:
        """Request votes now, unless a leader is known. Voters that still hear from a leader reject it. Non-blocking."""

    def status(self) -> tuple[int, int, bool, int, int, int, list[tuple[int, int]]]:
        """Return (leader_id, epoch, is_active, high_watermark, log_end_offset, snapshot_end_offset, voters).

        `leader_id` is -1 if unknown. `voters` has (node_id, acknowledged log_end_offset or -1 if unknown) for each
        voter, followed by the connected observers. Non-blocking.
        """
