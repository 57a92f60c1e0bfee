"""The rows of Arrow tables as records, for `Producer.send_arrow`. Requires pyarrow (`pip install ottla[arrow]`)."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import cached_property, lru_cache, partial
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from ottla._columns.encode import Target, encode, encode_column
from ottla._columns.records import BATCH_RECORDS
from ottla._columns.roles import Roles, roles_of
from ottla._schemas.classes.models import Model
from ottla._schemas.formats.codec import Codec
from ottla._schemas.registry.framing import framed, takes_ids, with_id
from ottla._schemas.registry.subjects import subject_for
from ottla._schemas.resolution import BRANCH, flattened, has_columns, row_type
from ottla._schemas.types import Field, Type
from ottla._schemas.values import Converter, from_json, same, to_json
from ottla.client._network.thread import log
from ottla.client._records import ProducerRecord
from ottla.client._serde import Serde
from ottla.client._topic import Topic
from ottla.client._topic_serdes import TopicSerde, model_of

_ESCAPED_BYTE: Final = re.compile(rb"\\x([89a-f][0-9a-f])")
Headers = list[tuple[str, bytes | None]]


def batches_of(data: Any) -> Iterator[Any]:
    """Yield any Arrow table, batch or stream in batches of a limited size."""
    is_stream = hasattr(data, "__arrow_c_stream__")
    for batch in pa.RecordBatchReader.from_stream(data) if is_stream else [pa.record_batch(data)]:
        for start in range(0, batch.num_rows, BATCH_RECORDS):
            yield batch.slice(start, BATCH_RECORDS)


class _Part:
    """Converts cells to the keys or the values of a topic. This class passes them to a serde of the user's own.

    Methods may raise `SchemaPending`.
    """

    def __init__(self, serde: Serde[Any]) -> None:
        self._serde = serde

    def fields(self, columns: Sequence[str]) -> Sequence[str]:
        """Return the declared fields of the values in a table with these columns."""
        return ()

    def reads(self, name: str) -> bool:
        """Return whether a column of this name reaches the value."""
        return True

    def target(self, columns: Sequence[str]) -> Target:
        return Target()

    def from_plain(self, value: Any) -> Any:
        """Convert a result of `encode` to what the serde takes."""
        return value

    def is_serialized(self, roles: Roles) -> bool:
        """Return whether a binary column holds serialized keys or values."""
        return roles.is_undecoded

    def deserialize(self, data: bytes, headers: Headers, *, is_key: bool) -> Any:
        read = self._serde.deserialize
        return read(framed(data, headers, is_key) if takes_ids(read) else data)

    def from_key_text(self, text: str) -> Any:
        """Convert a cell of the column `_key`. A scan shows a key as text, or as JSON if it has a schema."""
        return self._serde.deserialize(_unescaped(text))


class _Bytes(_Part):
    """For `bytes`, and for a topic that is only a name."""

    def __init__(self) -> None:
        super().__init__(Serde(bytes, bytes))

    def from_plain(self, value: Any) -> Any:
        return _bytes(value)

    def is_serialized(self, roles: Roles) -> bool:
        return False


class _Instances(_Part):
    """For a class, or another type that a `Model` validates. `format` is that of its registered schema, if any."""

    def __init__(self, serde: Serde[Any], model: Model, format: Any) -> None:
        super().__init__(serde)
        self._model, self._format = model, format
        self._validator_of = lru_cache(lambda at: model.validator_of(self._branches[at]) or same)
        self._branches: dict[int, Type] = {}

    def fields(self, columns: Sequence[str]) -> Sequence[str]:
        return self._model.field_names

    def reads(self, name: str) -> bool:
        is_branch = name == BRANCH and self._model.type.kind == "union"
        return is_branch or name in self._model.field_names or self._model.reads(name)

    def target(self, columns: Sequence[str]) -> Target:
        return Target(self._model.type, self._format or "JSON", is_class=True, choose=self._instance)

    def _instance(self, branch: Type, value: Any) -> Any:
        """Validate a record as its own class. The union would take the first class that has its fields."""
        if branch.kind != "record":
            return value
        self._branches[id(branch)] = branch  # the hash of a type is slow
        return self._validator_of(id(branch))(value)

    def from_plain(self, value: Any) -> Any:
        return self._model.from_plain(value)

    def is_serialized(self, roles: Roles) -> bool:
        return roles.is_undecoded or self._model.type.kind not in ("bytes", "uuid", "union")

    def from_key_text(self, text: str) -> Any:
        type_ = self._model.type
        if type_.kind in ("string", "enum") and (self._format or self._model.kind is str):
            return self.from_plain(text)
        if self._format is None:
            return super().from_key_text(text)
        if self._format == "JSON":
            is_string = type_.kind not in ("record", "array", "map", "union", "any", "long", "double", "boolean")
            return self._model.from_json(to_json(text) if is_string else text.encode())
        value = from_json(text)
        if isinstance(value, dict) and type_.kind == "record":  # another version may have further fields
            value = {name: part for name, part in value.items() if self._model.reads(name)}
        return self.from_plain(self._from_json_forms(value))

    @cached_property
    def _from_json_forms(self) -> Converter:
        return Converter(self._model.type)


class _Json(_Part):
    """For `dict` and `Any` as JSON without a schema."""

    def is_serialized(self, roles: Roles) -> bool:
        return True

    def from_plain(self, value: Any) -> Any:
        return _json_value(value)


class _Dicts(_Part):
    """For a registry's serde without a class. `codec` returns the id of its schema and the schema."""

    def __init__(self, serde: Serde[Any], codec: Callable[[], tuple[int, Any]]) -> None:
        super().__init__(serde)
        self._codec = codec

    def fields(self, columns: Sequence[str]) -> Sequence[str]:
        type_ = flattened(self.target(columns).type)
        return [field.name for field in row_type(type_).fields] if has_columns(type_) else ()

    def reads(self, name: str) -> bool:
        return self._codec()[1].format != "AVRO" or name in self.fields(())

    def target(self, columns: Sequence[str]) -> Target:
        codec = self._codec()[1]
        return Target(codec.type_for_columns(columns), codec.format)

    def from_key_text(self, text: str) -> Any:
        schema_id, codec = self._codec()
        return self._serde.deserialize(with_id(schema_id, codec.write_text(text.encode())))


