"""Topic and config administration over real sockets: a change is in effect when its response arrives."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._protocol.messages import alter_configs
from ottla._protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from ottla._protocol.messages.list_config_resources import ListConfigResourcesRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess, EmbeddedBroker
from tests.kit.wire import Wire

TOPIC, BROKER, LOGGER = 2, 4, 8
SET, DELETE = 0, 1


def create(wire: Wire, *names: str, partitions: int = 1, timeout_ms: int = 10_000, **configs: str) -> list[ErrorCode]:
    settings = tuple(CreatableTopicConfig(name=key.replace("_", "."), value=value) for key, value in configs.items())
    topics = tuple(
        CreatableTopic(name=name, num_partitions=partitions, replication_factor=1, configs=settings) for name in names
    )
    response = wire.request(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=topics, timeout_ms=timeout_ms))
    return [topic.error_code for topic in response.topics]


def delete(wire: Wire, name: str, *, version: int = 5) -> ErrorCode:
    request = DeleteTopicsRequest(topic_names=(name,), topics=(DeleteTopicState(name=name),), timeout_ms=10_000)
    code: ErrorCode = wire.request(ApiKey.DELETE_TOPICS, version, request).responses[0].error_code
    return code


def change(wire: Wire, kind: int, name: str, key: str, value: str | None, operation: int = SET) -> ErrorCode:
    config = AlterableConfig(name=key, config_operation=operation, value=value)
    resource = AlterConfigsResource(resource_type=kind, resource_name=name, configs=(config,))
    response = wire.request(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, IncrementalAlterConfigsRequest(resources=(resource,)))
    code: ErrorCode = response.responses[0].error_code
    return code


def described(wire: Wire, kind: int, name: str) -> dict[str, str | None]:
    resource = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
    request = DescribeConfigsRequest(resources=(resource,), include_documentation=True)
    (result,) = wire.request(ApiKey.DESCRIBE_CONFIGS, 4, request).results
    assert result.error_code is ErrorCode.NONE, result
    return {config.name: config.value for config in result.configs}


def topic_id(wire: Wire, name: str) -> uuid.UUID | None:
    request = MetadataRequest(topics=(MetadataRequestTopic(name=name),), allow_auto_topic_creation=False)
    found: uuid.UUID | None = wire.request(ApiKey.METADATA, 12, request).topics[0].topic_id
    return found


def leader_epochs(wire: Wire, name: str) -> set[int]:
    request = MetadataRequest(topics=(MetadataRequestTopic(name=name),), allow_auto_topic_creation=False)
    return {partition.leader_epoch for partition in wire.request(ApiKey.METADATA, 12, request).topics[0].partitions}


def test_a_created_topic_accepts_records_immediately(wire: Wire) -> None:
    for number in range(20):
        assert create(wire, f"at-once-{number}", partitions=3) == [ErrorCode.NONE]
        assert wire.produce(f"at-once-{number}", b"x", partition=2).error_code is ErrorCode.NONE


def test_a_deleted_topic_disappears_immediately_and_frees_its_name(wire: Wire) -> None:
    for number in range(5):
        assert create(wire, "again") == [ErrorCode.NONE]
        assert wire.produce("again", b"%d" % number).base_offset == 0
        assert delete(wire, "again") is ErrorCode.NONE
        # While its files are deleted, the partition reports that it is not the leader. Clients retry either error.
        gone = {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.NOT_LEADER_OR_FOLLOWER}
        assert wire.produce("again", b"late").error_code in gone
        assert topic_id(wire, "again") is None
    assert delete(wire, "again") is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_a_topic_can_be_deleted_by_its_id(wire: Wire) -> None:
    create(wire, "by-id")
    request = DeleteTopicsRequest(topics=(DeleteTopicState(topic_id=topic_id(wire, "by-id")),), timeout_ms=10_000)
    (result,) = wire.request(ApiKey.DELETE_TOPICS, 6, request).responses
    assert (result.name, result.error_code) == ("by-id", ErrorCode.NONE)
    assert topic_id(wire, "by-id") is None


def test_added_partitions_accept_records_immediately(wire: Wire) -> None:
    create(wire, "grown")
    request = CreatePartitionsRequest(
        topics=(CreatePartitionsTopic(name="grown", count=4, assignments=None),), timeout_ms=10_000
    )
    (result,) = wire.request(ApiKey.CREATE_PARTITIONS, 3, request).results
    assert result.error_code is ErrorCode.NONE
    assert wire.produce("grown", b"x", partition=3).error_code is ErrorCode.NONE


def test_an_expired_admin_request_returns_request_timed_out(wire: Wire) -> None:
    assert create(wire, "hurried", timeout_ms=0) == [ErrorCode.REQUEST_TIMED_OUT]
    assert create(wire, "hurried") in ([ErrorCode.NONE], [ErrorCode.TOPIC_ALREADY_EXISTS])
    request = DeleteTopicsRequest(topics=(DeleteTopicState(name="hurried"),), timeout_ms=0)
    (result,) = wire.request(ApiKey.DELETE_TOPICS, 6, request).responses
    assert (result.name, result.error_code) == ("hurried", ErrorCode.REQUEST_TIMED_OUT)


def test_a_config_change_takes_effect_immediately(wire: Wire) -> None:
    create(wire, "limited")
    assert wire.produce("limited", b"x" * 1000).error_code is ErrorCode.NONE
    assert change(wire, TOPIC, "limited", "max.message.bytes", "500") is ErrorCode.NONE
    assert described(wire, TOPIC, "limited")["max.message.bytes"] == "500"
    assert wire.produce("limited", b"x" * 1000).error_code is ErrorCode.MESSAGE_TOO_LARGE
    assert change(wire, TOPIC, "limited", "max.message.bytes", None, DELETE) is ErrorCode.NONE
    assert wire.produce("limited", b"x" * 1000).error_code is ErrorCode.NONE


def test_replication_rates_are_described_where_they_are_set(wire: Wire) -> None:
    rate = "leader.replication.throttled.rate"
    assert rate not in described(wire, BROKER, "1")
    assert change(wire, BROKER, "1", rate, "123") is ErrorCode.NONE
    assert described(wire, BROKER, "1")[rate] == "123"
    for wrong in ("x", "-1"):
        assert change(wire, BROKER, "1", rate, wrong) is ErrorCode.INVALID_REQUEST
    assert change(wire, BROKER, "1", rate, None, DELETE) is ErrorCode.NONE
    assert rate not in described(wire, BROKER, "1")


@pytest.mark.parametrize(
    ("key_type", "key", "topic"),
    [(1, "tx", "__transaction_state"), (2, "g:AAAAAAAAAAAAAAAAAAAAAA:0", "__share_group_state")],
)
def test_a_standalone_broker_caps_min_insync_replicas_at_the_replica_count(
    wire: Wire, key_type: int, key: str, topic: str
) -> None:
    found = wire.request(ApiKey.FIND_COORDINATOR, 6, FindCoordinatorRequest(key_type=key_type, coordinator_keys=(key,)))
    assert found.coordinators[0].error_code is ErrorCode.NONE
    assert described(wire, TOPIC, topic)["min.insync.replicas"] == "1"


def test_broker_config_applies_to_topics_without_overrides(wire: Wire) -> None:
    create(wire, "under-all")
    create(wire, "on-its-own", max_message_bytes="100000")
    assert change(wire, BROKER, "", "message.max.bytes", "500") is ErrorCode.NONE
    try:
        assert wire.produce("under-all", b"x" * 1000).error_code is ErrorCode.MESSAGE_TOO_LARGE
        assert wire.produce("on-its-own", b"x" * 1000).error_code is ErrorCode.NONE
        assert described(wire, BROKER, "")["message.max.bytes"] == "500"
        assert described(wire, TOPIC, "under-all")["max.message.bytes"] == "500"
    finally:
        assert change(wire, BROKER, "", "message.max.bytes", None, DELETE) is ErrorCode.NONE
    assert wire.produce("under-all", b"x" * 1000).error_code is ErrorCode.NONE


def test_legacy_alter_configs_replaces_all_values(wire: Wire) -> None:
    create(wire, "replaced", retention_ms="5")
    config = alter_configs.AlterableConfig(name="segment.ms", value="7")
    resource = alter_configs.AlterConfigsResource(resource_type=TOPIC, resource_name="replaced", configs=(config,))
    response = wire.request(ApiKey.ALTER_CONFIGS, 2, alter_configs.AlterConfigsRequest(resources=(resource,)))
    assert response.responses[0].error_code is ErrorCode.NONE
    values = described(wire, TOPIC, "replaced")
    assert (values["segment.ms"], values["retention.ms"]) == ("7", "604800000")


def test_every_key_of_a_broker_is_described(wire: Wire) -> None:
    values = described(wire, BROKER, "1")
    assert len([name for name in values if not name.startswith("ottla.")]) == 350, "as many as Kafka's"
    assert values["ottla.log.format"] == "text"
    assert values["num.partitions"] == "1"


@pytest.fixture
def chatty() -> Iterator[str]:
    """A logger of the broker that may be changed."""
    name = "ottla.broker.network.connection"
    before = logging.getLogger(name).level
    yield name
    logging.getLogger(name).setLevel(before)


@pytest.mark.parametrize("broker_id", ["1", ""])
def test_a_dynamic_number_of_network_threads_is_rejected(wire: Wire, broker_id: str) -> None:
    before = described(wire, BROKER, "1")["num.network.threads"]
    assert change(wire, BROKER, broker_id, "num.network.threads", "7") is not ErrorCode.NONE
    assert described(wire, BROKER, "1")["num.network.threads"] == before
    assert change(wire, BROKER, broker_id, "num.network.threads", None, DELETE) is ErrorCode.NONE


def test_log_levels_are_changed_while_the_broker_runs(wire: Wire, chatty: str) -> None:
    assert change(wire, LOGGER, "1", chatty, "ERROR") is ErrorCode.NONE
    assert described(wire, LOGGER, "1")[chatty] == "ERROR"
    assert not logging.getLogger(chatty).isEnabledFor(logging.WARNING)
    assert change(wire, LOGGER, "1", chatty, None, DELETE) is ErrorCode.NONE
    assert change(wire, LOGGER, "1", chatty, "LOUD") is ErrorCode.INVALID_CONFIG
    assert change(wire, LOGGER, "1", "no.such", "INFO") is ErrorCode.INVALID_CONFIG
    assert change(wire, LOGGER, "1", "root", None, DELETE) is ErrorCode.INVALID_REQUEST
    assert change(wire, LOGGER, "1", chatty, "INFO", operation=2) is ErrorCode.INVALID_REQUEST
    assert change(wire, LOGGER, "2", chatty, "INFO") is ErrorCode.INVALID_REQUEST


def test_resources_are_listed(wire: Wire) -> None:
    create(wire, "listed")
    response = wire.request(ApiKey.LIST_CONFIG_RESOURCES, 1, ListConfigResourcesRequest(resource_types=(TOPIC,)))
    assert "listed" in {resource.resource_name for resource in response.config_resources}


def test_deletion_can_be_switched_off(data_dir: Path) -> None:
    with EmbeddedBroker(data_dir, settings={"delete.topic.enable": "false"}) as broker, Wire(broker.port) as wire:
        create(wire, "kept")
        assert delete(wire, "kept") is ErrorCode.TOPIC_DELETION_DISABLED
        assert delete(wire, "kept", version=2) is ErrorCode.INVALID_REQUEST
        assert wire.produce("kept", b"x").error_code is ErrorCode.NONE


@pytest.mark.parametrize("ending", ["terminate", "kill"])
@pytest.mark.slow
def test_metadata_survives_a_restart_and_every_start_bumps_the_leader_epoch(data_dir: Path, ending: str) -> None:
    with BrokerProcess(data_dir) as broker:
        with Wire(broker.port) as wire:
            create(wire, "lasting", partitions=5, retention_ms="777")
            create(wire, "passing")
            delete(wire, "passing")
            change(wire, BROKER, "", "log.retention.ms", "888")
            known_id = topic_id(wire, "lasting")
        epochs = []
        for _ in range(2):
            getattr(broker, ending)()
            broker.start()
            with Wire(broker.port) as wire:
                assert topic_id(wire, "lasting") == known_id
                assert topic_id(wire, "passing") is None
                assert described(wire, TOPIC, "lasting")["retention.ms"] == "777"
                assert described(wire, BROKER, "")["log.retention.ms"] == "888"
                epochs.append(leader_epochs(wire, "lasting"))
        assert epochs == [{1}, {2}]
