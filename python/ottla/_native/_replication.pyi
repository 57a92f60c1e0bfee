"""The part of `ottla._native.DataPlane` that knows of other brokers."""

from collections.abc import Mapping, Sequence
from typing import final

from ottla._native._tls import TlsSession

class ReplicatedPlane:
    """Which partitions this broker leads, whom it follows for the others, and who is in sync. Made as `DataPlane`."""

    def set_leadership(self, topic: str, partition: int, leader_epoch: int, now_ms: int, wall_ms: int) -> None:
        """Lead a partition in a new epoch; fetches that wait are answered. QUICK. Raises: KeyError, KafkaError."""

    def lead(
        self,
        topic: str,
        partition: int,
        *,
        leader_epoch: int,
        partition_epoch: int,
        replicas: Sequence[int],
        isr: Sequence[int],
        now_ms: int,
        wall_ms: int,
    ) -> None:
        """Lead a partition, by the controller's word. QUICK.

        With the same leader epoch and a higher partition epoch it only says who is a replica and who is in sync. What
        is older than what the partition knows, or the same, changes nothing.

        Until all in sync have shown what they have, the high watermark stays where this broker knew it as a follower:
        whoever builds state from the partition reads on as it rises.

        Args:
            replicas, isr: Broker ids, this one included.
        Raises: KeyError, KafkaError (closed).
        """

    def follow(
        self,
        topic: str,
        partition: int,
        *,
        leader_id: int,
        leader_epoch: int,
        partition_epoch: int,
        now_ms: int,
        wall_ms: int,
    ) -> None:
        """Follow another broker, by the controller's word. QUICK.

        When it returns, no write gets in any more, and whoever waited for one is answered NOT_LEADER_OR_FOLLOWER. A
        thread of its own fetches from the leader, and first cuts what that does not have. What is older than what the
        partition knows changes nothing.

        Args:
            leader_id: -1: nobody leads.
        Raises: KeyError, KafkaError (closed), OSError (no thread can be started).
        """

    def set_peers(self, peers: Mapping[int, tuple[str, int, int]]) -> None:
        """Name all brokers, this one included, as node id: (host, port, broker epoch). QUICK.

        Host and port are those of the inter-broker listener. The broker epoch is -1 for one that may not join an ISR
        now: it is fenced, or shuts down.
        """

    def delegate_links(self) -> int:
        """Leave connecting to leaders to Python, for TLS or SASL; call this before `follow`. QUICK.

        Returns a descriptor that is readable when `take_link_requests` has something. Raises: OSError.
        """

    def take_link_requests(self) -> list[tuple[int, str, int]]:
        """The leaders to connect to, as (node id, host, port). Each needs one `give_link` or `refuse_link`. QUICK."""

    def give_link(self, leader_id: int, fd: int, tls: TlsSession | None, lifetime_ms: int) -> None:
        """Hand a socket and its TLS session to a leader's fetcher, after the handshake and the login. QUICK.

        The fetcher owns both from now on. It asks for another link after `lifetime_ms`; 0: never. Raises: OSError.
        """

    def refuse_link(self, leader_id: int, reason: str) -> None:
        """Tell a fetcher that connecting failed. It asks again after a pause. QUICK."""

    def set_racks(self, racks: Mapping[int, str]) -> None:
        """Have consumers that name a rack read from a replica in sync there (KIP-392). QUICK.

        `racks` are those of all brokers by node id; empty, as at the start: everybody reads from the leader.
        """

    def set_throttle(self, bytes_per_second: float, replicas: Sequence[tuple[bytes, int]], *, is_leader: bool) -> None:
        """Limit what is sent or fetched for these (topic id, partition) while a replica is out of sync. QUICK."""

    def replication_fileno(self) -> int:
        """A descriptor that is readable when `take_isr_changes` has something; closed with the data plane. QUICK."""

    def take_isr_changes(self) -> list[tuple[str, int, int, int, list[tuple[int, int]]]]:
        """Changes of ISRs that the controller is to be asked for (AlterPartition), each once. QUICK.

        Returns (topic, partition, leader epoch, partition epoch, new ISR as (node id, broker epoch), -1 for unknown). A
        partition has no second one before `lead` brings a higher partition epoch, or `refuse_isr_change` says that
        nothing will come of it.
        """

    def refuse_isr_change(self, topic: str, partition: int, partition_epoch: int) -> None:
        """The controller surely did not apply a change that rests on this partition epoch. QUICK.

        That is what INELIGIBLE_REPLICA and OPERATION_NOT_ATTEMPTED say. After any other error an earlier try may have
        been applied: new metadata will tell, and until then the leader must count on both ISRs.
        """

    def replicas(self, topic: str, partition: int) -> list[tuple[int, int, int, bool]]:
        """The followers of a partition that is led here; elsewhere none. QUICK.

        Returns (node id, log end offset or -1 before its first fetch, when it was last caught up in monotonic ms,
        whether it is in the ISR). Raises: KeyError.
        """

@final
class LogMove:
    """A partition on its way to another log directory. The caller removes the future directory if it gives up."""

    def __new__(cls, plane: ReplicatedPlane, topic: str, partition: int, log_dir: int, future_name: str) -> LogMove:
        """QUICK. Raises: KeyError, IndexError."""

    def copy(self, bytes_max: int) -> tuple[int, int]:
        """Copy more; returns (bytes copied, size of the copy). SLOW. Raises: KafkaError, OSError."""

    def finish(self, now_ms: int, wall_ms: int) -> None:
        """Pause the partition, copy the rest and serve from the copy. SLOW. Raises: KafkaError, OSError."""