class _Messages(_Part):
    """For a class from `protoc`."""

    def __init__(self, serde: Serde[Any], kind: Any) -> None:
        from ottla._schemas.formats.protobuf_codec import ProtobufCodec

        super().__init__(serde)
        self._kind, self._codec = kind, ProtobufCodec.of_file(kind.DESCRIPTOR.file)
        path = self._codec.path_named(kind.DESCRIPTOR.full_name)
        assert path is not None
        self._type, self._write = self._codec.type_at(path), self._codec.dict_writer(path)

    def fields(self, columns: Sequence[str]) -> Sequence[str]:
        return [field.name for field in self._type.fields]

    def target(self, columns: Sequence[str]) -> Target:
        return Target(self._type, "PROTOBUF")

    def from_plain(self, value: Any) -> Any:
        return self._message(self._write(value))

    def is_serialized(self, roles: Roles) -> bool:
        return True

    def from_key_text(self, text: str) -> Any:
        value, name = from_json(text), self._type.name
        is_named = isinstance(value, dict) and value.keys() == {name}
        return self._message(self._codec.write_text(to_json(value if is_named else {name: value})))

    def _message(self, payload: bytes) -> Any:
        from ottla._schemas.formats.protobuf import read_indexes

        return self._kind.FromString(payload[read_indexes(payload)[1] :])


def _part(kind: Any, serde: Serde[Any], default_subject: str) -> _Part:
    """Return the conversion for a `Topic`'s declared type. `serde` is bound to the producer's registry."""
    serializer: Any = serde.serialize
    if hasattr(serializer, "for_topic"):
        if serializer.model is None:
            return _Dicts(serde, partial(_written_schema, serializer, serializer.subject or default_subject))
        if isinstance(serializer.model, Model):
            return _Instances(serde, serializer.model, serializer.format)
        return _Messages(serde, serializer.model)
    if isinstance(kind, Serde):
        return _Part(serde)
    if isinstance(serde, TopicSerde) and serde.scalar is bytes:
        return _Bytes()
    return _Json(serde) if kind in (dict, Any, dict[str, Any]) else _Instances(serde, model_of(kind), None)


