"""The part of `ottla._native` that the metadata quorum is made of. There is no such module at run time."""

from collections.abc import Sequence
from typing import final

from ottla._native._simulation import SimulatedDisk
from ottla._native._types import QuorumEvent

class QuorumNotLeaderError(Exception):
    """Only the active leader of the quorum takes proposals."""

class QuorumDamagedError(Exception):
    """Synced data of the quorum's log is missing or changed; the text names file and byte. The node must not start."""

class QuorumNoSpaceError(Exception):
    """The disk has no room: run the same job again later."""

class QuorumFailedError(Exception):
    """The quorum failed earlier and does nothing until it is opened again."""

@final
class QuorumJob:
    """What `QuorumLog.run` must make durable."""

@final
class QuorumJobDone:
    """What a job brings back, for `Quorum.on_persisted`, once."""

@final
class QuorumLog:
    """The writer of one quorum's log directory."""

    def run(self, job: QuorumJob) -> QuorumJobDone:
        """Carry out one job; when this returns, all of it is durable. SLOW. One at a time, in order.

        Raises: QuorumNoSpaceError (run the same job again); OSError, QuorumFailedError (open the quorum again).
        """

    def close(self) -> None:
        """Sync what a clean stop leaves. SLOW. Raises: OSError, QuorumFailedError."""

@final
class Quorum:
    """One voter of the metadata quorum: raft over a log in Kafka's format, without clock, tasks or writes.

    For one thread, the event loop's. After any call, `take_work` until it brings nothing.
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
        """Open or create a log directory (`__cluster_metadata-0`), recover it and start. SLOW.

        `voters` hold until the log names some. With an all-zero `directory_id` they are fixed.
        A lone voter campaigns at once. The last item reports (bytes of a torn tail cut off, damaged snapshots that were
        not needed, batches read).
        Raises: QuorumDamagedError, ValueError (configuration), OSError, QuorumNoSpaceError.
        """

    def tick(self, wall_ms: int) -> None:
        """One tick of the logical clock. QUICK. Raises: QuorumFailedError."""

    def step(self, message: bytes, wall_ms: int) -> None:
        """Take in a message of another voter. QUICK, but for a snapshot.

        Raises: ValueError (malformed: close the connection), QuorumFailedError.
        """

    def propose(self, records: Sequence[bytes], wall_ms: int) -> tuple[int, int, int]:
        """Propose one batch, committed whole or not at all; returns (base_offset, last_offset, epoch). QUICK.

        Raises: QuorumNotLeaderError; ValueError (no records, or more than a batch of 8 MiB holds); QuorumFailedError.
        """

    def voters(self) -> list[tuple[int, bytes, list[tuple[str, str, int]]]]:
        """The latest voters as (node id, directory id or zeros, [(listener, host, port)]). QUICK."""

    def set_peer(self, node_id: int, directory_id: bytes | None) -> None:
        """Another controller connected with this directory, or (None) disconnected. QUICK."""

    def propose_voters(
        self, voters: Sequence[tuple[int, bytes, list[tuple[str, str, int]]]], wall_ms: int
    ) -> tuple[int, int]:
        """Propose a VotersRecord; returns (offset, epoch). QUICK.

        Raises: QuorumNotLeaderError; ValueError (more than one voter changes, or the last change is not committed).
        """

    def force_sole_voter(self) -> None:
        """Disaster recovery: campaign as the only voter, whatever the log says. QUICK."""

    def create_snapshot(self, end_offset: int, last_contained_log_timestamp_ms: int, records: Sequence[bytes]) -> bool:
        """Ask for a snapshot of everything below `end_offset`; False: one is still being written. QUICK.

        Raises: ValueError (no delivered batch ends there, or a snapshot as new exists), QuorumFailedError.
        """

    def take_work(self) -> tuple[list[tuple[int, bytes]], list[QuorumEvent], QuorumJob | None]:
        """Return (messages as (voter, bytes), events in order, the next job unless one is being run). QUICK.

        Raises: QuorumFailedError.
        """

    def on_persisted(self, done: QuorumJobDone) -> None:
        """The job handed out last is durable. QUICK. Raises: RuntimeError (told twice), QuorumFailedError."""

    def on_unreachable(self, voter: int, was_snapshot: bool) -> None:
        """A message could not be delivered. QUICK. Raises: QuorumFailedError."""

    def forget_leader(self, voter: int) -> bool:
        """The connection to a voter ended: if it led, defend it against candidates no more. Returns whether it did.

        It is believed again with its next message. QUICK. Raises: QuorumFailedError.
        """

    def campaign(self) -> None:
        """Ask for votes now, unless a leader is known: voters that hear one refuse. QUICK.

        Raises: QuorumFailedError.
        """

    def status(self) -> tuple[int, int, bool, int, int, int, list[tuple[int, int]]]:
        """Return (leader_id, epoch, is_active, high_watermark, log_end_offset, snapshot_end_offset, voters). QUICK.

        `leader_id` is -1 if unknown; `voters` are (node_id, log_end_offset as acknowledged, -1 where unknown).
        Connected observers follow the voters in that list.
        """
