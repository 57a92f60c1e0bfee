"""The variables and mounted files of Apache's, Confluent's and Bitnami's images become settings."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ottla._auth.jaas import PLAIN_MODULE, SCRAM_MODULE, parse_login
from ottla.broker.command_line import parse
from ottla.broker.config.sources import InvalidSetting
from ottla.broker.container.environment import load_container_settings

SASL = {
    "KAFKA_CFG_LISTENERS": "CLIENT://:9092,INTERNAL://:9094,CONTROLLER://:9093",
    "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENT:SASL_PLAINTEXT,INTERNAL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "INTERNAL",
}


def load(root: Path, **environment: str) -> tuple[dict[str, str], list[str]]:
    return load_container_settings(file=None, environment=environment, assignments=(), root=root)


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_variables_without_an_effect_are_named_and_set_nothing(tmp_path: Path) -> None:
    unused = ["KAFKA_CFG_ZOOKEEPER_CONNECT", "KAFKA_HEAP_OPTS", "KAFKA_OPTS", "KAFKA_PORT", "KAFKA_SSL_KEY_CREDENTIALS"]
    used = {"KAFKA_NODE_ID": "3", "KAFKA_CFG_NUM_PARTITIONS": "6", "CLUSTER_ID": "abc", "PATH": "/bin"}
    assert load(tmp_path, **used, **dict.fromkeys(unused, "x")) == (
        {"node.id": "3", "num.partitions": "6", "ottla.cluster.id": "abc"},
        unused,
    )


def test_later_sources_win(tmp_path: Path) -> None:
    keys = ("node.id", "num.partitions", "log.retention.ms", "log.segment.bytes")
    write(tmp_path / "mnt/shared/config/server.properties", "".join(f"{key}=1\n" for key in keys))
    names = [key.upper().replace(".", "_") for key in keys]
    environment = {f"KAFKA_{n}": "2" for n in names[1:]} | {f"KAFKA_CFG_{n}": "3" for n in names[2:]}
    settings, unused = load(tmp_path, **environment, OTTLA_LOG_SEGMENT_BYTES="4")
    assert [settings[key] for key in keys] == ["1", "2", "3", "4"]
    assert unused == ["KAFKA_LOG_RETENTION_MS", "KAFKA_LOG_SEGMENT_BYTES"]


@pytest.mark.parametrize("listener", ["SASL_HOST", "SASL__HOST", "SASL___HOST"])
@pytest.mark.parametrize("mechanism", ["SCRAM___SHA___256", "SCRAM__SHA__256", "SCRAM_SHA_256", "SCRAM-SHA-256"])
def test_every_spelling_of_a_listener_and_a_mechanism_is_understood(
    tmp_path: Path, listener: str, mechanism: str
) -> None:
    name = f"KAFKA_LISTENER_NAME_{listener}_{mechanism}_SASL_JAAS_CONFIG"
    settings, unused = load(tmp_path, KAFKA_LISTENERS="SASL://:1,SASL_HOST://:2", **{name: "m required;"})
    assert (settings["listener.name.sasl_host.scram-sha-256.sasl.jaas.config"], unused) == ("m required;", [])


@pytest.mark.parametrize("separator", [" \\\n  ", "\n  ", " "])
def test_a_value_may_have_several_lines(tmp_path: Path, separator: str) -> None:
    text = separator.join((f"{PLAIN_MODULE} required", 'user_a="b";\n'))
    assert parse_login(load(tmp_path, KAFKA_SASL_JAAS_CONFIG=text)[0]["sasl.jaas.config"]).options == {"user_a": "b"}


def test_an_empty_variable_counts_only_where_empty_is_a_value(tmp_path: Path) -> None:
    names = ("KAFKA_ADVERTISED_LISTENERS", "KAFKA_NUM_PARTITIONS", "KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM")
    settings, _ = load(tmp_path, **dict.fromkeys(names, ""), KAFKA_BROKER_ID="-1", CLUSTER_ID="")
    assert settings == {"ssl.endpoint.identification.algorithm": ""}


def test_listeners_follow_from_the_advertised_ones(tmp_path: Path) -> None:
    settings, _ = load(tmp_path, KAFKA_ADVERTISED_LISTENERS="A://kafka:29092,B://[::1]:9092")
    assert settings["listeners"] == "A://:29092,B://:9092"


def test_initial_controllers_are_the_voters(tmp_path: Path) -> None:
    settings, unused = load(tmp_path, KAFKA_INITIAL_CONTROLLERS="0@a:9093:bPOgxIqaRYKl0aSQ,1@b:9093:xlBkrp5SQ")
    assert (settings, unused) == ({"controller.quorum.voters": "0@a:9093,1@b:9093"}, [])


def test_cluster_ids_must_agree(tmp_path: Path) -> None:
    with pytest.raises(InvalidSetting, match="KAFKA_KRAFT_CLUSTER_ID is b"):
        load(tmp_path, CLUSTER_ID="a", KAFKA_KRAFT_CLUSTER_ID="b")


def test_the_data_goes_to_the_mounted_volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "log.dirs" not in load(tmp_path)[0]
    (tmp_path / "var/lib/kafka/data").mkdir(parents=True)
    assert load(tmp_path)[0]["log.dirs"] == f"{tmp_path}/var/lib/kafka/data"
    monkeypatch.setattr(os.path, "ismount", lambda path: path == tmp_path / "bitnami")
    assert load(tmp_path)[0]["log.dirs"] == f"{tmp_path}/bitnami/kafka/data"
    assert load(tmp_path, KAFKA_LOG_DIRS="/data")[0]["log.dirs"] == "/data"


def test_without_variables_a_published_port_works(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("KAFKA_")]:
        monkeypatch.delenv(name)
    settings = parse(["--kafka-env"])
    assert settings["listeners"] == "PLAINTEXT://:9092"
    assert settings["advertised.listeners"] == "PLAINTEXT://localhost:9092"
    monkeypatch.setenv("KAFKA_NUM_PARTITIONS", "5")
    assert "num.partitions" not in parse([])


def test_a_request_for_mutual_tls_holds_wherever_the_key_store_is(tmp_path: Path) -> None:
    environment = {"KAFKA_LISTENERS": "SSL://:9093", "KAFKA_CFG_SSL_KEYSTORE_LOCATION": "/certs/node.jks"}
    settings, unused = load(tmp_path, **environment, KAFKA_TLS_CLIENT_AUTH="required")
    assert (settings["ssl.client.auth"], unused) == ("required", [])


def test_stores_and_their_passwords_come_from_the_secrets_folder(tmp_path: Path) -> None:
    write(tmp_path / "etc/kafka/secrets/password", "secret\n")
    environment = {"KAFKA_LISTENERS": "SSL://:9093", "KAFKA_SSL_KEYSTORE_FILENAME": "node.jks"}
    settings, unused = load(tmp_path, **environment, KAFKA_SSL_KEYSTORE_CREDENTIALS="password")
    assert settings["ssl.keystore.location"] == f"{tmp_path}/etc/kafka/secrets/node.jks"
    assert (settings["ssl.keystore.password"], unused) == ("secret", [])
    with pytest.raises(InvalidSetting, match=r"KAFKA_SSL_KEY_CREDENTIALS names .*missing, which cannot be read"):
        load(tmp_path, **environment, KAFKA_SSL_KEY_CREDENTIALS="missing")


def test_bitnamis_certificates_require_those_of_clients_by_default(tmp_path: Path) -> None:
    for name in ("keystore.pem", "keystore.key", "truststore.pem"):
        write(tmp_path / f"opt/bitnami/kafka/config/certs/kafka.{name}", name)
    settings, unused = load(tmp_path, KAFKA_CFG_LISTENERS="SSL://:1", KAFKA_TLS_TYPE="pem")
    assert (settings["ssl.keystore.key"], settings["ssl.client.auth"], unused) == ("keystore.key", "required", [])
    assert settings["ssl.truststore.location"].endswith("/certs/kafka.truststore.pem")


def test_the_jaas_file_of_the_jvm_gives_each_listener_its_logins(tmp_path: Path) -> None:
    file = write(
        tmp_path / "jaas.conf",
        f"""KafkaServer {{ {SCRAM_MODULE} required; // comment
            {PLAIN_MODULE} required user_a="x;y"; }};
            b.KafkaServer {{ {PLAIN_MODULE} required user_b="z"; }};
            Client {{ {PLAIN_MODULE} required user_c="z"; }};""",
    )
    settings, unused = load(
        tmp_path,
        KAFKA_LISTENERS="A://:1,B://:2",
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP="A:SASL_PLAINTEXT,B:SASL_PLAINTEXT",
        KAFKA_SASL_ENABLED_MECHANISMS="PLAIN",
        KAFKA_OPTS=f"-Djava.security.auth.login.config={file}",
    )
    logins = [parse_login(settings[f"listener.name.{name}.plain.sasl.jaas.config"]).options for name in "ab"]
    assert (logins, unused) == ([{"user_a": "x;y"}, {"user_b": "z"}], [])


def test_bitnamis_users_become_logins(tmp_path: Path) -> None:
    file = write(tmp_path / "passwords", 'one,t"wo\n')
    users = {"KAFKA_CLIENT_USERS": "a,b", "KAFKA_CLIENT_PASSWORDS_FILE": str(file)}
    settings, unused = load(tmp_path, **SASL, **users, KAFKA_INTER_BROKER_PASSWORD="three")
    client, internal = (
        parse_login(settings[f"listener.name.{name}.plain.sasl.jaas.config"]).options for name in ("client", "internal")
    )
    assert (client, unused) == ({"user_a": "one", "user_b": 't"wo'}, [])
    assert internal == client | {"username": "user", "password": "three", "user_user": "three"}


@pytest.mark.parametrize(
    ("environment", "message"),
    [
        ({}, "KAFKA_CLIENT_PASSWORDS is not set"),
        ({"KAFKA_CLIENT_USERS": "a,b", "KAFKA_CLIENT_PASSWORDS": "x"}, "one password for each"),
        (
            {"KAFKA_CLIENT_USERS": "a", "KAFKA_CLIENT_PASSWORDS": "x", "KAFKA_CFG_PROCESS_ROLES": "broker"},
            "KAFKA_INTER_BROKER_PASSWORD is not set",
        ),
    ],
)
def test_there_are_no_default_passwords(tmp_path: Path, environment: dict[str, str], message: str) -> None:
    with pytest.raises(InvalidSetting, match=message):
        load(tmp_path, **SASL, **environment)