def _written_schema(serializer: Any, subject: str) -> tuple[int, Codec]:
    schema_id = serializer.schemas.cached((subject, "id"), partial(serializer.schema_id, subject))
    return schema_id, serializer.schemas.codec(schema_id)


class TableRecords:
    """Converts batches to the records of one topic. `serdes` are those of a `Topic`, bound to a registry."""

    def __init__(self, topic: str | None, serdes: tuple[Serde[Any], Serde[Any]] | None) -> None:
        self._topic = topic
        self._keys: _Part = _Bytes()
        self._values: _Part = _Bytes()
        if type(topic) is Topic and serdes is not None:
            value_kind, key_kind, *_ = topic._declared
            self._keys = _part(key_kind, serdes[0], subject_for(topic, is_key=True))
            self._values = _part(value_kind, serdes[1], subject_for(topic))

    def __call__(self, batch: Any) -> list[object]:
        """Return the records for `send_many`. May raise `SchemaPending`."""
        names = batch.schema.names
        roles = roles_of(names, self._values.fields(names))
        headers = self._headers(batch, roles)
        keys, values = self._key_cells(batch, roles, headers), self._value_cells(batch, roles, headers)
        if self._topic is not None and type(self._topic) is not Topic and roles.of_record.keys() <= {"key"}:
            return list(zip(keys, values, strict=True))
        topics, partitions = _cells(batch, roles, "topic"), _cells(batch, roles, "partition")
        rows = zip(values, keys, topics, partitions, headers, _timestamps_ms(batch, roles), strict=True)
        return [
            ProducerRecord(value, key=key, topic=topic or self._topic, partition=at, headers=own, timestamp_ms=time_ms)
            for value, key, topic, at, own, time_ms in rows
        ]

    def _headers(self, batch: Any, roles: Roles) -> list[Headers]:
        rows = _cells(batch, roles, "headers")
        return [[(header["key"], _bytes(header["value"])) for header in row or ()] for row in rows]

    def _key_cells(self, batch: Any, roles: Roles, headers: list[Headers]) -> list[Any]:
        if (name := roles.of_record.get("key")) is None or batch[name].null_count == batch.num_rows:
            return [None] * batch.num_rows
        if name == "_key" and "string" in str(batch[name].type).partition("<")[0]:
            return [None if text is None else self._keys.from_key_text(text) for text in batch[name].to_pylist()]
        return _whole(self._keys, batch, name, roles, headers, is_key=True)

    def _value_cells(self, batch: Any, roles: Roles, headers: list[Headers]) -> list[Any]:
        part = self._values
        if roles.of_value is None:
            return _whole(part, batch, "value", roles, headers, is_key=False)
        if ignored := tuple(name for name in roles.of_value if not part.reads(name)):
            _warn_once(str(self._topic), ignored)
        columns = batch.select(list(roles.of_value.values()))
        schema = pa.schema([field.with_name(name) for field, name in zip(columns.schema, roles.of_value, strict=True)])
        columns = pa.record_batch(columns.columns, schema=schema) if roles.of_value else columns
        target = part.target(schema.names)
        has_value = _has_value(columns, target.type, batch, roles)
        if has_value is None:
            return list(map(part.from_plain, encode(columns, target, is_decoded=roles.is_decoded)))
        values = map(part.from_plain, encode(columns.filter(has_value), target, is_decoded=roles.is_decoded))
        return [next(values) if is_record else None for is_record in has_value.to_pylist()]


