"""Quotas and ACLs at a running broker, set with the commands of docs/security.md."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla._auth.jaas import PLAIN_MODULE
from ottla._native import build_batch
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.secure_cluster import ACLS
from tests.kit.wire import ClosedByBroker, Connection


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[EmbeddedBroker]:
    settings = ACLS | {
        "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.jaas.config": f"{PLAIN_MODULE} required user_admin=x user_alice=x;",
        "super.users": "User:ANONYMOUS;User:admin",
        "quota.window.num": "601",  # no sample expires during a test, and a quota allows a burst of 600 seconds
    }
    with EmbeddedBroker(tmp_path / "data", settings=settings) as broker:
        with connect(broker) as connection:
            assert create(connection, "t", 1).topics[0].error_code is ErrorCode.NONE
        yield broker


def ottla(broker: EmbeddedBroker, command: str) -> str:
    program = Path(sys.executable).with_name("ottla")
    done = subprocess.run(
        [program, *command.split(), "--bootstrap-server", f"127.0.0.1:{broker.port}"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0 or command.startswith("can "), done.stderr
    return done.stdout


def connect(broker: EmbeddedBroker, user: str = "admin", client_id: str = "free") -> Connection:
    connection = Connection(("127.0.0.1", broker.ready.listeners["SASL_PLAINTEXT"].port), client_id=client_id)
    connection.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
    connection.call(ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=f"\0{user}\0x".encode()))
    return connection


def create(connection: Connection, name: str, partitions: int) -> Any:
    topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=1)
    return connection.call(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=(topic,), timeout_ms=60_000))


def produce(connection: Connection, size: int = 1) -> Any:
    data = PartitionProduceData(index=0, records=build_batch([(None, bytes(size), int(time.time() * 1000), ())]))
    topic = TopicProduceData(name="t", partition_data=(data,))
    return connection.call(ApiKey.PRODUCE, 9, ProduceRequest(acks=1, timeout_ms=60_000, topic_data=(topic,)))


def fetch(connection: Connection, replica_id: int = -1) -> Any:
    topic = FetchTopic(
        topic="t", partitions=(FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20),)
    )
    return connection.call(ApiKey.FETCH, 12, FetchRequest(replica_id=replica_id, topics=(topic,)))


def test_a_client_above_its_byte_rate_is_throttled_and_muted(broker: EmbeddedBroker) -> None:
    ottla(broker, "quotas set --user admin --client-id slow producer_byte_rate=100 consumer_byte_rate=100")
    with connect(broker, client_id="slow") as writer, connect(broker, client_id="slow") as reader:
        assert produce(writer, 90_000).throttle_time_ms == pytest.approx(300_000, rel=0.02)
        assert fetch(reader).throttle_time_ms == pytest.approx(300_000, rel=0.02)
        writer.socket.settimeout(0.2)
        with pytest.raises(TimeoutError):
            produce(writer)
    with connect(broker) as other:
        assert produce(other, 90_000).throttle_time_ms == 0


def test_request_time_and_controller_mutations_are_limited(broker: EmbeddedBroker) -> None:
    ottla(broker, "quotas set --user alice --client-id * request_percentage=0.0000001")
    ottla(broker, "quotas set --client-id maker controller_mutation_rate=0.001")
    with connect(broker, "alice", "writer") as connection:
        assert any(produce(connection).throttle_time_ms == 1000 for _ in range(1000))
    with connect(broker, "alice", "asker") as connection:
        assert connection.call(ApiKey.METADATA, 9, MetadataRequest(topics=None)).throttle_time_ms > 0
    with connect(broker, client_id="maker") as first, connect(broker, client_id="maker") as second:
        assert create(first, "first", 2).topics[0].error_code is ErrorCode.NONE
        rejected = create(second, "second", 1)
        assert rejected.topics[0].error_code is ErrorCode.THROTTLING_QUOTA_EXCEEDED
        assert rejected.throttle_time_ms > 0


def test_an_address_that_connects_too_often_is_rejected(broker: EmbeddedBroker) -> None:
    def connect_often() -> None:
        for _ in range(700):
            with Connection(("127.0.0.1", broker.port)) as connection:
                connection.call(ApiKey.METADATA, 9, MetadataRequest(topics=()))

    ottla(broker, "quotas set --ip 127.0.0.1 connection_creation_rate=1")
    with pytest.raises(ClosedByBroker):
        connect_often()


def test_a_changed_acl_applies_immediately_and_the_can_command_shows_it(broker: EmbeddedBroker) -> None:
    with connect(broker, "alice") as alice:

        def may_write() -> bool:
            return produce(alice).responses[0].partition_responses[0].error_code is ErrorCode.NONE

        assert not may_write()
        ottla(broker, "acls add alice all topic:t*")
        assert may_write()
        assert fetch(alice).responses[0].partitions[0].error_code is ErrorCode.NONE
        as_follower = fetch(alice, replica_id=2).responses[0].partitions[0]
        assert as_follower.error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
        ottla(broker, "acls add alice write topic:t --deny")
        assert not may_write()
    result = ottla(broker, "can alice write topic:t")
    assert result.startswith("no")
    assert "User:alice" in result
    assert ottla(broker, "can admin write topic:t") == "yes: the principal is one of super.users\n"
