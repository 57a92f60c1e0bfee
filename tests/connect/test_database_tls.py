"""A database connector applies a TLS setting or rejects it. Ignoring one would send the password in clear."""

import ssl
from pathlib import Path

import pytest
import redis
import trustme

from ottla.connect import plugins
from ottla.connect.connectors.redis import RedisConfig, _connect
from ottla.connect.connectors.sql_sink.config import UpsertConfig
from ottla.connect.connectors.sql_sink.target import _settings
from ottla.connect.settings import InvalidConfig, read_config, rejections
from tests.kit.packages import import_where_declared
from tests.kit.recorders import recording_http


def rejected(connector: str, name: str, text: str) -> list[str]:
    config_type = plugins.find(connector, "source", "sink").load().config_type
    return [error.name for error in rejections(config_type, {name: text})]


@pytest.mark.parametrize(
    ("connector", "name"),
    [
        ("Postgres", "database.ssl.mode"),
        ("Postgres", "database.ssl"),
        ("Postgres", "driver.sslmode"),
        ("Postgres", "driver.channelBinding"),
        ("MySql", "database.sslmode"),
        ("MySql", "database.requireSSL"),
        ("MySql", "database.ssl.truststore"),
        ("MongoDb", "mongodb.tls"),
        ("Oracle", "driver.oracle.net.encryption_client"),
        ("CassandraSource", "cassandra.ssl.enabled"),
        ("RedisStreamSource", "redis.ssl"),
        ("SqlSink", "connection.sslmode"),
        ("io.debezium.connector.jdbc.JdbcSinkConnector", "connection.sslmode"),
    ],
)
def test_an_unknown_tls_setting_is_rejected(connector: str, name: str) -> None:
    if connector == "CassandraSource":
        import_where_declared("cassandra")
    assert rejected(connector, name, "true") == [name]


@pytest.mark.parametrize(
    ("connector", "name", "text"),
    [
        ("Postgres", "database.sslmode", "verify-full"),
        ("MySql", "database.useSSL", "false"),
        ("MySql", "database.history.producer.ssl.protocol", "TLS"),
        ("MongoDb", "mongodb.ssl.invalid.hostname.allowed", "false"),
        ("SqlSink", "consumer.override.ssl.protocol", "TLS"),
    ],
)
def test_other_settings_are_accepted(connector: str, name: str, text: str) -> None:
    assert rejected(connector, name, text) == []


@pytest.mark.parametrize(
    ("scheme", "option"),
    [
        ("postgresql", "sslMode=verify-full"),
        ("postgresql", "ssl=1"),
        ("postgresql", "ssl"),
        ("postgresql", "gssencmode=require"),
        ("postgresql", "host=other"),
        ("mysql", "sslmode=verify-full"),
        ("mysql", "ssl-mode=VERIFY_IDENTITY"),
        ("mysql", "requireSSL=TRUE"),
        ("jdbc:mariadb", "serverSslCert=ca.pem"),
    ],
)
def test_the_sql_sink_rejects_a_url_option_that_it_would_ignore(scheme: str, option: str) -> None:
    with pytest.raises(InvalidConfig, match=f"the option {option.partition('=')[0]} of connection.url"):
        read_config(UpsertConfig, {"connection.url": f"{scheme}://h/d?{option}"})


def test_the_sql_sink_applies_the_options_that_it_accepts() -> None:
    url = "postgresql://h/d?ssl=true&channel_binding=require&require_auth=scram-sha-256&socketTimeout=5"
    found = _settings(read_config(UpsertConfig, {"connection.url": url}), is_mysql=False)
    expected = {"sslmode": "verify-full", "channel_binding": "require", "require_auth": "scram-sha-256"}
    assert found.items() >= expected.items()

    for use_ssl in (True, False):
        url = f"jdbc:mysql://h/d?useSSL={str(use_ssl).lower()}&allowPublicKeyRetrieval=true&serverTimezone=UTC"
        assert ("ssl" in _settings(read_config(UpsertConfig, {"connection.url": url}), is_mysql=True)) is use_ssl


@pytest.mark.parametrize(("name", "is_accepted"), [("127.0.0.1", True), ("other.example", False)], ids=["own", "other"])
def test_the_redis_source_checks_the_name_in_a_certificate(tmp_path: Path, name: str, is_accepted: bool) -> None:
    """The server responds in HTTP, so a command fails in either case."""
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name).configure_cert(context)
    authority.cert_pem.write_to_path(trusted := tmp_path / "ca.pem")
    with recording_http(context=context) as server:
        uri = f"{server.address.replace('https', 'rediss')}?ssl_ca_certs={trusted}"
        config = read_config(RedisConfig, {"redis.uri": uri, "redis.stream.name": "s"})
        with _connect(config) as client, pytest.raises(redis.RedisError) as raised:
            client.ping()
    assert ("certificate verify failed" not in str(raised.value)) is is_accepted
