"""The record pipeline between a connector and a topic: converters, transforms and predicates.

An error carries the stage and the class that failed, for the dead letter queue's context headers.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, TypeVar

from ottla._common.topics import is_valid_name
from ottla._config.reader import below
from ottla._schemas.registry.framing import ID_HEADERS, framed
from ottla.connect.access import current
from ottla.connect.api import (
    ConnectRecord,
    DataError,
    Header,
    RetriableError,
    Schema,
    SinkRecord,
    SourceRecord,
    SourceValues,
)
from ottla.connect.convert import Converter
from ottla.connect.plugins import Kind, find
from ottla.connect.settings import read_config
from ottla.connect.transform import Predicate, Transform

Stage = Literal[
    "TRANSFORMATION", "KEY_CONVERTER", "VALUE_CONVERTER", "HEADER_CONVERTER", "TASK_POLL", "TASK_PUT", "KAFKA_PRODUCE"
]
Produced = tuple[str, int | None, bytes | None, bytes | None, int, list[tuple[str, bytes | None]]]
"""Topic, partition, key, value, timestamp in ms and headers: the fastest input format for `Producer.send_many`."""
R = TypeVar("R", bound=ConnectRecord)
_new: Final = object.__new__


class ServiceError(RetriableError):
    """A service that a converter needs is unavailable, or rejects its login. No record is skipped for that."""


@dataclass(slots=True)
class Poll:
    """What the converters of a sink know about the records of its last poll.

    Attributes:
        unknown: The error for each schema id that the registry lacks, or None if the records are not from one poll. A
            schema is registered before its records are written, so only a later poll can have valid ones.
        expanded_bytes: The sum of `SinkRecord.expanded_bytes`.
    """

    unknown: dict[Any, str] | None = None
    expanded_bytes: int = 0

    def begin(self) -> None:
        self.unknown, self.expanded_bytes = {}, 0


class StageError(Exception):
    """The failure of a record at one pipeline stage. `__cause__` is the error of the converter or transform."""

    def __init__(self, stage: Stage, class_name: str, error: Exception) -> None:
        super().__init__(f"{error} ({class_name.rpartition('.')[2]}, {stage})")
        self.stage, self.class_name, self.error = stage, class_name, error


def has_outbox(connector: Mapping[str, str]) -> bool:
    return any(str(text).endswith("EventRouter") for text in connector.values())


def own_defaults(connector: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults that keep values, for a connector and its converters and transforms.

    A connector that is named by a Java class has none: it writes the bytes of that class.
    """
    name = connector.get("connector.class", ".")
    if "." in name and ":" not in name and not name.startswith("ottla."):
        return {}
    chosen = {"decimal": "value.converter.decimal.format" in connector, "time": "time.precision.mode" in connector}
    chosen["interval"] = "interval.handling.mode" in connector
    is_outbox = has_outbox(connector)  # its events must not repeat, and a truncation is no event
    return {
        "replace.null.with.default": "false",
        "decimal.format": "NUMERIC",
        "plain.types": ",".join(kind for kind, is_chosen in chosen.items() if not is_chosen),
        "object.additional.properties": "false",
        "schema.constraints": "false",
        "snapshot.on.column.change": "false" if is_outbox else "true",
        "skipped.operations": "t" if is_outbox else "none",
        "reselect.unavailable.values": "true",
    }


def configured(
    name: str, kind: Kind, texts: Mapping[str, str], defaults: Mapping[str, str] | None = None, **options: Any
) -> Any:
    """Create a converter, transform or predicate from its settings.

    `defaults` do not apply under Debezium's and Confluent's class names.

    Raises:
        UnknownPlugin: The class cannot be loaded.
        InvalidConfig: A setting is invalid.
    """
    made = (plugin := find(name, kind)).load()
    if defaults and not name.startswith(("io.debezium.", "io.confluent.")):
        texts = {**defaults, **texts}
    instance = made(read_config(made.config_type, texts), **options)
    if plugin.name.endswith("$Key"):
        instance.is_key = True
    return instance


def names(text: str) -> list[str]:
    """Split a comma-separated list, such as `transforms`."""
    return [part.strip() for part in text.split(",") if part.strip()]


