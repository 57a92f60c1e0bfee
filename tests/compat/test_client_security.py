"""`ottla.client` connects to Apache Kafka's secured listeners: TLS, mutual TLS, and each SASL mechanism."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
import trustme

from ottla.client import Admin, Consumer, Producer
from ottla.client._network.network import BOOTSTRAP_NODE
from ottla.errors import ErrorCode, KafkaError
from tests.compat.secure_kafka import PASSWORD, SESSION_MS, USER, SecureKafka, secure_kafka, token

pytestmark = [pytest.mark.compat, pytest.mark.anyio]

PASSWORDS = {"sasl_username": USER, "sasl_password": PASSWORD}
LOGINS: dict[str, dict[str, Any]] = {
    "PLAIN": PASSWORDS,
    "SCRAM-SHA-256": PASSWORDS,
    "SCRAM-SHA-512": PASSWORDS,
    "OAUTHBEARER": {"sasl_token": lambda: token(USER)},
}


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureKafka]:
    with secure_kafka(tmp_path_factory.mktemp("secure")) as running:
        yield running


async def round_trip(servers: Any, **security: Any) -> None:
    topic = f"t-{uuid.uuid4()}"
    async with Producer(servers, **security) as producer:
        await producer.send_and_wait(topic, b"a secret")
    async with Consumer(servers, group_id=topic, auto_offset_reset="earliest", **security) as consumer:
        await consumer.subscribe(topic)
        with anyio.fail_after(60):
            async for record in consumer:
                assert record.value == b"a secret"
                break


async def failure(servers: str, **security: Any) -> KafkaError:
    async with Admin(servers, request_timeout_ms=20_000, **security) as admin:
        with pytest.raises(KafkaError) as caught:
            await admin.describe_cluster()
    return caught.value


async def test_tls(kafka: SecureKafka) -> None:
    await round_trip(kafka.servers["SSL"], security_protocol="SSL", ssl_ca_pem=kafka.ca)


async def test_mutual_tls(kafka: SecureKafka) -> None:
    await round_trip(
        kafka.servers["MUTUAL"],
        security_protocol="SSL",
        ssl_ca_pem=kafka.ca,
        ssl_certificate_pem=kafka.certificate,
    )


@pytest.mark.parametrize("protocol", ["SASL_PLAINTEXT", "SASL_SSL"])
@pytest.mark.parametrize("mechanism", LOGINS)
async def test_sasl(kafka: SecureKafka, protocol: str, mechanism: str) -> None:
    tls = {"ssl_ca_pem": kafka.ca} if protocol == "SASL_SSL" else {}
    login = LOGINS[mechanism]
    await round_trip(kafka.servers[protocol], security_protocol=protocol, sasl_mechanism=mechanism, **tls, **login)


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "OAUTHBEARER"])
async def test_a_session_is_renewed_before_it_ends(kafka: SecureKafka, mechanism: str) -> None:
    servers = kafka.servers["SASL_PLAINTEXT"]
    how: dict[str, Any] = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": mechanism}
    async with Admin(servers, **how, **LOGINS[mechanism]) as admin:
        connection = await admin.network.connection(BOOTSTRAP_NODE)
        ends_s = time.monotonic() + 2.5 * SESSION_MS / 1000
        while time.monotonic() < ends_s:
            await admin.network.refresh(())
            await anyio.sleep(0.05)
        assert await admin.network.connection(BOOTSTRAP_NODE) is connection
        assert not connection.is_closed


async def test_settings_of_java_clients(kafka: SecureKafka, tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text(kafka.ca)
    login = f'org.apache.kafka.common.security.scram.ScramLoginModule required username="{USER}" password="{PASSWORD}";'
    await round_trip(
        {
            "bootstrap.servers": kafka.servers["SASL_SSL"],
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(tmp_path / "ca.pem"),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.jaas.config": login,
        }
    )


async def test_settings_of_librdkafka(kafka: SecureKafka, tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text(kafka.ca)
    await round_trip(
        {
            "bootstrap.servers": kafka.servers["SASL_SSL"],
            "security.protocol": "sasl_ssl",
            "ssl.ca.location": str(tmp_path / "ca.pem"),
            "sasl.mechanisms": "PLAIN",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }
    )


# Failures are reported clearly and quickly


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
async def test_a_wrong_password(kafka: SecureKafka, mechanism: str) -> None:
    login = {"sasl_username": USER, "sasl_password": "wrong"}
    servers = kafka.servers["SASL_PLAINTEXT"]
    error = await failure(servers, security_protocol="SASL_PLAINTEXT", sasl_mechanism=mechanism, **login)
    assert error.code is ErrorCode.SASL_AUTHENTICATION_FAILED
    assert f"{servers} rejected this client" in str(error)


async def test_a_token_that_is_over(kafka: SecureKafka) -> None:
    how = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "OAUTHBEARER"}
    error = await failure(kafka.servers["SASL_PLAINTEXT"], **how, sasl_token=token(USER, lifetime_s=-3600))
    assert error.code is ErrorCode.SASL_AUTHENTICATION_FAILED
    assert "token" in str(error)


async def test_a_broker_that_is_not_trusted(kafka: SecureKafka) -> None:
    unknown_member = trustme.CA().cert_pem.bytes().decode()
    error = await failure(kafka.servers["SSL"], security_protocol="SSL", ssl_ca_pem=unknown_member)
    assert "has a certificate that is not trusted" in str(error)


async def test_a_client_without_a_certificate(kafka: SecureKafka) -> None:
    error = await failure(kafka.servers["MUTUAL"], security_protocol="SSL", ssl_ca_pem=kafka.ca)
    assert "certificate" in str(error)


async def test_tls_where_there_is_none(kafka: SecureKafka) -> None:
    error = await failure(kafka.servers["PLAINTEXT"], security_protocol="SSL", ssl_ca_pem=kafka.ca)
    assert "is a plaintext listener" in str(error)


async def test_no_tls_where_there_is(kafka: SecureKafka) -> None:
    error = await failure(kafka.servers["SSL"])
    assert "expects TLS" in str(error)


@pytest.mark.parametrize("anyio_backend", ["asyncio", pytest.param("trio", marks=pytest.mark.soak)])
async def test_no_sasl_where_it_is_needed(kafka: SecureKafka) -> None:
    error = await failure(kafka.servers["SASL_PLAINTEXT"])
    assert "sasl_mechanism" in str(error)


# Security administration


async def test_users_and_quotas(kafka: SecureKafka) -> None:
    async with Admin(kafka.servers["PLAINTEXT"]) as admin:
        name = f"u-{uuid.uuid4()}"
        await admin.access.set_password(name, "pass")
        assert await admin.access.users(name) == {name: {"SCRAM-SHA-512": 8192}}
        await admin.access.set_quotas({"user": name}, {"producer_byte_rate": 1e9})
        with anyio.fail_after(30):  # Kafka's brokers apply a change after the response
            while (("user", name),) not in (quotas := await admin.access.quotas()):
                await anyio.sleep(0.05)
        assert quotas[(("user", name),)] == {"producer_byte_rate": 1e9}
        how: dict[str, Any] = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "SCRAM-SHA-512"}
        await round_trip(kafka.servers["SASL_PLAINTEXT"], **how, sasl_username=name, sasl_password="pass")
        await admin.access.set_quotas({"user": name}, {"producer_byte_rate": None})
        await admin.access.delete_user(name)

        async def wait_until_gone() -> None:
            while await admin.access.users(name):
                await anyio.sleep(0.05)

        with anyio.fail_after(30), pytest.raises(KafkaError) as caught:
            await wait_until_gone()
        assert caught.value.code is ErrorCode.RESOURCE_NOT_FOUND
        with pytest.raises(KafkaError) as caught:
            await admin.access.acls()
        assert caught.value.code is ErrorCode.SECURITY_DISABLED
