"""Sinks, mirrors and converters apply a security setting or reject it, so that none is silently ignored."""

import pytest

from ottla.connect import plugins
from ottla.connect.api import ConfigError, Secret
from ottla.connect.connectors.email import EmailConfig
from ottla.connect.connectors.http_sink import HttpConfig
from ottla.connect.schema_converters import RegistryConfig
from ottla.connect.settings import rejections


def rejected(connector: str, name: str) -> list[str]:
    config_type = plugins.find(connector, "source", "sink").load().config_type
    return [error.name for error in rejections(config_type, {name: "true"})]


@pytest.mark.parametrize(
    ("connector", "name"),
    [
        ("HttpSink", "ssl.truststore.location"),
        ("HttpSink", "https.ssl.keystore.location"),
        ("HttpSink", "oauth2.client.secret"),
        ("PrometheusSink", "ssl.ca.location"),
        ("OpenTelemetrySink", "bearer.auth.token"),
        ("OpenSearchSink", "ssl.truststore.location"),
        ("OpenSearchSink", "connection.ssl.truststore.location"),
        ("EmailSink", "mail.smtp.starttls.enable"),
        ("EmailSink", "tls"),
        ("S3Sink", "s3.credentials.provider.sts.role.arn"),
        ("S3Sink", "s3.sse.kms.key.id"),
        ("HdfsSink", "ssl.truststore.location"),
        ("IcebergSink", "iceberg.catalog.s3.sse.type"),
        ("MirrorSource", "security.protocol"),
        ("MirrorSource", "source.consumer.security.protocol"),
        ("MirrorCheckpoint", "source.admin.ssl.truststore.location"),
        ("MirrorSource", "source.cluster.ssl.enabled.protocols"),
    ],
)
def test_an_unknown_security_setting_is_rejected_once(connector: str, name: str) -> None:
    assert rejected(connector, name) == [name]


@pytest.mark.parametrize(
    ("connector", "name"),
    [
        ("HttpSink", "ssl.ca"),
        ("HttpSink", "consumer.override.ssl.truststore.location"),
        ("HttpSink", "value.converter.basic.auth.user.info"),
        ("EmailSink", "transforms.token.type"),
        ("S3Sink", "confluent.topic.security.protocol"),
        ("MirrorSource", "source.cluster.security.protocol"),
        ("MirrorSource", "target.cluster.ssl.truststore.location"),
        ("MirrorSource", "producer.override.sasl.mechanism"),
    ],
)
def test_known_settings_and_those_of_other_parts_are_accepted(connector: str, name: str) -> None:
    assert rejected(connector, name) == []


def test_a_converter_rejects_a_trust_store_that_it_would_not_use() -> None:
    texts = {"ssl.truststore.location": "ca.pem", "schema.registry.ssl.truststore.type": "pem"}
    assert [error.name for error in rejections(RegistryConfig, texts)] == ["ssl.truststore.location"]


def test_half_of_a_security_configuration_is_rejected() -> None:
    with pytest.raises(ConfigError, match="no effect without TLS"):
        EmailConfig(host="localhost", sender="a@example.org", to=("b@example.org",), ssl_ca="ca.pem")
    with pytest.raises(ConfigError, match="no effect without user"):
        HttpConfig(url="https://localhost", password=Secret("secret"))
