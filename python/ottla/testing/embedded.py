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
"""The defaults of `embedded`: groups rebalance immediately, and advancing the clock closes no idle connection."""


@overload
def embedded(  # type: ignore[overload-overlap]
    data_dir: Path | str | None = None,
    *,
    brokers: Literal[1] = 1,
    port: int = 0,
    settings: Mapping[str, str] | None = None,
    faults: bool = False,
    registry: bool = False,
) -> EmbeddedBroker: ...
@overload
def embedded(
    data_dir: Path | str | None = None,
    *,
    brokers: int,
    port: int = 0,
    settings: Mapping[str, str] | None = None,
    faults: bool = False,
    registry: bool = False,
) -> EmbeddedCluster: ...
def embedded(
    data_dir: Path | str | None = None,
    *,
    brokers: int = 1,
    port: int = 0,
    settings: Mapping[str, str] | None = None,
    faults: bool = False,
    registry: bool = False,
) -> EmbeddedBroker | EmbeddedCluster:
    """Create a broker or a cluster that runs in this process.

    It is the same broker as in `ottla serve`, with defaults for tests (`SETTINGS`): groups have no initial rebalance
    delay, and internal topics have one partition. Start it with `with` or `async with`:

    ```
    with ottla.embedded() as broker:
        Producer(broker.bootstrap_servers)
    ```

    `broker.client_config` is its connection file, and inside `with broker.as_default():` a plain `Producer()` uses it.

    Args:
        data_dir: A data directory, which is kept on exit. If None, a temporary directory is used, in memory where
            possible, and deleted on exit.
        brokers: The number of brokers.
        port: The client port of the first broker; further brokers use the following ports. 0 picks free ports.
        settings: Broker settings, with the keys of `server.properties`. They override `SETTINGS`. No topic is synced to
            disk, unless they set `ottla.sync.enable`.
        faults: Enables `broker.faults`, which fails, delays or drops selected requests.
        registry: Also runs a schema registry, at `broker.registry_url`. Extra `registry`.

    Returns:
        An `EmbeddedBroker`, or an `EmbeddedCluster` if `brokers` is greater than 1. It is not started yet.

    Raises:
        InvalidConfig: A setting is invalid.
        ValueError: `brokers` is less than 1.
        ModuleNotFoundError: The registry's dependencies are not installed.
    """
    settings = {**SETTINGS, **(settings or {})}
    if brokers < 1:
        raise ValueError(f"brokers={brokers}: must be 1 or more")
    if brokers == 1:
        return EmbeddedBroker(data_dir, port=port, settings=settings, faults=faults, registry=registry)
    from ottla.testing.embedded_cluster import EmbeddedCluster

    return EmbeddedCluster(data_dir, brokers=brokers, port=port, settings=settings, faults=faults, registry=registry)
