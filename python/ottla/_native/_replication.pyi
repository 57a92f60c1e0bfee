"""The replication methods of `ottla._native.DataPlane`."""

from collections.abc import Mapping, Sequence
from typing import final

from ottla._native._tls import TlsSession

class ReplicatedPlane:
    """The base class of `DataPlane` that tracks leaders, followers and in-sync replicas. Not instantiated directly."""

    def set_leadership(self, topic: str, partition: int, leader_epoch: int, now_ms: int, wall_ms: int) -> None:
        """Lead a partition in a new epoch, and complete its waiting fetches. Non-blocking.

        May raise `KeyError` or `KafkaError`.
        """

    def lead(
        self,
        topic: str,
        partitions: Sequence[int],
        *,
        leader_epoch: int,
        partition_epoch: int,
        replicas: Sequence[int],
        isr: Sequence[int],
        now_ms: int,
        wall_ms: int,
    ) -> None:
        """Become the leader of partitions, as decided by the controller. Non-blocking for up to 100 of them.

        With the same leader epoch and a higher partition epoch, this only updates the replicas and the ISR. Epochs that
        are not newer than the partition's change nothing.

        Until all in-sync replicas have reported their offsets, the high watermark stays at the value that this broker
        knew as a follower. Code that builds state from the partition must keep reading as it rises.

        Args:
            replicas: Broker ids, including this broker's.
            isr: Broker ids, including this broker's.

        Raises:
            KeyError: The partition is not served.
            KafkaError: The partition is closed.
        """

    def follow(
        self,
        topic: str,
        partitions: Sequence[int],
        *,
        leader_id: int,
        leader_epoch: int,
        partition_epoch: int,
        now_ms: int,
        wall_ms: int,
    ) -> None:
        """Become a follower of another broker, as decided by the controller. Non-blocking for up to 100 partitions.

        On return, no more writes are accepted, and pending ones fail with NOT_LEADER_OR_FOLLOWER. A fetcher thread
        truncates any records that the leader lacks, then replicates. Epochs older than the partition's change nothing.

        Args:
            leader_id: The leader, or -1 if there is none.

        Raises:
            KeyError: The partition is not served.
            KafkaError: The partition is closed.
            OSError: The fetcher thread cannot be started.
        """

    def set_peers(self, peers: Mapping[int, tuple[str, int, int]]) -> None:
        """Set all brokers, including this one, as node id: (host, port, broker epoch). Non-blocking.

        Host and port are those of the inter-broker listener. The broker epoch is -1 for a broker that may not join an
        ISR now, because it is fenced or shutting down.
        """

    def delegate_links(self) -> int:
        """Delegate connecting to leaders to Python, as every broker does. Call this before `follow`. Non-blocking.

        Returns a descriptor that is readable when `take_link_requests` has requests. May raise `OSError`.
        """

    def take_link_requests(self) -> list[tuple[int, str, int]]:
        """Return the leaders to connect to, as (node id, host, port). Non-blocking.

        Each needs one call of `attach_link` or `reject_link`.
        """

    def attach_link(self, leader_id: int, fd: int, tls: TlsSession | None, lifetime_ms: int) -> None:
        """Pass a socket and its TLS session to a leader's fetcher, after the handshake and login. Non-blocking.

        The fetcher takes ownership of both. It requests a new connection after `lifetime_ms` (0: never). May raise
        `OSError`.
        """

    def reject_link(self, leader_id: int, reason: str) -> None:
        """Report a failed connection attempt to a fetcher, which retries after a backoff. Non-blocking."""

    def set_racks(self, racks: Mapping[int, str]) -> None:
        """Direct consumers that send a rack to an in-sync replica in that rack (KIP-392). Non-blocking.

        `racks` has the rack of every broker, by node id. If it is empty (the default), consumers read from the leader.
        """

    def set_throttle(self, bytes_per_second: float, replicas: Sequence[tuple[bytes, int]], *, is_leader: bool) -> None:
        """Throttle replication of these (topic id, partition) pairs while a replica is out of sync. Non-blocking."""

    def audit(self) -> str | None:
        """Compare the sets of changed partitions with a scan of all partitions, and describe the first missed wake-up.

        Only for a data plane on a simulated disk, where no other thread changes a partition meanwhile.
        """

    def lose_changes(self) -> None:
        """Drop the pending notifications of changed partitions. A simulation plants a missed wake-up with it."""

    def replication_fileno(self) -> int:
        """Return a descriptor that is readable when `take_isr_changes` has changes. Non-blocking.

        It is closed with the data plane.
        """

    def take_isr_changes(self) -> list[tuple[str, int, int, int, list[tuple[int, int]]]]:
        """Return the new ISR changes to propose to the controller with AlterPartition. Non-blocking.

        Each is (topic, partition, leader epoch, partition epoch, new ISR as (node id, broker epoch or -1 if unknown)).
        A partition proposes no further change until `lead` sets a higher partition epoch or `reject_isr_change` is
        called.
        """

    def reject_isr_change(self, topic: str, partition: int, partition_epoch: int) -> None:
        """Report that the controller definitely did not apply the change based on this partition epoch. Non-blocking.

        INELIGIBLE_REPLICA and OPERATION_NOT_ATTEMPTED guarantee this. After any other error, an earlier attempt may
        have been applied, so the leader must account for both ISRs until new metadata arrives.
        """

    def replicas(self, topic: str, partition: int) -> list[tuple[int, int, int, bool]]:
        """Return the followers of a partition, or an empty list if this broker is not its leader. Non-blocking.

        Each is (node id, log end offset or -1 before its first fetch, last caught-up time in monotonic ms, whether it
        is in the ISR). Raises `KeyError` if the partition is not served.
        """

@final
class LogMove:
    """A partition's move to another log directory. To abandon it, the caller removes the future directory."""

    def __new__(cls, plane: ReplicatedPlane, topic: str, partition: int, log_dir: int, future_name: str) -> LogMove:
        """Start a move. Raise `KeyError` or `IndexError` for an unknown partition or directory. Non-blocking."""

    def copy(self, bytes_max: int) -> tuple[int, int]:
        """Copy more, and return (bytes copied, size of the copy). May raise `KafkaError` or `OSError`. Blocking."""

    def finish(self, now_ms: int, wall_ms: int) -> None:
        """Pause the partition, copy the rest and switch to the copy. May raise `KafkaError` or `OSError`. Blocking."""
