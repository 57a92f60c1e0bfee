"""Broker registration, heartbeats, fencing and controlled shutdown.

A broker registers with a new incarnation id at every startup. It stays fenced until its heartbeats show that it has
replayed the metadata up to its own registration, and is fenced again if its heartbeats stop. In a controlled shutdown,
its leaderships move first, and it may stop once all other brokers have seen that. See KIP-631, KIP-841, and Kafka's
BrokerHeartbeatManager for the order of states.
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from typing import Final

from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from ottla._protocol.messages.broker_registration import BrokerRegistrationRequest
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.controller.core.placement import UsableBroker
from ottla.broker.controller.core.result import Rejected
from ottla.broker.controller.core.sessions import BrokerSessions
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import BrokerRegistration
from ottla.broker.metadata.core.records import (
    DIRECTORIES_UNWRITABLE,
    DIRECTORY_MIGRATING,
    DIRECTORY_UNASSIGNED,
    Endpoint,
    FeatureRange,
    RegisterBrokerRecord,
)
from ottla.errors import ErrorCode

RESERVED_DIRECTORIES: Final = frozenset({None, DIRECTORY_MIGRATING, DIRECTORY_UNASSIGNED, *DIRECTORIES_UNWRITABLE})
"""Ids that no log directory may use. The all-zero id is decoded as None."""
CORDON: Final = "cordoned.log.dirs"


class BrokerState(Enum):
    """The state of a registered broker."""

    FENCED = 0
    UNFENCED = 1
    CONTROLLED_SHUTDOWN = 2
    """The broker still serves requests, but its leaderships move away and it gets no new replicas."""
    SHUTDOWN_NOW = 3
    """The broker is fenced and instructed to shut down."""


def state_of(broker: BrokerRegistration) -> BrokerState:
    if broker.fenced:
        return BrokerState.FENCED
    return BrokerState.CONTROLLED_SHUTDOWN if broker.in_controlled_shutdown else BrokerState.UNFENCED


class ClusterControl:
    """Tracker of broker liveness. The caller writes the records and updates the affected partitions."""

    def __init__(self, metadata: MetadataDelta, config: BrokerConfig, *, cluster_id: str, now_ms: int) -> None:
        self._metadata = metadata
        self._cluster_id = cluster_id
        timeout_ms = config.integer("broker.session.timeout.ms")
        self.sessions: Final = BrokerSessions(metadata.brokers.values(), timeout_ms=timeout_ms, now_ms=now_ms)

    @property
    def brokers(self) -> Mapping[int, BrokerRegistration]:
        return self._metadata.brokers

    def is_live(self, broker_id: int) -> bool:
        """Return whether the broker is registered, unfenced and not in controlled shutdown."""
        broker = self._metadata.brokers.get(broker_id)
        return broker is not None and broker.is_live

    def usable_brokers(self) -> Iterator[UsableBroker]:
        """Yield the brokers that may get new replicas."""
        for broker in self._metadata.brokers.values():
            cordoned = broker.cordoned_log_dirs or ()
            if self._metadata.config(ResourceType.BROKER, str(broker.broker_id)).get(CORDON) == "*":
                continue
            if not broker.in_controlled_shutdown and not (broker.log_dirs and set(broker.log_dirs) <= set(cordoned)):
                yield UsableBroker(broker_id=broker.broker_id, rack=broker.rack, fenced=broker.fenced)

    def directory_for_new_replica(self, broker_id: int) -> uuid.UUID:
        """Return the broker's only log directory, or DIRECTORY_UNASSIGNED to let the broker choose."""
        directories = self._metadata.brokers[broker_id].log_dirs
        if len(directories) == 1 and directories[0] is not None:
            return directories[0]
        return DIRECTORY_UNASSIGNED

    def check_broker_epoch(self, broker_id: int, broker_epoch: int) -> BrokerRegistration:
        """Return the broker's registration if the epoch is current.

        Raises:
            Rejected: BROKER_ID_NOT_REGISTERED or STALE_BROKER_EPOCH.
        """
        broker = self._metadata.brokers.get(broker_id)
        if broker is None:
            raise Rejected(ErrorCode.BROKER_ID_NOT_REGISTERED, f"Broker {broker_id} is not registered.")
        if broker.broker_epoch != broker_epoch:
            raise Rejected(
                ErrorCode.STALE_BROKER_EPOCH,
                f"Broker {broker_id} has epoch {broker.broker_epoch}, not {broker_epoch}: it has registered again.",
            )
        return broker

    def register(self, request: BrokerRegistrationRequest, *, next_offset: int, now_ms: int) -> RegisterBrokerRecord:
        """Return the registration record, which must be written at `next_offset`.

        Raises:
            Rejected: The registration is invalid or conflicts with the cluster.
        """
        broker_id, incarnation_id = request.broker_id, request.incarnation_id
        if request.cluster_id != self._cluster_id:
            raise Rejected(
                ErrorCode.INCONSISTENT_CLUSTER_ID,
                f"This is cluster {self._cluster_id}, broker {broker_id} belongs to {request.cluster_id}: it has the "
                "log directories or the controller addresses of another cluster.",
            )
        if incarnation_id is None:
            raise Rejected(ErrorCode.INVALID_REGISTRATION, "A broker must have an incarnation id.")
        if not request.listeners:
            raise Rejected(ErrorCode.INVALID_REGISTRATION, "A broker must have a listener.")
        self._check_directories(broker_id, request.log_dirs)
        features = tuple(
            FeatureRange(
                name=feature.name,
                min_supported_version=feature.min_supported_version,
                max_supported_version=feature.max_supported_version,
            )
            for feature in request.features
        )
        self._check_features(broker_id, features)
        known = self._metadata.brokers.get(broker_id)
        if (
            known is not None
            and known.incarnation_id != incarnation_id
            and self.sessions.holds_id(known, now_ms=now_ms)
        ):
            raise Rejected(
                ErrorCode.DUPLICATE_BROKER_REGISTRATION,
                f"Another broker with id {broker_id} is running. If it has just stopped, its session expires soon.",
            )
        again = known if known is not None and known.incarnation_id == incarnation_id else None
        self.sessions.touch(broker_id, incarnation_id, metadata_offset=-1, now_ms=now_ms)
        return RegisterBrokerRecord(
            broker_id=broker_id,
            incarnation_id=incarnation_id,
            broker_epoch=next_offset if again is None else again.broker_epoch,
            end_points=tuple(
                Endpoint(name=at.name, host=at.host, port=at.port, security_protocol=at.security_protocol)
                for at in request.listeners
            ),
            features=features,
            rack=request.rack,
            fenced=True if again is None else again.fenced,
            in_controlled_shutdown=False if again is None else again.in_controlled_shutdown,
            log_dirs=tuple(sorted(directory for directory in request.log_dirs if directory is not None)),
        )

    def _check_directories(self, broker_id: int, directories: tuple[uuid.UUID | None, ...]) -> None:
        wrong = None
        if not directories:
            wrong = "has no log directory"
        elif not RESERVED_DIRECTORIES.isdisjoint(directories):
            wrong = "has a log directory with a reserved id"
        elif doubled := [directory for directory, count in Counter(directories).items() if count > 1]:
            wrong = f"lists the log directory {doubled[0]} twice"
        else:
            for other in self._metadata.brokers.values():
                if other.broker_id != broker_id and (shared := set(directories).intersection(other.log_dirs)):
                    wrong = f"has the log directory {shared.pop()}, which belongs to broker {other.broker_id}"
        if wrong is not None:
            raise Rejected(ErrorCode.INVALID_REGISTRATION, f"Broker {broker_id} {wrong}.")

    def _check_features(self, broker_id: int, offered: tuple[FeatureRange, ...]) -> None:
        ranges = {feature.name: feature for feature in offered}
        for name, level in self._metadata.features.items():
            feature = ranges.get(name)
            if feature is None or not feature.min_supported_version <= level <= feature.max_supported_version:
                known = "does not support" if feature is None else f"supports up to {feature.max_supported_version}"
                raise Rejected(
                    ErrorCode.UNSUPPORTED_VERSION,
                    f"The cluster runs at level {level} of {name}, which broker {broker_id} {known}: "
                    "run a release that supports this level.",
                )

    def next_state(
        self, broker: BrokerRegistration, request: BrokerHeartbeatRequest, *, leads_any: Callable[[], bool]
    ) -> BrokerState:
        """Return the broker's state after this heartbeat."""
        match state_of(broker):
            case BrokerState.FENCED:
                if request.want_shut_down:
                    return BrokerState.SHUTDOWN_NOW
                # A broker that was fenced during controlled shutdown must register again to be unfenced.
                is_ready = request.current_metadata_offset >= broker.broker_epoch and not broker.in_controlled_shutdown
                return BrokerState.UNFENCED if is_ready and not request.want_fence else BrokerState.FENCED
            case BrokerState.UNFENCED:
                if request.want_shut_down:
                    is_free = request.want_fence or not leads_any()
                    return BrokerState.SHUTDOWN_NOW if is_free else BrokerState.CONTROLLED_SHUTDOWN
                return BrokerState.FENCED if request.want_fence else BrokerState.UNFENCED
            case _:
                others = (other for other in self._metadata.brokers.values() if other.is_live)
                may_shut_down = not leads_any() and self.sessions.may_shut_down(broker.broker_id, others)
                return BrokerState.SHUTDOWN_NOW if may_shut_down else BrokerState.CONTROLLED_SHUTDOWN
