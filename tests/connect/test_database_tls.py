"""A database connector applies a TLS setting or rejects it. Ignoring one would send the password in clear."""

import pytest

from ottla.connect import plugins
from ottla.connect.connectors.sql_sink.config import UpsertConfig
from ottla.connect.connectors.sql_sink.target import _settings
from ottla.connect.settings import InvalidConfig, read_config, rejections
from tests.kit.packages import import_where_declared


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
