"""Requests that tools and consoles send to any broker: ACLs, quotas, credentials, the quorum, log directories."""

from __future__ import annotations

from typing import Any

from ottla._protocol.messages.create_acls import AclCreation, CreateAclsRequest
from ottla._protocol.messages.create_delegation_token import CreateDelegationTokenRequest
from ottla._protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from ottla._protocol.messages.describe_acls import DescribeAclsRequest
from ottla._protocol.messages.describe_client_quotas import ComponentData, DescribeClientQuotasRequest
from ottla._protocol.messages.describe_delegation_token import DescribeDelegationTokenRequest
from ottla._protocol.messages.describe_log_dirs import DescribableLogDirTopic, DescribeLogDirsRequest
from ottla._protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestPartitionData,
    DescribeQuorumRequestTopicData,
)
from ottla._protocol.messages.describe_user_scram_credentials import DescribeUserScramCredentialsRequest, UserName
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsTopics,
)
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest
from ottla._protocol.versions import ApiKey
from tests.golden.batch import Batch
from tests.golden.lab import Lab, Observation, probe, versions


@probe(each=[1, 2, 3])
def acls(lab: Lab, version: int) -> Observation:
    """Without an authorizer."""
    some = {"resource_type_filter": 2, "operation": 1, "permission_type": 1}
    new = AclCreation(resource_type=2, resource_name="t", principal="User:a", host="*", operation=3, permission_type=3)
    odd = AclCreation(resource_type=2, resource_name="", principal="a", host="*", operation=3, permission_type=3)
    return {
        "describe": lab.request(ApiKey.DESCRIBE_ACLS, DescribeAclsRequest(**some), version=version),
        "create": lab.request(ApiKey.CREATE_ACLS, CreateAclsRequest(creations=(new, odd)), version=version),
        "delete": lab.request(
            ApiKey.DELETE_ACLS, DeleteAclsRequest(filters=(DeleteAclsFilter(**some),)), version=version
        ),
    }


@probe(each=[0, 1])
def client_quotas(lab: Lab, version: int) -> Observation:
    def send(*components: ComponentData, strict: bool = False) -> Observation:
        request = DescribeClientQuotasRequest(components=components, strict=strict)
        return lab.request(ApiKey.DESCRIBE_CLIENT_QUOTAS, request, version=version)

    user = ComponentData(entity_type="user", match_type=2)
    return {
        "all": send(),
        "users": send(user),
        "strict": send(user, strict=True),
        "default user": send(ComponentData(entity_type="user", match_type=1)),
        "one user": send(ComponentData(entity_type="user", match_type=0, match="a")),
        "client": send(ComponentData(entity_type="client-id", match_type=2)),
        "ip": send(ComponentData(entity_type="ip", match_type=2)),
        "user and ip": send(user, ComponentData(entity_type="ip", match_type=2)),
        "user twice": send(user, user),
        "unknown entity": send(ComponentData(entity_type="planet", match_type=2)),
        "empty entity": send(ComponentData(entity_type="", match_type=2)),
        "unknown match": send(ComponentData(entity_type="user", match_type=9)),
    }


@probe()
def scram_credentials(lab: Lab) -> Observation:
    def send(*names: str) -> Observation:
        request = DescribeUserScramCredentialsRequest(users=tuple(UserName(name=name) for name in names) or None)
        return lab.request(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, request)

    return [send(), send("nobody"), send("nobody", "nobody"), send("")]


@probe(each=[1, 2, 3])
def delegation_tokens(lab: Lab, version: int) -> Observation:
    request = CreateDelegationTokenRequest(max_lifetime_ms=-1)
    return [
        lab.request(ApiKey.CREATE_DELEGATION_TOKEN, request, version=version),
        lab.request(ApiKey.DESCRIBE_DELEGATION_TOKEN, DescribeDelegationTokenRequest(owners=None), version=version),
    ]


@probe(each=[0, 1, 2])
def elect_leaders(lab: Lab, version: int) -> Observation:
    topic = lab.topic("elected", partitions=2)

    def send(name: str, *partitions: int, kind: int = 0) -> Observation:
        wanted = (TopicPartitions(topic=name, partitions=partitions),)
        request = ElectLeadersRequest(topic_partitions=wanted, election_type=kind, timeout_ms=5000)
        return lab.request(ApiKey.ELECT_LEADERS, request, version=version)

    results = {"preferred": send(topic, 0, 1, 7), "unknown topic": send(lab.name("absent"), 0)}
    if version >= 1:
        results |= {"unclean": send(topic, 0, kind=1), "unknown kind": send(topic, 0, kind=7)}
    return results


