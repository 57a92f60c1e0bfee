"""The styles of public compose files: each gets the meaning that it has in Kafka, or one sentence with its variable."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import trio

from ottla._auth.jaas import OAUTH_MODULE
from ottla.broker import foreground
from ottla.broker.command_line import parse
from ottla.broker.config.sources import InvalidSetting
from ottla.broker.container.environment import load_container_settings
from ottla.broker.container.topics import wanted_topics


def environment_of(text: str) -> dict[str, str]:
    return dict(word.split("=", 1) for word in text.split())


def load(root: Path, text: str) -> dict[str, str]:
    return load_container_settings(file=None, environment=environment_of(text), assignments=(), root=root)[0]


@pytest.mark.parametrize(
    ("variables", "settings"),
    [
        # Wurstmeister
        (
            "KAFKA_ADVERTISED_HOST_NAME=10.0.0.7 KAFKA_ADVERTISED_PORT=32768",
            "listeners=PLAINTEXT://:9092 advertised.listeners=PLAINTEXT://10.0.0.7:32768",
        ),
        (
            "KAFKA_ADVERTISED_HOST_NAME=k KAFKA_PORT=9094",
            "listeners=PLAINTEXT://:9094 advertised.listeners=PLAINTEXT://k:9094",
        ),
        # The old address settings lose against the new ones, and Kubernetes's variable for a service is no port.
        (
            "KAFKA_CFG_ADVERTISED_HOST_NAME=old KAFKA_CFG_ADVERTISED_LISTENERS=A://new:1",
            "listeners=A://:1 advertised.listeners=A://new:1",
        ),
        ("KAFKA_PORT=tcp://10.0.0.1:9092", ""),
        # Bitnami's default, without a TLS listener.
        ("KAFKA_TLS_CLIENT_AUTH=required", ""),
        # Debezium
        ("NODE_ID=7 NODE_ROLE=combined", "node.id=7 process.roles=broker,controller"),
        (
            "NODE_ID=7 NODE_ROLE=broker KAFKA_BROKER_ID=8 KAFKA_PROCESS_ROLES=controller",
            "broker.id=8 process.roles=controller",
        ),
        (
            "BROKER_ID=2 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_HOST_NAME=k",
            "node.id=2 listeners=PLAINTEXT://:9092 advertised.listeners=PLAINTEXT://k:9092",
        ),
        # One file for both modes.
        (
            "KAFKA_ZOOKEEPER_CONNECT=z:1 KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:1 KAFKA_MIN_INSYNC_REPLICAS=2",
            "controller.quorum.voters=1@a:1 min.insync.replicas=2",
        ),
    ],
)
def test_variables_keep_their_meaning(tmp_path: Path, variables: str, settings: str) -> None:
    assert load(tmp_path, variables) == environment_of(settings)


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ("KAFKA_ADVERTISED_LISTENERS=A://_{HOSTNAME_COMMAND}:1", "KAFKA_ADVERTISED_LISTENERS has _.*write its result"),
        ("KAFKA_AUTHORIZER_CLASS=a.B", "KAFKA_AUTHORIZER_CLASS: .* did you mean authorizer.class.name"),
        ("KAFKA_CREATE_TOPICS=orders:3", "KAFKA_CREATE_TOPICS has 'orders:3': write name:partitions:replicas"),
        (
            "KAFKA_ZOOKEEPER_CONNECT=z:1 KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=3",
            "through KAFKA_ZOOKEEPER_CONNECT: give each one KAFKA_CONTROLLER_QUORUM_VOTERS",
        ),
    ],
)
def test_a_variable_that_cannot_keep_its_meaning_is_named(tmp_path: Path, variables: str, message: str) -> None:
    with pytest.raises(InvalidSetting, match=message):
        load(tmp_path, variables)


@pytest.mark.parametrize(
    ("variable", "others", "next_step"),
    [
        ("KAFKA_AUTHORIZER_CLASS_NAME=io.confluent.ServerAuthorizer", "", "use that one"),
        ("KAFKA_CFG_SUPER_USERS=User:admin", "", "Set it, or remove this setting"),
        (
            "KAFKA_SASL_ENABLED_MECHANISMS=OAUTHBEARER",
            f"KAFKA_LISTENERS=SASL_PLAINTEXT://127.0.0.1:0 KAFKA_SASL_JAAS_CONFIG={OAUTH_MODULE}\\trequired;",
            "set sasl.oauthbearer.jwks.endpoint.url",
        ),
    ],
)
def test_a_protection_that_is_missing_stops_the_startup_and_names_the_variable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], variable: str, others: str, next_step: str
) -> None:
    variables = f"{variable} {others} KAFKA_LOG_DIRS={tmp_path}"
    assert trio.run(foreground.serve, load(tmp_path, variables), pytest.fail, environment_of(variables)) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"cannot start: {variable.partition('=')[0]}: ")
    assert next_step in line


def test_next_to_zookeeper_the_broker_advertises_its_host_and_not_localhost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {"KAFKA_CFG_ZOOKEEPER_CONNECT": "zookeeper:2181"})
    settings = parse(["--kafka-env"])
    assert (settings["listeners"], settings.get("advertised.listeners")) == ("PLAINTEXT://:9092", None)


def test_bitnamis_variables_stand_in_for_the_login_file_that_its_image_would_write(tmp_path: Path) -> None:
    variables = (
        "KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:1 "
        "KAFKA_OPTS=-Djava.security.auth.login.config=/opt/bitnami/kafka/config/kafka_jaas.conf "
    )
    settings = load(tmp_path, variables + "KAFKA_CLIENT_USERS=ann KAFKA_CLIENT_PASSWORDS=one")
    assert '"user_ann"="one"' in settings["listener.name.sasl_plaintext.plain.sasl.jaas.config"]
    with pytest.raises(InvalidSetting, match="KAFKA_CLIENT_PASSWORDS is not set"):
        load(tmp_path, variables)


@pytest.mark.parametrize("volume", ["kafka", "kafka/data"])
def test_the_data_goes_to_debeziums_and_wurstmeisters_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, volume: str
) -> None:
    monkeypatch.setattr(os.path, "ismount", lambda path: path == tmp_path / volume)
    assert load(tmp_path, "")["log.dirs"] == f"{tmp_path}/kafka/data"


def test_topics_may_have_a_policy_and_another_separator() -> None:
    variables = {"KAFKA_CREATE_TOPICS": "a:3:1\n b:1:2:compact,delete\n", "KAFKA_CREATE_TOPICS_SEPARATOR": r"$'\n'"}
    assert [
        (topic.name, topic.num_partitions, topic.replication_factor, [(c.name, c.value) for c in topic.configs])
        for topic in wanted_topics(variables)
    ] == [("a", 3, 1, []), ("b", 1, 2, [("cleanup.policy", "compact,delete")])]
