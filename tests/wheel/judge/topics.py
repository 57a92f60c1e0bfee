"""The judge's topics: schemas that other projects have published, and how confluent-kafka writes them.

The packages are only read as data. `make published-schemas` installs them without their dependencies.
"""

from __future__ import annotations

import json
import random
import re
import runpy
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Literal
from urllib.parse import urljoin

import fastavro
import yaml
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext

from tests.wheel.environment import ROOT
from tests.wheel.judge import messages

PUBLISHED: Final = ROOT / ".tools/published"
_MESSAGES: Final = {
    "otel_logs": "opentelemetry.proto.logs.v1.logs_pb2.LogsData",
    "otel_metrics": "opentelemetry.proto.metrics.v1.metrics_pb2.MetricsData",
    "otel_traces": "opentelemetry.proto.trace.v1.trace_pb2.TracesData",
    "google_status": "google.rpc.status_pb2.Status",
    "google_attributes": "google.rpc.context.attribute_context_pb2.AttributeContext",
    "google_distribution": "google.api.distribution_pb2.Distribution",
    "google_date_time": "google.type.datetime_pb2.DateTime",
    "google_quota_failure": "google.rpc.error_details_pb2.QuotaFailure",
}


@dataclass(frozen=True)
class Topic:
    """Values to write. `schema` is JSON, or a message class. A `plain` topic has JSON without a schema."""

    name: str
    format: Literal["avro", "json", "plain", "protobuf"]
    schema: Any
    values: list[Any]
    references: dict[str, Any] = field(default_factory=dict)
    """The JSON Schemas that `schema` may refer to, by their ids."""

    @property
    def expected(self) -> list[Any]:
        """The values as the format's own library reads them."""
        return list(map(messages.as_python, self.values)) if self.format == "protobuf" else self.values

    def as_plain(self) -> Topic:
        return replace(self, name=f"plain_{self.name}", format="plain", schema=None, references={})

    def serializer(self, registry: SchemaRegistryClient) -> Callable[[Any], bytes]:
        serialize: Any
        match self.format:
            case "plain":
                return lambda value: json.dumps(value).encode()
            case "avro":
                serialize = AvroSerializer(registry, json.dumps(self.schema))
            case "json":
                serialize = JSONSerializer(_with_references(self.schema, self.references, registry), registry)
            case "protobuf":
                serialize = ProtobufSerializer(self.schema, registry)
        return lambda value: serialize(value, SerializationContext(self.name, "value"))


def _with_references(document: Any, others: dict[str, Any], registry: SchemaRegistryClient) -> Schema:
    """Register the documents that a JSON Schema refers to, each under its id."""
    text = json.dumps(document)
    references = []
    for target in sorted(set(re.findall(r'"\$ref": "([^"#]+)', text))):
        name = urljoin(document.get("$id", ""), target)
        subject = re.sub(r"\W", "_", name)
        registry.register_schema(subject, _with_references(others[name], others, registry))
        references.append(SchemaReference(name, subject, 1))
    return Schema(text, "JSON", references)


def _name(*parts: str) -> str:
    return re.sub(r"\W", "_", "_".join(parts)).lower()


def sentry() -> Iterator[Topic]:
    """Yield a topic for each JSON Schema of Sentry's, with the examples of all topics that use it."""
    package = PUBLISHED / "sentry_kafka_schemas"
    examples: dict[str, set[Path]] = {}
    for file in sorted(package.glob("topics/*.yaml")):
        for version in yaml.safe_load(file.read_text())["schemas"]:
            if version["type"] == "json":
                files = (one for folder in version["examples"] for one in package.glob(f"examples/{folder}/*.json"))
                examples.setdefault(version["resource"], set()).update(files)
    schemas = {f"file://{file.name}": _schema_of_sentry(file) for file in package.glob("schemas/*.json")}
    for resource, found in examples.items():
        if values := [json.loads(file.read_text()) for file in sorted(found)]:
            name = _name("sentry", resource.partition(".")[0])
            yield Topic(name, "json", schemas[f"file://{resource}"], values, schemas)


def _schema_of_sentry(file: Path) -> Any:
    """One schema refers to itself by its file's name, which a registry cannot express."""
    return json.loads(file.read_text().replace(f'"file://{file.name}#', '"#'))


def gcn() -> Iterator[Topic]:
    """Yield a topic for each schema of NASA's General Coordinates Network that has examples."""
    package = PUBLISHED / "node_modules/@nasa-gcn/schema/gcn"
    schemas = {(one := json.loads(file.read_text()))["$id"]: one for file in sorted(package.rglob("*.schema.json"))}
    examples: dict[str, list[Any]] = {}
    for file in sorted(package.rglob("*.example.json")):
        value = json.loads(file.read_text())
        examples.setdefault(value["$schema"], []).append(value)
    for schema_id, values in examples.items():
        path = schema_id.rpartition("/gcn/")[2].removeprefix("notices/").removesuffix(".schema.json")
        yield Topic(_name("gcn", path), "json", schemas[schema_id], values, schemas)


def rubin() -> Iterator[Topic]:
    """Yield the sample alerts of the Vera C. Rubin Observatory, in an early and in the latest version."""
    package = PUBLISHED / "lsst/alert/packet/schema"
    for version in ("4.0", (package / "latest.txt").read_text().strip()):
        with (package / version.replace(".", "/") / "sample_data/fakeAlert.avro").open("rb") as file:
            alerts = fastavro.reader(file)
            yield Topic(_name("rubin", version), "avro", json.loads(alerts.metadata["avro.schema"]), list(alerts))


def protobuf(seed: int) -> Iterator[Topic]:
    """Yield messages of OpenTelemetry, Google's APIs and GTFS Realtime. They have no examples, so values are drawn."""
    classes = {"gtfs_feed": runpy.run_path(str(PUBLISHED / "google/transit/gtfs_realtime_pb2.py"))["FeedMessage"]}
    for name, path in _MESSAGES.items():
        module, _, message = path.rpartition(".")
        classes[name] = getattr(import_module(module), message)
    for name, kind in classes.items():
        chance = random.Random(f"{name} {seed}")
        yield Topic(name, "protobuf", kind, [messages.filled(kind(), chance) for _ in range(4)])
