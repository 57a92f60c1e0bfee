"""confluent-kafka's serializers, unmodified, with `ottla registry`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.rpc.status_pb2 import Status

from ottla.client import serializers
from ottla.testing.broker import EmbeddedBroker
from tests.kit.console import serving

pytestmark = pytest.mark.compat

USER = {"type": "record", "name": "User", "fields": [{"name": "age", "type": "int"}]}


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    data: Path = tmp_path_factory.mktemp("registry") / "data"
    with EmbeddedBroker(data) as broker, serving("registry", "-b", broker.bootstrap_servers) as url:
        yield url


@pytest.fixture(scope="module")
def client(url: str) -> SchemaRegistryClient:
    return SchemaRegistryClient({"url": url})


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
    assert "repeated .google.protobuf.Any details = 3;" in client.get_latest_version("protobuf-value").schema.schema_str
