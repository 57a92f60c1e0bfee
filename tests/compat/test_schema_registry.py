"""confluent-kafka's serializers, unmodified, with `ottla registry`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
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
from ottla._schemas.formats.protobuf_codec import ProtobufCodec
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


@dataclass
class Payment:
    payer: str
    amount: Decimal
    at: datetime
    note: str | None = None


PAYMENT = Payment("ann", Decimal("12.5"), datetime(2026, 1, 2, 3, 4, 5, 6, UTC))


def test_avro_of_a_class_in_both_directions(client: SchemaRegistryClient, url: str) -> None:
    ours, at = serializers.avro(url, Payment, subject="a-payments-value"), context("a-payments")
    assert AvroDeserializer(client)(written := ours.serialize(PAYMENT), at) == vars(PAYMENT)
    theirs = AvroSerializer(client, client.get_latest_version("a-payments-value").schema.schema_str)
    assert theirs(vars(PAYMENT), at) == written
    assert ours.deserialize(written) == PAYMENT


def test_json_schema_of_a_class_in_both_directions(client: SchemaRegistryClient, url: str) -> None:
    ours, at = serializers.json_schema(url, Payment, subject="j-payments-value"), context("j-payments")
    value = JSONDeserializer(None, schema_registry_client=client)(ours.serialize(PAYMENT), at)
    assert value == {"payer": "ann", "amount": "12.5", "at": "2026-01-02T03:04:05.000006Z", "note": None}
    written = JSONSerializer(client.get_latest_version("j-payments-value").schema.schema_str, client)(value, at)
    assert (ours.deserialize(written), serializers.registered(url).deserialize(written)) == (PAYMENT, value)


def test_protobuf_of_a_class_in_both_directions(client: SchemaRegistryClient, url: str) -> None:
    ours, at = serializers.protobuf(url, Payment, subject="p-payments-value"), context("p-payments")
    data = ours.serialize(PAYMENT)
    text = client.get_latest_version("p-payments-value", fmt="serialized").schema.schema_str
    generated = message_factory.GetMessageClass(ProtobufCodec({"": text}).message_type([0]))
    message = ProtobufDeserializer(generated, None, client)(data, at)
    assert (message.payer, message.at.ToDatetime(UTC), message.HasField("note")) == ("ann", PAYMENT.at, False)
    assert ours.deserialize(ProtobufSerializer(generated, client)(message, context("p-copies"))) == PAYMENT


def test_generated_protobuf_classes_in_both_directions(client: SchemaRegistryClient, url: str) -> None:
    pool = descriptor_pool.DescriptorPool()
    base = descriptor_pb2.FileDescriptorProto(name="shop/base.proto", package="shop", syntax="proto3")
    base.message_type.add(name="Item").field.add(name="name", number=1, type="TYPE_STRING")
    file = descriptor_pb2.FileDescriptorProto(name="cart.proto", syntax="proto3", dependency=[base.name])
    file.message_type.add(name="First")
    file.message_type.add(name="Cart").nested_type.add(name="Line").field.add(
        name="item", number=1, type="TYPE_MESSAGE", type_name=".shop.Item"
    )
    for one in (base, file):
        pool.AddSerializedFile(one.SerializeToString())
    line = message_factory.GetMessageClass(pool.FindMessageTypeByName("Cart.Line"))
    ours, value = serializers.protobuf(url, line, subject="carts-value"), line(item={"name": "tea"})
    data = ours.serialize(value)
    assert ProtobufDeserializer(line, None, client)(data, context("carts")) == value
    assert ProtobufSerializer(line, client)(value, context("carts")) == data
    assert (ours.deserialize(data), serializers.registered(url).deserialize(data)) == (value, {"item": {"name": "tea"}})
