"""Administration of features, the metadata quorum and broker registrations."""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Literal

from ottla._protocol.messages import describe_quorum as describing
from ottla._protocol.messages.add_raft_voter import AddRaftVoterRequest, Listener
from ottla._protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla._protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla._protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse
from ottla._protocol.versions import ApiKey
from ottla.client._network.connection import SOFTWARE_NAME, SOFTWARE_VERSION
from ottla.client._network.network import Network
from ottla.client._results import check, check_each

_UPGRADE_TYPES = {None: 1, "safe": 2, "unsafe": 3}


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """A feature's finalized `level` (0: disabled), and the range that the responding broker supports (KIP-584)."""

    level: int
    min_level: int
    max_level: int


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumReplica:
    """Replication progress of a metadata voter or observer. Times are Unix milliseconds, or -1 if unknown."""

    node_id: int
    directory_id: uuid.UUID | None
    log_end_offset: int
    last_fetch_ms: int
    last_caught_up_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumDescription:
    """The state of the metadata quorum, as its leader reports it (KIP-595)."""

    leader_id: int
    leader_epoch: int
    high_watermark: int
    voters: tuple[QuorumReplica, ...]
    observers: tuple[QuorumReplica, ...]
    listeners: Mapping[int, Mapping[str, tuple[str, int]]]
    """Host and port of the controllers, by node id and listener name. Apache Kafka names none for observers."""

    def directory_id(self, node_id: int) -> uuid.UUID:
        """Return a node's directory id for `add_voter` and `remove_voter`; all zeros if it is unknown."""
        known = (replica.directory_id for replica in self.voters + self.observers if replica.node_id == node_id)
        return next(known, None) or uuid.UUID(int=0)


class ClusterClient:
    """`admin.cluster`: features, the metadata quorum and broker registrations.

    Every method raises `KafkaError` if the cluster rejects the request.
    """

    def __init__(self, network: Network) -> None:
        self._network = network

    async def features(self) -> dict[str, Feature]:
        """Return the supported features by name, such as `metadata.version` (ApiVersions, KIP-584)."""
        request = ApiVersionsRequest(client_software_name=SOFTWARE_NAME, client_software_version=SOFTWARE_VERSION)
        response: ApiVersionsResponse = await self._network.send_any(ApiKey.API_VERSIONS, request, version_max=4)
        check(response, "ApiVersions")
        levels = {feature.name: feature.max_version_level for feature in response.finalized_features}
        return {
            f.name: Feature(level=levels.get(f.name, 0), min_level=f.min_version, max_level=f.max_version)
            for f in response.supported_features
        }

    async def update_features(
        self,
        levels: Mapping[str, int],
        *,
        downgrade: Literal["safe", "unsafe"] | None = None,
        validate_only: bool = False,
    ) -> None:
        """Change finalized feature levels (UpdateFeatures, KIP-584).

        Args:
            levels: The new level by feature name.
            downgrade: Required to lower a level. An `"unsafe"` downgrade may lose metadata.
            validate_only: Check the request without applying it.
        """
        updates = tuple(
            FeatureUpdateKey(feature=name, max_version_level=level, upgrade_type=_UPGRADE_TYPES[downgrade])
            for name, level in levels.items()
        )
        request = UpdateFeaturesRequest(
            timeout_ms=self._network.request_timeout_ms, feature_updates=updates, validate_only=validate_only
        )
        response: UpdateFeaturesResponse = await self._network.send_any(ApiKey.UPDATE_FEATURES, request)
        check(response, "UpdateFeatures")
        check_each({result.feature: result for result in response.results}, "feature")

    async def describe_quorum(self, *, via: int | None = None) -> QuorumDescription:
        """Return the voters and observers of the metadata log, with their progress (DescribeQuorum).

        Args:
            via: Send one request through this broker. By default any broker is used, with retries.
        """
        partition = describing.DescribeQuorumRequestPartitionData(partition_index=0)
        topic = describing.DescribeQuorumRequestTopicData(topic_name="__cluster_metadata", partitions=(partition,))

        async def once() -> QuorumDescription:
            request = describing.DescribeQuorumRequest(topics=(topic,))
            send = self._network.send_any if via is None else partial(self._network.send, via)
            response: describing.DescribeQuorumResponse = await send(ApiKey.DESCRIBE_QUORUM, request)
            check(response, "DescribeQuorum")
            found = response.topics[0].partitions[0]
            check(found, "DescribeQuorum")
            return QuorumDescription(
                leader_id=found.leader_id,
                leader_epoch=found.leader_epoch,
                high_watermark=found.high_watermark,
                voters=_replicas(found.current_voters),
                observers=_replicas(found.observers),
                listeners={
                    node.node_id: {at.name: (at.host, at.port) for at in node.listeners} for node in response.nodes
                },
            )

        return await (self._network.retrying(once) if via is None else once())

    async def add_voter(self, node_id: int, directory_id: uuid.UUID, listeners: Mapping[str, tuple[str, int]]) -> None:
        """Add a controller to the quorum (AddRaftVoter, KIP-853).

        Args:
            node_id: The controller's node id.
            directory_id: The id of its metadata directory; see `QuorumDescription.directory_id`.
            listeners: Its host and port by listener name.
        """
        request = AddRaftVoterRequest(
            cluster_id=None,
            timeout_ms=self._network.request_timeout_ms,
            voter_id=node_id,
            voter_directory_id=directory_id,
            listeners=tuple(Listener(name=name, host=host, port=port) for name, (host, port) in listeners.items()),
            ack_when_committed=True,
        )
        check(await self._network.send_any(ApiKey.ADD_RAFT_VOTER, request), f"voter {node_id}")

    async def remove_voter(self, node_id: int, directory_id: uuid.UUID) -> None:
        """Remove the controller with this node id and directory id from the quorum (RemoveRaftVoter, KIP-853)."""
        request = RemoveRaftVoterRequest(cluster_id=None, voter_id=node_id, voter_directory_id=directory_id)
        check(await self._network.send_any(ApiKey.REMOVE_RAFT_VOTER, request), f"voter {node_id}")

    async def unregister_broker(self, node_id: int) -> None:
        """Unregister a permanently stopped broker (UnregisterBroker). Its replicas are not reassigned."""
        request = UnregisterBrokerRequest(broker_id=node_id)
        check(await self._network.send_any(ApiKey.UNREGISTER_BROKER, request), f"broker {node_id}")


def _replicas(states: Iterable[describing.ReplicaState]) -> tuple[QuorumReplica, ...]:
    return tuple(
        QuorumReplica(
            node_id=state.replica_id,
            directory_id=state.replica_directory_id,
            log_end_offset=state.log_end_offset,
            last_fetch_ms=state.last_fetch_timestamp,
            last_caught_up_ms=state.last_caught_up_timestamp,
        )
        for state in states
    )