@probe()
def reassignments(lab: Lab) -> Observation:
    topic = lab.topic("elected", partitions=2)

    def send(*names: str) -> Observation:
        wanted = tuple(ListPartitionReassignmentsTopics(name=name, partition_indexes=(0, 9)) for name in names)
        return lab.request(
            ApiKey.LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest(topics=wanted or None)
        )

    return [send(), send(topic), send(lab.name("absent"))]


@probe(each=versions(ApiKey.DESCRIBE_QUORUM))
def quorum(lab: Lab, version: int) -> Observation:
    """Epochs and offsets of the metadata log are cluster-specific."""

    def send(name: str, partition: int) -> Observation:
        partitions = (DescribeQuorumRequestPartitionData(partition_index=partition),)
        request = DescribeQuorumRequest(
            topics=(DescribeQuorumRequestTopicData(topic_name=name, partitions=partitions),)
        )
        response = lab.request(ApiKey.DESCRIBE_QUORUM, request, version=version)
        for entry in response["topics"][0]["partitions"] if response.get("topics") else []:
            entry.pop("leader_epoch", None)
            entry.pop("high_watermark", None)
            for voter in entry.get("current_voters", ()):
                voter.pop("log_end_offset")
                voter.pop("replica_directory_id", None)
            for observer in entry.get("observers", ()):
                observer.pop("log_end_offset")
        response.pop("nodes", None)
        return response

    return [send("__cluster_metadata", 0), send("__cluster_metadata", 1), send("x", 0)]


@probe(each=versions(ApiKey.DESCRIBE_LOG_DIRS))
def log_dirs(lab: Lab, version: int) -> Observation:
    topic = lab.topic("sized", partitions=2)
    lab.produce(topic, Batch().encode())

    def send(*topics: DescribableLogDirTopic) -> Observation:
        request = DescribeLogDirsRequest(topics=topics)
        return lab.request(ApiKey.DESCRIBE_LOG_DIRS, request, version=version)

    return {
        "both": send(DescribableLogDirTopic(topic=topic, partitions=(0, 1))),
        "unknown partition": send(DescribableLogDirTopic(topic=topic, partitions=(9,))),
        "unknown topic": send(DescribableLogDirTopic(topic=lab.name("absent"), partitions=(0,))),
        "nothing": send(),
    }


@probe(each=versions(ApiKey.UPDATE_FEATURES))
def update_features(lab: Lab, version: int) -> Observation:
    """Only updates that must fail."""

    def send(*updates: FeatureUpdateKey, **fields: Any) -> Observation:
        return lab.request(
            ApiKey.UPDATE_FEATURES, UpdateFeaturesRequest(feature_updates=updates, **fields), version=version
        )

    return {
        "nothing": send(),
        "unknown feature": send(FeatureUpdateKey(feature="no.such.feature", max_version_level=1)),
        "unknown feature to 0": send(FeatureUpdateKey(feature="no.such.feature", max_version_level=0)),
        "level too high": send(FeatureUpdateKey(feature="metadata.version", max_version_level=9999)),
        "level too low": send(FeatureUpdateKey(feature="metadata.version", max_version_level=1)),
        "empty name": send(FeatureUpdateKey(feature="", max_version_level=1)),
    }


@probe(each=versions(ApiKey.INIT_PRODUCER_ID))
def init_producer_id(lab: Lab, version: int) -> Observation:
    """For idempotent producers."""

    def send(**fields: Any) -> Observation:
        return lab.request(ApiKey.INIT_PRODUCER_ID, InitProducerIdRequest(**fields), version=version)

    results = {
        "plain": send(transaction_timeout_ms=1000),
        "no timeout": send(transaction_timeout_ms=-1),
        "empty transactional id": send(transactional_id="", transaction_timeout_ms=1000),
    }
    if version >= 3:
        results |= {
            "with a producer id": send(transaction_timeout_ms=1000, producer_id=5, producer_epoch=1),
            "id without epoch": send(transaction_timeout_ms=1000, producer_id=5),
            "epoch without id": send(transaction_timeout_ms=1000, producer_epoch=5),
            "id -2": send(transaction_timeout_ms=1000, producer_id=-2, producer_epoch=-2),
        }
    return results


@probe(each=[0, 1])
def sasl_on_a_plain_listener(lab: Lab, version: int) -> Observation:
    authenticate = SaslAuthenticateRequest(auth_bytes=b"\0a\0b")
    return [
        lab.request(ApiKey.SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"), version=version),
        lab.request(ApiKey.SASL_AUTHENTICATE, authenticate, version=version),
    ]