@dataclass(frozen=True, slots=True)
class _Step:
    class_name: str
    transform: Transform[Any]
    predicate: Predicate[Any] | None
    negate: bool


class Transforms:
    """A chain of transforms, configured by `transforms=a,b` and `transforms.a.*`.

    Args:
        config: The connector's configuration.
        reserved: For a source, the topics to which no record may be routed. A sink's targets may have any name.
    """

    def __init__(self, config: Mapping[str, str], reserved: Collection[str] | None = None) -> None:
        self._reserved = reserved
        predicates = {}
        for alias in names(config.get("predicates", "")):
            texts = below(f"predicates.{alias}.", config)
            predicates[alias] = configured(texts.get("type", ""), "predicate", texts)
        self._steps = []
        for alias in names(config.get("transforms", "")):
            texts = below(f"transforms.{alias}.", config)
            wanted, class_name = texts.get("predicate"), texts.get("type", "")
            if wanted and wanted not in predicates:
                raise ValueError(f"transforms.{alias}.predicate is {wanted!r}, which predicates= does not name")
            step = _Step(
                find(class_name, "transformation").name,
                configured(class_name, "transformation", texts, own_defaults(config)),
                predicates[wanted] if wanted else None,
                texts.get("negate", "").strip().lower() == "true",
            )
            self._steps.append(step)

    def __len__(self) -> int:
        return len(self._steps)

    def check_topic(self, topic: str) -> None:
        """Raise `DataError` if a source may not write to a topic that a record has chosen."""
        if self._reserved is None:
            return
        if not is_valid_name(topic):
            raise DataError(f"{topic[:300]!r} cannot be a topic's name: use 1 to 249 ASCII letters, digits and ._-")
        if topic in self._reserved:
            raise DataError(f"{topic} is an internal topic, to which no record may be routed")

    def apply(self, record: R) -> R | None:
        """Return the transformed record, or None if it is dropped. A failure raises `StageError`."""
        router: _Step | None = None
        for step in self._steps:
            try:
                if step.predicate is not None and step.predicate.test(record) == step.negate:
                    continue
                made = step.transform.apply(record)
            except Exception as error:
                raise StageError("TRANSFORMATION", step.class_name, error) from error
            if made is None:
                return None
            router = router if made.topic == record.topic else step
            record = made
        if router is not None:
            try:
                self.check_topic(record.topic)
            except DataError as error:
                raise StageError("TRANSFORMATION", router.class_name, error) from error
        return record


SIMPLE_HEADERS: Final = "org.apache.kafka.connect.storage.SimpleHeaderConverter"


def _passed(writer: Any, reader: Converter, topic: str, schema: Schema | None, value: Any) -> tuple[Schema | None, Any]:
    if hasattr(writer, "round_trip"):  # its bytes would need a schema's id
        return writer.round_trip(schema, value)  # type: ignore[no-any-return]
    return reader.from_bytes(topic, writer.to_bytes(topic, schema, value))


