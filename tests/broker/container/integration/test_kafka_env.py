"""`ottla serve --kafka-env` with the variables of compose files that were written for other images."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from ottla._auth.jaas import PLAIN_MODULE
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.testing.cluster import free_ports
from tests.kit.operating import OTTLA, ottla
from tests.kit.waiting import wait_until

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qk"


@contextmanager
def serving(directory: Path, variables: Mapping[str, str]) -> Iterator[Path]:
    """Run a broker, and yield its log. Raise `ChildProcessError` with the log if it does not start."""
    command, log = [*OTTLA, "serve", "--kafka-env"], directory / "log"
    with (
        log.open("w") as output,
        subprocess.Popen(
            command, env={**os.environ, **variables}, cwd=directory, stdout=subprocess.PIPE, stderr=output, text=True
        ) as process,
    ):
        try:
            if not process.stdout.readline().startswith("listening on"):
                raise ChildProcessError(log.read_text())
            yield log
        finally:
            process.terminate()
    assert process.returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_quorum", [True, False], ids=["apache", "confluent-with-zookeeper"])
def test_the_cluster_id_is_taken_and_then_enforced(tmp_path: Path, has_quorum: bool) -> None:
    inside, outside, controller = free_ports(3)
    listeners = f"PLAINTEXT://127.0.0.1:{inside},PLAINTEXT_HOST://127.0.0.1:{outside}"
    variables = {
        "CLUSTER_ID": CLUSTER_ID,
        "KAFKA_LISTENERS": listeners,
        "KAFKA_ADVERTISED_LISTENERS": listeners.replace("127.0.0.1", "localhost"),
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
        "KAFKA_LOG_DIRS": str(tmp_path / "data"),
        "KAFKA_HEAP_OPTS": "-Xmx1g",
    }
    if has_quorum:
        variables |= {
            "KAFKA_NODE_ID": "4",
            "KAFKA_PROCESS_ROLES": "broker,controller",
            "KAFKA_LISTENERS": f"{listeners},CONTROLLER://127.0.0.1:{controller}",
            "KAFKA_CONTROLLER_QUORUM_VOTERS": f"4@localhost:{controller}",
        }
    else:
        variables |= {"KAFKA_BROKER_ID": "4", "KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181"}
    with serving(tmp_path, variables) as log, Admin(f"127.0.0.1:{outside}") as admin:
        cluster = admin.describe_cluster()
    assert cluster.cluster_id == CLUSTER_ID
    assert [(broker.node_id, broker.host, broker.port) for broker in cluster.brokers] == [(4, "localhost", outside)]
    assert "KAFKA_HEAP_OPTS" in log.read_text()
    assert "-Xmx1g" not in log.read_text()
    assert ("serving_alone" in log.read_text()) is not has_quorum
    with pytest.raises(ChildProcessError, match=f"belongs to cluster {CLUSTER_ID}, the configuration says cluster b"):
        with serving(tmp_path, variables | {"CLUSTER_ID": "b"}):
            pytest.fail("it started")


def test_bitnamis_users_log_in_with_every_mechanism(tmp_path: Path) -> None:
    port, controller = free_ports(2)
    variables = {
        "KAFKA_CFG_NODE_ID": "0",
        "KAFKA_CFG_PROCESS_ROLES": "controller,broker",
        "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": f"0@localhost:{controller}",
        "KAFKA_CFG_LISTENERS": f"SASL_PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:SASL_PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "SASL_PLAINTEXT",
        "KAFKA_CFG_LOG_DIRS": str(tmp_path / "data"),
        "KAFKA_CLIENT_USERS": "alice,bob",
        "KAFKA_CLIENT_PASSWORDS": "one,two",
    }

    def log_in(mechanism: str, user: str, password: str) -> int:
        login = {"sasl_mechanism": mechanism, "sasl_username": user, "sasl_password": password}
        with Admin(f"127.0.0.1:{port}", security_protocol="SASL_PLAINTEXT", **login) as admin:
            return admin.describe_cluster().brokers[0].node_id

    with serving(tmp_path, variables):
        for mechanism in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"):
            assert log_in(mechanism, "bob", "two") == 0
            for user, password in (("bob", "one"), ("user", "bitnami")):
                with pytest.raises(KafkaError, match=r"(?i)authentication"):
                    log_in(mechanism, user, password)


@pytest.mark.parametrize(
    "authorizer", ["kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer"]
)
def test_an_authorizer_for_zookeeper_enforces_acls_on_the_topics_of_the_variable(
    tmp_path: Path, authorizer: str
) -> None:
    port, with_login = free_ports(2)
    variables = {
        "KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181",
        "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:{with_login}",
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN",
        "KAFKA_SASL_JAAS_CONFIG": f'{PLAIN_MODULE} required user_bob="two";',
        "KAFKA_AUTHORIZER_CLASS_NAME": authorizer,
        "KAFKA_SUPER_USERS": "User:ANONYMOUS",
        "KAFKA_CREATE_TOPICS": "orders:3:1,prices:2:1:compact",
        "KAFKA_LOG_DIRS": str(tmp_path / "data"),
    }
    login = {"sasl_mechanism": "PLAIN", "sasl_username": "bob", "sasl_password": "two"}
    with (
        serving(tmp_path, variables) as log,
        Admin(f"127.0.0.1:{port}") as admin,
        Admin(f"127.0.0.1:{with_login}", security_protocol="SASL_PLAINTEXT", **login) as bob,
    ):
        assert {topic.name: len(topic.partitions) for topic in admin.topics.list_topics()} == {"orders": 3, "prices": 2}
        assert not bob.topics.list_topics()
        ottla("acls", "add", "bob", "describe", "topic:prices", "-b", f"127.0.0.1:{port}")
        wait_until(lambda: [topic.name for topic in bob.topics.list_topics()] == ["prices"])
    assert log.read_text().count("reads no ACLs from ZooKeeper") == 1


def test_a_topic_that_cannot_be_created_stops_the_startup(tmp_path: Path) -> None:
    variables = {"KAFKA_LISTENERS": "PLAINTEXT://127.0.0.1:0", "KAFKA_LOG_DIRS": str(tmp_path / "data")}
    with serving(tmp_path, variables | {"KAFKA_CREATE_TOPICS": "old:1:1"}):
        pass
    with pytest.raises(ChildProcessError, match="cannot start: KAFKA_CREATE_TOPICS has new, which cannot be created"):
        with serving(tmp_path, variables | {"KAFKA_CREATE_TOPICS": "old:1:1,new:1:3"}):
            pytest.fail("it started")
