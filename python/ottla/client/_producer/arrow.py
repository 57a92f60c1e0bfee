"""The rows of Arrow tables as records, for `Producer.send_arrow`. Requires pyarrow (`pip install ottla[arrow]`)."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final
from uuid import UUID

from ottla._columns.column_names import column_names
from ottla._columns.records import load_pyarrow
from ottla._schemas.classes.models import Model
from ottla.client._network.thread import log
from ottla.client._records import ProducerRecord
from ottla.client._serde import Serde
from ottla.client._topic import Topic
from ottla.client._topic_serdes import TopicSerde, model_of

_RECORD_FIELDS: Final[tuple[str, ...]] = ("key", "partition", "timestamp", "headers", "topic")
_UNDERSCORED: Final = {"_key": "key", "_timestamp": "timestamp", "_headers": "headers"}
_POSITION: Final = ("_partition", "_offset")
"""Where a scan has read a row. That says nothing about its place in another topic."""
_ESCAPED_BYTE: Final = re.compile(rb"\\x([89a-f][0-9a-f])")


@dataclass(frozen=True)
class _Columns:
    """What the columns of a table stand for.

    Attributes:
        of_record: The column for each of `_RECORD_FIELDS` that has one.
        of_value: The column for each field of the value, or None if the column `value` is the whole value.
    """

    of_record: dict[str, str]
    of_value: dict[str, str] | None


def _assign_columns(names: Sequence[str], fields: Sequence[str]) -> _Columns:
    """Assign the columns of a table. The `fields` of the topic's class come first, whatever their names."""
    declared = {field: field for field in fields if field in names}
    declared |= {field: name for field, name in zip(fields, column_names(fields), strict=True) if name in names}
    rest = [name for name in names if name not in declared.values()]

    # In the result of a decoding scan, every name without an underscore is a field of the value.
    is_decoded = any(name in rest for name in _POSITION)
    of_record = {} if is_decoded else {name: name for name in _RECORD_FIELDS if name in rest}
    of_record |= {field: name for name, field in _UNDERSCORED.items() if name in rest}
    rest = [name for name in rest if name not in of_record.values() and name not in _POSITION]

    # Undecoded records have their `offset` next to their `value`.
    others = set(rest) - ({"value"} if is_decoded else {"value", "offset"})
    has_fields = bool(declared) if fields else bool(others)
    if "value" in rest and not has_fields:
        return _Columns(of_record, None)
    return _Columns(of_record, {name: name for name in rest} | declared)


class _Conversion:
    """Converts cells to the keys or the values of a topic. A mere name has the type `bytes`."""

    def __init__(self, kind: Any = bytes, serde: Serde[Any] | None = None) -> None:
        self._kind, self._serde = kind, serde
        self._model: Model | None = None if isinstance(kind, Serde) else model_of(kind)
        self._has_registry = isinstance(serde, TopicSerde) and serde.bind is not None
        self.fields = () if self._model is None else self._model.field_names

    def reads(self, name: str) -> bool:
        """Return whether a column of this name reaches the value."""
        return self._model is None or name in self.fields or self._model.reads(name)

    def from_cell(self, cell: Any) -> Any:
        if self._kind is bytes:
            return _bytes(cell)
        if cell is None or self._model is None:
            return cell
        if isinstance(cell, bytes) and self._kind is not UUID and self._serde and not self._has_registry:
            return self._serde.deserialize(cell)  # it comes from a scan of undecoded records
        return self._model.from_plain(cell)

    def from_key_text(self, cell: Any) -> Any:
        """Like `from_cell`, for the column `_key`. A scan shows a key as text, or as JSON if it has a schema."""
        if not isinstance(cell, str) or self._kind is str:
            return self.from_cell(cell)
        if self._model is not None and self._has_registry:
            return self._model.from_json(cell.encode())
        data = _unescaped(cell)
        return data if self._serde is None else self._serde.deserialize(data)


