"""The admin client calls that no `ottla` command uses."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ottla.client import NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.inspector import Inspector
from tests.kit.any_broker import any_broker
from tests.kit.waiting import wait_until


@pytest.fixture(scope="module")
def broker() -> Iterator[Inspector]:
    with any_broker() as found:
        yield found


@pytest.fixture
def topic(broker: Inspector) -> str:
    name = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many([b"a", b"b"], topic=name)
    return name


def codes(caught: pytest.ExceptionInfo[KafkaError]) -> dict[object, str]:
    return {resource: error.code.name for resource, error in caught.value.errors.items()}


def test_offsets_may_be_integers_wherever_they_are_committed(broker: Inspector, topic: str) -> None:
    at = TopicPartition(topic, 0)
    broker.admin.groups.set_offsets(topic, {at: 1})
    assert broker.admin.offsets.committed(topic)[at].offset == 1
    with Producer(broker.bootstrap_servers, transactional_id=topic) as producer:
        producer.begin_transaction()
        producer.commit_transaction(topic, {at: 2})
    assert broker.admin.offsets.committed(topic)[at].offset == 2


def test_each_resource_has_its_own_error(broker: Inspector, topic: str) -> None:
    with pytest.raises(KafkaError, match=r"\(and 1 more\)") as caught:
        broker.admin.topics.create([NewTopic(name=name) for name in (topic, "no name", f"{topic}-new")])
    assert codes(caught) == {topic: "TOPIC_ALREADY_EXISTS", "no name": "INVALID_TOPIC_EXCEPTION"}
    with pytest.raises(KafkaError) as caught:
        broker.admin.topics.delete([f"{topic}-new", "absent"])
    assert codes(caught) == {"absent": "UNKNOWN_TOPIC_OR_PARTITION"}
    with pytest.raises(KafkaError) as caught:
        broker.admin.topics.delete_records({TopicPartition(topic, 0): 99, TopicPartition(topic, 5): 1})
    assert codes(caught) == {(topic, 0): "OFFSET_OUT_OF_RANGE", (topic, 5): "UNKNOWN_TOPIC_OR_PARTITION"}


def test_features_quorum_and_registrations(broker: Inspector) -> None:
    cluster = broker.admin.cluster
    feature = cluster.features()["group.version"]
    assert feature.min_level <= feature.level == 1 <= feature.max_level
    cluster.update_features({"group.version": 1}, validate_only=True)
    with pytest.raises(KafkaError, match=r"group\.version"):
        cluster.update_features({"group.version": 99})
    quorum = cluster.describe_quorum()
    assert [voter.node_id for voter in quorum.voters] == [quorum.leader_id]
    with pytest.raises(KafkaError, match="broker 77") as caught:
        cluster.unregister_broker(77)
    assert caught.value.code is ErrorCode.BROKER_ID_NOT_REGISTERED


def test_config_resources_and_log_dirs(broker: Inspector, topic: str) -> None:
    assert (ResourceType.TOPIC, topic) in broker.admin.configs.list_resources(ResourceType.TOPIC)
    at, node_id = TopicPartition(topic, 0), broker.admin.describe_cluster().brokers[0].node_id
    (replica,) = broker.admin.replicas.log_dirs(node_id, [at])
    assert (replica.partition, replica.is_future, replica.size_bytes > 0) == (at, False, True)
    assert broker.admin.replicas.move_to_log_dir(node_id, [at], replica.path) == {}
    assert broker.admin.replicas.move_to_log_dir(node_id, [at], "/absent")[at].code is ErrorCode.LOG_DIR_NOT_FOUND


def test_offsets_of_a_share_group(broker: Inspector, topic: str) -> None:
    groups, at = broker.admin.groups, TopicPartition(topic, 0)
    groups.set_share_offsets(topic, {at: 1})
    wait_until(lambda: groups.share_offsets(topic) == {at: 1})
    groups.delete_share_offsets(topic, topic)
    assert groups.share_offsets(topic) == {}


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_static_member_keeps_its_place_until_it_is_removed(broker: Inspector, topic: str, protocol: str) -> None:
    settings = {"bootstrap.servers": broker.bootstrap_servers, "group.protocol": protocol, "group.instance.id": "one"}
    for value in (b"a", b"b"):
        with Consumer(settings, group_id=topic, auto_offset_reset="earliest") as consumer:
            consumer.subscribe(topic)
            assert [record.value for record in consumer.poll(40_000, max_records=1)] == [value]
    broker.assert_group(topic, members=1)
    with pytest.raises(KafkaError) as caught:
        broker.admin.groups.remove_members(topic, ["one", "two"])
    assert codes(caught) == {"two": "UNKNOWN_MEMBER_ID"}
    broker.assert_group(topic, members=0, timeout_s=30)
