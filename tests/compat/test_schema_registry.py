"""confluent-kafka's serializers, unmodified, with `ottla registry`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.rpc.status_pb2 import Status
from google.type import money_pb2
from joserfc import jwt
from joserfc.jwk import ECKey

from ottla._config.properties import format_properties
from ottla.client import serializers
from ottla.testing.broker import EmbeddedBroker
from tests.kit.certificates import Authority
from tests.kit.console import serving

pytestmark = pytest.mark.compat

USER = {"type": "record", "name": "User", "fields": [{"name": "age", "type": "int"}]}


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    data: Path = tmp_path_factory.mktemp("registry") / "data"
    with EmbeddedBroker(data) as broker, serving("registry", "-b", broker.bootstrap_servers) as url:
        yield url


@pytest.fixture(scope="module")
def client(url: str) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": url}) as opened:
        yield opened


def context(topic: str) -> SerializationContext:
    return SerializationContext(topic, MessageField.VALUE)


def test_avro(client: SchemaRegistryClient, url: str) -> None:
    written = AvroSerializer(client, json.dumps(USER))({"age": 7}, context("avro"))
    assert AvroDeserializer(client)(written, context("avro")) == {"age": 7}
    assert json.loads(client.get_latest_version("avro-value").schema.schema_str) == USER
    ours = serializers.avro(url, USER, subject="avro-value")
    assert (ours.serialize({"age": 7}), ours.deserialize(written)) == (written, {"age": 7})


def test_json_schema(client: SchemaRegistryClient) -> None:
    schema = json.dumps({"title": "User", "type": "object", "properties": {"age": {"type": "integer"}}})
    written = JSONSerializer(schema, client)({"age": 7}, context("json"))
    assert JSONDeserializer(None, schema_registry_client=client)(written, context("json")) == {"age": 7}


def test_protobuf_with_an_import(client: SchemaRegistryClient) -> None:
    new_format = {"use.deprecated.format": False}
    written = ProtobufSerializer(Status, client, new_format)(Status(code=7), context("protobuf"))
    assert ProtobufDeserializer(Status, new_format, client)(written, context("protobuf")).code == 7
    assert "repeated google.protobuf.Any details = 3;" in client.get_latest_version("protobuf-value").schema.schema_str


def test_serializers_log_in_over_https(tmp_path: Path) -> None:
    authority, key = Authority(tmp_path), ECKey.generate_key("P-256")
    (tmp_path / "users").write_text("alice: secret,developer\n")
    (tmp_path / "jaas").write_text(
        f'SR {{ org.eclipse.jetty.PropertyFileLoginModule required file="{tmp_path}/users"; }};'
    )
    (tmp_path / "jwks").write_text(json.dumps({"keys": [key.as_dict(private=False)]}))
    token = jwt.encode({"alg": "ES256"}, {"sub": "job", "exp": 2**32}, key)
    settings = {
        "listeners": "https://127.0.0.1:0",
        "ssl.keystore.location": authority.issue("registry"),
        "authentication.method": "BASIC",
        "authentication.realm": "SR",
        "authentication.roles": "developer",
        "java.security.auth.login.config": str(tmp_path / "jaas"),
        "oauthbearer.jwks.endpoint.url": (tmp_path / "jwks").as_uri(),
    }
    basic = {"basic.auth.user.info": "alice:secret"}
    bearer = {"bearer.auth.credentials.source": "STATIC_TOKEN", "bearer.auth.token": token}
    bearer |= {"bearer.auth.logical.cluster": "c", "bearer.auth.identity.pool.id": "p"}
    trust = {"ssl.ca.location": authority.trust_store}
    with EmbeddedBroker(tmp_path / "data") as broker:
        settings["kafkastore.bootstrap.servers"] = f"PLAINTEXT://{broker.bootstrap_servers}"
        (tmp_path / "registry.properties").write_text(format_properties(settings))
        with serving("registry", "--config", str(tmp_path / "registry.properties")) as url:
            for login in (basic, bearer):
                with SchemaRegistryClient({"url": url, **trust, **login}) as theirs:
                    written = AvroSerializer(theirs, json.dumps(USER))({"age": 7}, context("secured"))
                assert serializers.avro(url, registry_config=trust | login).deserialize(written) == {"age": 7}
            with (
                SchemaRegistryClient({"url": url, **trust}) as anonymous,
                pytest.raises(SchemaRegistryError) as rejected,
            ):
                anonymous.get_subjects()
            assert rejected.value.http_status_code == 401


def test_protobuf_with_a_built_in_import(client: SchemaRegistryClient) -> None:
    file = descriptor_pb2.FileDescriptorProto(
        name="offer.proto", syntax="proto3", dependency=[money_pb2.DESCRIPTOR.name]
    )
    file.message_type.add(name="Offer").field.add(name="price", number=1, type_name=".google.type.Money")
    described = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    offer = message_factory.GetMessageClass(described.message_types_by_name["Offer"])
    written = ProtobufSerializer(offer, client)(offer(price=money_pb2.Money(units=7)), context("offers"))
    assert ProtobufDeserializer(offer, None, client)(written, context("offers")).price.units == 7