def producer_records(data: Any, topic: str | None) -> Iterator[object]:
    """Yield the records of any Arrow table, batch or stream; see `Producer.send_arrow`."""
    pa = load_pyarrow()
    keys = values = _Conversion()
    if type(topic) is Topic:
        value_kind, key_kind, *_ = topic._declared
        keys, values = _Conversion(key_kind, topic.key_serde), _Conversion(value_kind, topic.value_serde)
    batches = pa.RecordBatchReader.from_stream(data) if hasattr(data, "__arrow_c_stream__") else [pa.record_batch(data)]
    for batch in batches:
        names = set(batch.schema.names)
        is_name = topic is not None and type(topic) is not Topic
        if is_name and names == {"value"}:
            yield from _cells(batch, "value", _bytes)
        elif is_name and names == {"key", "value"}:
            yield from zip(_cells(batch, "key", _bytes), _cells(batch, "value", _bytes), strict=True)
        else:
            yield from _records(batch, topic, keys, values)


def _cells(batch: Any, name: str, convert: Callable[[Any], Any]) -> Iterator[Any]:
    return map(convert, batch.column(name).to_pylist())


def _records(batch: Any, topic: str | None, keys: _Conversion, values: _Conversion) -> Iterator[object]:
    columns = _assign_columns(batch.schema.names, values.fields)
    if ignored := tuple(name for name in columns.of_value or () if not values.reads(name)):
        _warn_once(str(topic), ignored)
    to_key = keys.from_key_text if columns.of_record.get("key") == "_key" else keys.from_cell
    if "timestamp" in columns.of_record:
        batch = _with_milliseconds(batch, columns.of_record["timestamp"])
    for row in batch.to_pylist():
        record = {field: row[name] for field, name in columns.of_record.items()}
        value = row["value"] if columns.of_value is None else {f: row[name] for f, name in columns.of_value.items()}
        yield ProducerRecord(
            values.from_cell(value),
            key=to_key(record.get("key")),
            topic=record.get("topic") or topic,
            partition=record.get("partition"),
            headers=[(header["key"], _bytes(header["value"])) for header in record.get("headers") or ()],
            timestamp_ms=record.get("timestamp"),
        )


@lru_cache(maxsize=100)
def _warn_once(topic: str, columns: tuple[str, ...]) -> None:
    """Report columns without a field. A misspelled one would silently leave its field at the default."""
    log.warning("send_arrow: the class of %s has no field for the columns %s, which are not sent", topic, list(columns))


def _with_milliseconds(batch: Any, name: str) -> Any:
    """Convert the column of the records' timestamps to Unix milliseconds. A naive one is in UTC, as in Arrow."""
    pa, column = load_pyarrow(), batch.column(name)
    if pa.types.is_integer(column.type) or column.null_count == len(column):
        return batch
    if not pa.types.is_timestamp(column.type):
        raise TypeError(
            f"the column {name!r} sets the timestamps of the records, but has the type {column.type}: cast it to a "
            "timestamp or to Unix milliseconds, or rename it"
        )
    # Python's own times would need pandas for nanoseconds.
    milliseconds = column.cast(pa.timestamp("ms", column.type.tz), safe=False).cast(pa.int64())
    return batch.set_column(batch.schema.get_field_index(name), name, milliseconds)


def _unescaped(text: str) -> bytes:
    """Return the key that a scan shows as this text, in which each byte that is not UTF-8 is an escape sequence."""
    data = _ESCAPED_BYTE.sub(lambda match: bytes.fromhex(match[1].decode()), text.encode())
    return data if data.decode(errors="backslashreplace") == text else text.encode()


def _bytes(value: Any) -> bytes | None:
    if value is None or isinstance(value, bytes):
        return value
    return (json.dumps(value, default=_as_text) if isinstance(value, dict | list) else str(value)).encode()


def _as_text(value: object) -> str:
    """Convert a value that JSON lacks to text. Bytes become Base64, as in Kafka Connect."""
    return base64.b64encode(value).decode() if isinstance(value, bytes) else str(value)