def _whole(part: _Part, batch: Any, name: str, roles: Roles, headers: list[Headers], *, is_key: bool) -> list[Any]:
    """Convert a column that has whole keys or values."""
    array = batch[name]
    is_binary = "binary" in str(array.type).partition("<")[0]
    if is_binary and part.is_serialized(roles):
        pairs = zip(array.to_pylist(), headers, strict=True)
        return [None if data is None else part.deserialize(data, own, is_key=is_key) for data, own in pairs]
    values = encode_column(array, batch.schema.field(name), part.target(()), is_decoded=roles.is_decoded)
    return [None if value is None else part.from_plain(value) for value in values]


def _has_value(columns: Any, wanted: Type, batch: Any, roles: Roles) -> Any:
    """Return a boolean column that is false for tombstones, or None if there are none.

    `decode` gives a tombstone a row of nulls. If the value could also be a record of nulls, only a scanned row with a
    key is a tombstone. A table that lacks some of the fields has none, because those may have had values.
    """
    if roles.of_record.get("key") == "key":  # the program has built this table, and a stray null must not delete a key
        return None
    if not columns.num_columns or any(column.null_count == 0 for column in columns.columns):
        return None
    fields = row_type(flattened(wanted)).fields if has_columns(flattened(wanted)) else ()
    if wanted.kind != "union" and any(field.name not in columns.schema.names for field in fields):
        return None
    has_value = columns.column(0).is_valid()
    for column in columns.columns[1:]:
        has_value = pc.or_(has_value, column.is_valid())
    if wanted.kind == "union" or any(map(_is_never_null, fields)):
        return has_value
    if roles.is_decoded and "key" in roles.of_record:
        return pc.or_(has_value, batch[roles.of_record["key"]].is_null())
    return None


def _is_never_null(field: Field) -> bool:
    has_zero = field.number > 0 and field.default is not msgspec.UNSET  # a Protobuf field without presence
    return has_zero or not field.type.nullable


def _cells(batch: Any, roles: Roles, part: str) -> list[Any]:
    name = roles.of_record.get(part)
    return [None] * batch.num_rows if name is None else list(batch[name].to_pylist())


def _timestamps_ms(batch: Any, roles: Roles) -> list[int | None]:
    """Return the records' timestamps in Unix milliseconds. A naive one is in UTC, as in Arrow."""
    name = roles.of_record.get("timestamp")
    if name is None or pa.types.is_integer(batch[name].type) or batch[name].null_count == batch.num_rows:
        return _cells(batch, roles, "timestamp")
    column = batch[name]
    if not pa.types.is_timestamp(column.type):
        raise TypeError(
            f"the column {name!r} sets the timestamps of the records, but has the type {column.type}: cast it to a "
            "timestamp or to Unix milliseconds, or rename it"
        )
    # Python's own times would need pandas for nanoseconds.
    return list(column.cast(pa.timestamp("ms", column.type.tz), safe=False).cast(pa.int64()).to_pylist())


@lru_cache(maxsize=100)
def _warn_once(topic: str, columns: tuple[str, ...]) -> None:
    """Report columns without a field. A misspelled one would silently leave its field at the default."""
    log.warning("send_arrow: the type of %s has no field for the columns %s, which are not sent", topic, list(columns))


def _unescaped(text: str) -> bytes:
    """Return the key that a scan shows as this text, in which each byte that is not UTF-8 is an escape sequence."""
    data = _ESCAPED_BYTE.sub(lambda match: bytes.fromhex(match[1].decode()), text.encode())
    return data if data.decode(errors="backslashreplace") == text else text.encode()


def _bytes(value: Any) -> bytes | None:
    if value is None or isinstance(value, bytes):
        return value
    return msgspec.json.format(to_json(value), indent=0) if isinstance(value, dict | list) else str(value).encode()


def _json_value(value: Any) -> Any:
    """Convert what JSON lacks as `ottla consume` does. A decimal that a float would round becomes text."""
    if isinstance(value, dict):
        return {key: _json_value(part) for key, part in value.items()}
    if isinstance(value, list):
        return list(map(_json_value, value))
    if isinstance(value, Decimal):
        return float(value) if Decimal(repr(float(value))) == value else f"{value:f}"
    return value if value is None or isinstance(value, str | int | float) else from_json(to_json(value))