class Converters:
    """A connector's key, value and header converters, each configured entirely by the connector or by the worker."""

    def __init__(self, connector: Mapping[str, str], worker: Mapping[str, str]) -> None:
        self._key_class, self.key = self._make("key.converter", "converter", connector, worker)
        self._value_class, self.value = self._make("value.converter", "converter", connector, worker)
        self._header_class, self.header = self._make("header.converter", "header_converter", connector, worker)
        pairs = zip(ID_HEADERS, (self.value, self.key), strict=True)
        self._id_headers = {name for name, converter in pairs if hasattr(converter, "round_trip")}
        """The headers with a schema's id that the converters read."""
        self.poll = Poll()
        for converter in (self.key, self.value):
            if isinstance(getattr(converter, "poll", None), Poll):
                converter.poll = self.poll  # type: ignore[attr-defined]

    @staticmethod
    def _make(name: str, kind: Kind, connector: Mapping[str, str], worker: Mapping[str, str]) -> tuple[str, Converter]:
        config = connector if name in connector else worker
        class_name = config.get(name, SIMPLE_HEADERS if kind == "header_converter" else "")
        # The operator wrote the worker's settings, so their key stores need not be in `ottla.allowed.paths`.
        access = replace(current(), may_use_any_path=True) if config is worker else current()
        with access.applied():
            texts = below(name + ".", config)
            made = configured(class_name, kind, texts, own_defaults(connector), is_key=name == "key.converter")
        return find(class_name, kind).name, made

    def to_kafka(self, record: SourceRecord, now_ms: int) -> Produced:
        """Serialize a record, with `now_ms` as its default timestamp. A failure raises `StageError`."""
        topic, stage, class_name = record.topic, "HEADER_CONVERTER", self._header_class
        try:
            headers = (
                [(h.key, self.header.to_bytes(topic, h.schema, h.value)) for h in record.headers]
                if record.headers
                else []
            )
            stage, class_name = "KEY_CONVERTER", self._key_class
            key = self.key.to_bytes(topic, record.key_schema, record.key)
            stage, class_name = "VALUE_CONVERTER", self._value_class
            value = self.value.to_bytes(topic, record.value_schema, record.value)
        except Exception as error:
            raise StageError(stage, class_name, error) from error  # type: ignore[arg-type]
        at_ms = record.timestamp_ms
        return topic, record.partition, key, value, now_ms if at_ms is None or at_ms < 0 else at_ms, headers

    def as_read(self, record: SourceRecord, reader: Converters) -> SinkRecord:
        """Return what `reader` would get from the record's bytes. No schema is registered. May raise `StageError`."""
        topic, stage, class_name = record.topic, "KEY_CONVERTER", self._key_class
        made = SinkRecord(topic=topic, value=None, offset=0, original_topic=topic, original_partition=0, partition=0)
        try:
            made.key_schema, made.key = _passed(self.key, reader.key, topic, record.key_schema, record.key)
            stage, class_name = "VALUE_CONVERTER", self._value_class
            made.value_schema, made.value = _passed(self.value, reader.value, topic, record.value_schema, record.value)
        except Exception as error:
            raise StageError(stage, class_name, error) from error  # type: ignore[arg-type]
        made.timestamp_ms, made.headers = record.timestamp_ms or 0, record.headers
        return made

    def values_to_kafka(self, batch: SourceValues) -> list[bytes | None] | None:
        """Serialize a batch's values. None means that it needs `to_kafka` per record, which also reports errors."""
        topic, schema, convert = batch.topic, batch.value_schema, self.value.to_bytes
        try:
            if self.key.to_bytes(topic, None, None) is not None:
                return None
            return [convert(topic, schema, value) for value in batch.values]
        except Exception:
            return None

    def from_kafka(self, record: Any) -> SinkRecord:
        """Deserialize a consumer record. A failure raises `StageError`."""
        made = _new(SinkRecord)  # calling __init__ with a dozen keywords would dominate the cost
        made.topic = made.original_topic = topic = record.topic
        made.partition = made.original_partition = record.partition
        made.offset, made.timestamp_ms = record.offset, record.timestamp_ms
        made.timestamp_type, made.consumed, made.headers = "CreateTime", record, ()
        stage, class_name = "KEY_CONVERTER", self._key_class
        key, value, headers, before = record.key, record.value, record.headers, self.poll.expanded_bytes
        if headers and (ids := {name for name, _ in headers} & self._id_headers):
            if key is not None and ID_HEADERS[True] in ids:
                key = framed(key, headers, is_key=True)
            if value is not None and ID_HEADERS[False] in ids:
                value = framed(value, headers)
            headers = [header for header in headers if header[0] not in ids]
        try:
            made.key_schema, made.key = self.key.from_bytes(topic, key)
            stage, class_name = "VALUE_CONVERTER", self._value_class
            made.value_schema, made.value = self.value.from_bytes(topic, value)
            made.expanded_bytes = self.poll.expanded_bytes - before
            for name, data in headers:
                stage, class_name = "HEADER_CONVERTER", self._header_class
                schema, found = self.header.from_bytes(topic, data)
                made.headers += (Header(name, found, schema),)
        except Exception as error:
            raise StageError(stage, class_name, error) from error  # type: ignore[arg-type]
        return made
