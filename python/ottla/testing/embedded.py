"""`ottla.embedded()`: a broker or a cluster in this process."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, overload

from ottla.testing.embedded_broker import BrokerFailed, EmbeddedBroker

if TYPE_CHECKING:
    from ottla.testing.embedded_cluster import EmbeddedCluster

__all__ = ["SETTINGS", "BrokerFailed", "EmbeddedBroker", "embedded"]

SETTINGS: Final[Mapping[str, str]] = {
    "connections.max.idle.ms": "-1",
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.heartbeat.interval.ms": "100",
    "group.consumer.min.heartbeat.interval.ms": "100",
    "group.initial.rebalance.delay.ms": "0",
    "group.share.assignment.interval.ms": "0",
    "group.share.heartbeat.interval.ms": "100",
    "group.share.min.heartbeat.interval.ms": "100",
    "log.cleaner.dedupe.buffer.size": str(2 * 1024 * 1024),
    "offsets.topic.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
"""What `embedded` sets unless told otherwise: members hear of each other at once, and time may pass without traffic."""


@overload
def embedded(  # type: ignore[overload-overlap]
    data_dir: Path | str | None = None,
    *,
    brokers: Literal[1] = 1,
    port: int = 0,
    settings: Mapping[str, str] | None = None,
    faults: bool = False,
) -> EmbeddedBroker: ...
@overload
def embedded(
    data_dir: Path | str | None = None,
    *,
    brokers: int,
    port: int = 0,
    settings: Mapping[str, str] | None = None,
    faults: bool = False,
) -> EmbeddedCluster: ...
def embedded(
    data_dir: Path | str | None = None,
    *,
    brokers: int = 1,
    port: int = 0,
    settings: Mapping[str, str] | None = None,
    faults: bool = False,
) -> EmbeddedBroker | EmbeddedCluster:
    """A broker in this process: `with ottla.embedded() as broker: Producer(broker.bootstrap_servers)`.

    It is the one of `ottla serve`, on a free port, set for tests: groups do not wait for more members, internal topics
    have one partition.

    Args:
        data_dir: Kept after the end. None: in memory, and gone after it.
        brokers: More than one make an `EmbeddedCluster`.
        port: Of the first broker; 0 picks free ones.
        settings: By Kafka's keys.
        faults: Have `broker.faults` fail, delay or lose requests by script.
    Raises: InvalidConfig, ValueError.
    """
    settings = {**SETTINGS, **(settings or {})}
    if brokers < 1:
        raise ValueError(f"brokers={brokers}: it is 1 or more")
    if brokers == 1:
        return EmbeddedBroker(data_dir, port=port, settings=settings, faults=faults)
    from ottla.testing.embedded_cluster import EmbeddedCluster

    return EmbeddedCluster(data_dir, brokers=brokers, port=port, settings=settings, faults=faults)
