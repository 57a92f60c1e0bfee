"""Faults by script: `broker.faults` of an embedded broker."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

import ottla
from ottla.client import ResourceType, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded import EmbeddedBroker


@pytest.fixture
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(faults=True) as broker:
        yield broker


def test_clients_survive_transient_errors(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    broker.faults.fail("Produce", "NOT_ENOUGH_REPLICAS", times=2)
    with Producer(broker.bootstrap_servers) as producer:
        assert producer.send_and_wait(topic, b"a").offset == 0
    assert broker.faults.waiting == []
    broker.assert_records(topic, ["a"])


def test_an_error_can_target_one_client_and_one_partition(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic(partitions=2)
    where = {"client_id": "unlucky", "topic": topic, "partition": 1}
    broker.faults.fail("Produce", ErrorCode.TOPIC_AUTHORIZATION_FAILED, **where)
    with Producer(broker.bootstrap_servers, client_id="lucky") as producer:
        producer.send_and_wait(topic, b"a", partition=1)
    with Producer(broker.bootstrap_servers, client_id="unlucky") as producer:
        producer.send_and_wait(topic, b"b", partition=0)
        with pytest.raises(KafkaError) as caught:
            producer.send_and_wait(topic, b"c", partition=1)
    assert caught.value.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    broker.assert_records(topic, ["a", "b"])


def test_a_lost_response_creates_no_duplicate_record(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    broker.faults.drop("Produce", is_carried_out=True)
    broker.faults.drop("Produce")
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"once")
    assert broker.faults.waiting == []
    broker.assert_records(topic, ["once"])


def test_fetches_fail_and_commits_are_late(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"a")
    broker.faults.fail("Fetch", "NOT_LEADER_OR_FOLLOWER", topic=topic)
    broker.faults.delay("OffsetCommit", seconds=0.3)
    # An automatic commit could take the delay, and begin before the measurement does.
    with Consumer(broker.bootstrap_servers, group_id="g", enable_auto_commit=False) as consumer:
        consumer.subscribe(topic)
        assert next(iter(consumer)).value == b"a"
        began_s = time.monotonic()
        consumer.commit()
        assert time.monotonic() - began_s >= 0.3
        assert consumer.committed([TopicPartition(topic, 0)])[TopicPartition(topic, 0)].offset == 1
    assert broker.faults.waiting == []


def test_the_address_stays_when_the_broker_is_killed(broker: EmbeddedBroker) -> None:
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait("letters", b"a")
        broker.kill()
        broker.start()
        producer.send_and_wait("letters", b"b")
    broker.assert_records("letters", ["a", "b"])


def test_an_invalid_fault_is_reported(broker: EmbeddedBroker) -> None:
    with pytest.raises(ValueError, match="Kafka has no API 'Producer'"):
        broker.faults.fail("Producer", "NOT_CONTROLLER")
    with pytest.raises(TypeError, match="unknown fault filter topics"):
        broker.faults.drop("Produce", topics="t")
    with ottla.embedded() as plain, pytest.raises(ValueError, match="faults=True"):
        _ = plain.faults


def test_a_partition_without_a_topic_and_a_topic_that_comes_later(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic(partitions=2)
    broker.faults.fail("Produce", "INVALID_RECORD", partition=1)
    broker.faults.fail("Produce", "INVALID_RECORD", topic="later")
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"a", partition=0)
        for name, partition in ((topic, 1), ("later", 0)):
            with pytest.raises(KafkaError, match="INVALID_RECORD"):
                producer.send_and_wait(name, b"b", partition=partition)
    with pytest.raises(ValueError, match="did you mean 'NOT_ENOUGH_REPLICAS'"):
        broker.faults.fail("Produce", "NOT_ENOUGH_REPLICA")


def test_apis_with_only_per_item_errors_fail_as_configured(broker: EmbeddedBroker) -> None:
    topic, admin = broker.create_topic(), broker.admin
    with Producer(broker.bootstrap_servers, transactional_id="t") as producer:

        def write() -> None:
            with producer.transaction():
                producer.send(topic, b"a")

        calls = {
            "AddPartitionsToTxn": write,
            "CreateTopics": broker.create_topic,
            "CreatePartitions": lambda: admin.topics.set_partition_count(topic, 2),
            "DeleteRecords": lambda: admin.topics.delete_records({TopicPartition(topic, 0): 0}),
            "DeleteGroups": lambda: admin.groups.delete("g"),
            "IncrementalAlterConfigs": lambda: admin.configs.alter(ResourceType.TOPIC, topic, {"retention.ms": "1"}),
            "DeleteTopics": lambda: admin.topics.delete(topic),
        }
        for api, call in calls.items():
            broker.faults.fail(api, "POLICY_VIOLATION")
            with pytest.raises(KafkaError) as caught:
                call()
            assert caught.value.code is ErrorCode.POLICY_VIOLATION, api
    assert len(admin.topics.describe(topic)[0].partitions) == 1
