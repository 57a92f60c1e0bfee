"""The records of one poll, which stay decoded rows until something needs them as objects.

Without transforms and with `JsonConverter`, a function that is compiled for each table turns a row straight into the
bytes that the converter would write for its record.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Final

import msgspec

from ottla.connect.api import DataError, Json, SourceRecord
from ottla.connect.connectors.changes.envelope import Advance, Operation, Table, as_dict, row_record
from ottla.connect.convert.json import JsonConverter
from ottla.connect.convert.json_writer import plain_test
from ottla.connect.pipeline import Converters, Produced, SourceBatch, StageError
from ottla.connect.schema import DECIMAL_NAME

RowEntry = tuple[Table[Any], Operation | None, Any, Any, Any, int | None, int]
"""A table, an operation (None for a tombstone), the rows before and after it, `source`, a position, and the time in ms.

The rows are the unconverted values of the table's columns, and have the same key. `source` has the order of its schema.
If the position is not None, `source` and the position are the arguments for `Advance` instead.
"""
Entries = list[SourceRecord | RowEntry]
_Write = Callable[[RowEntry, int], Produced]

_HOLE: Final = 10**18 + secrets.randbits(60)
"""A position whose digits no name contains."""
_WRITE: Final = """
def create():
    last_source = last_operation = last_ms = parts = None
    def write(entry, now_ms):
        nonlocal last_source, last_operation, last_ms, parts
        _, operation, before, after, source, position, ms = entry
        if before is not None: {names} = before; {steps}; before = Row({row})
        if after is not None: {names} = after; {steps}; after = Row({row})
        key = {key}
        if operation is None: return topic, None, key, None, now_ms, []
        if source is last_source and operation is last_operation and ms == last_ms:
            parts = parts or ending(source, position, operation, ms)
            value = {start}encode(Images(before, after))[:-1] + (b"%d" % (position or 0)).join(parts)
            return topic, None, key, value, now_ms, []
        last_source, last_operation, last_ms, parts = source, operation, ms, None
        source = {{**source}} if position is None else advance(source, position)
        for name, default in defaults:
            if type(source) is dict:
                if source[name] is None: source[name] = default
            elif getattr(source, name) is None: setattr(source, name, default)
        value = encode(Envelope(before, after, source, None, operation, ms, ms * 1000, ms * 1000000))
        return topic, None, key, {start}value{end}, now_ms, []
    return write
"""
"""The first row of a run is written whole. For the others, the text after `after` only lacks their position."""


class _Images(msgspec.Struct, gc=False):
    before: Any
    after: Any


class _Envelope(_Images, gc=False):
    source: Any
    transaction: None
    op: str
    ts_ms: int
    ts_us: int
    ts_ns: int


def _struct(names: list[str]) -> Callable[..., Any]:
    """Return the constructor of a value that `msgspec.json` writes as an object with these names."""
    renamed = {f"field{at}": name for at, name in enumerate(names)}
    try:
        return msgspec.defstruct("Row", list(renamed), rename=renamed, gc=False)
    except ValueError:  # a name needs escapes
        return lambda *values: dict(zip(names, values, strict=True))


def _compile(table: Table[Any], advance: Advance, keys: JsonConverter, values: JsonConverter) -> _Write:
    """Compile the serializer of a table's entries. The generated code refers to names only by index."""
    encode, beginning = msgspec.json.Encoder().encode, values.beginning(table.value_schema)
    defaults = {f.name: f.schema.default for f in table.source.fields if f.schema.default and values.replaces_null}

    def ending(source: Any, position: int | None, operation: str, ms: int) -> list[bytes]:
        source = source if position is None else as_dict(advance(source, _HOLE))
        source = {**source, **{name: default for name, default in defaults.items() if source[name] is None}}
        text = encode(_Envelope(None, None, source, None, operation, ms, ms * 1000, ms * 1_000_000))
        return (text[text.index(b',"source"') :] + b"}" * bool(beginning)).split(b"%d" % _HOLE)

    shown = [name for name in table.by_name if name not in table.hidden]
    scope: dict[str, Any] = {"encode": encode, "Envelope": _Envelope, "Images": _Images, "topic": table.topic}
    scope |= {"Row": _struct(shown), "Key": _struct([*table.key]), "ending": ending, "advance": advance}
    steps, row, key = [], {}, {}
    for at, column in enumerate(table.columns):
        schema, v = column.schema, f"v{at}"
        scope[f"convert{at}"], scope[f"value{at}"] = column.convert, values.preparer(schema)
        step = (
            f"value{at}(convert{at}({v}))" if column.convert else f"{v} if {plain_test(v, schema)} else value{at}({v})"
        )
        if column.shortcut and not (schema.name == DECIMAL_NAME and values.is_numeric):
            scope[f"type{at}"], scope[f"shortcut{at}"] = column.shortcut
            step = f"shortcut{at}({v}) if type({v}) is type{at} else {step}"
        steps.append(f"w{at} = {step}")
        row[column.name] = f"w{at}"
        if column.name in table.key:  # the converters may differ in how they write nulls and decimals
            scope[f"key{at}"] = keys.preparer(schema)
            is_same = schema.default is None and keys.is_numeric == values.is_numeric
            key[column.name] = (
                f"w{at}" if is_same else f"key{at}(convert{at}({v}))" if column.convert else f"key{at}({v})"
            )
    key_text = f"encode(Key({', '.join(key[name] for name in table.key)}))" if table.key else "None"
    if table.key_schema is not None and (key_beginning := keys.beginning(table.key_schema)):
        scope["key_beginning"], key_text = key_beginning, f"key_beginning + {key_text} + b'}}'"
    scope |= {"beginning": beginning, "defaults": [*defaults.items()]}
    code = _WRITE.format(
        names="(" + "".join(f"v{at}, " for at in range(len(steps))) + ")",
        steps="; ".join(steps) or "pass",
        row=", ".join(row[name] for name in shown),
        key=key_text,
        start="beginning + " * bool(beginning),
        end=" + b'}'" * bool(beginning),
    )
    exec(code, scope)
    write: _Write = scope["create"]()
    return write


class ChangeBatch(SourceBatch):
    """A poll's entries as a sequence of records."""

    def __init__(self, entries: Entries, advance: Advance, source_partition: Json, source_offset: Json) -> None:
        self._entries, self._advance = entries, advance
        self.source_partition, self.source_offset = source_partition, source_offset

    def _record(self, entry: SourceRecord | RowEntry) -> SourceRecord:
        if not isinstance(entry, tuple):
            entry.source_offset = self.source_offset
            return entry
        table, operation, before, after, source, position, ms = entry
        source = source if position is None else as_dict(self._advance(source, position))
        value = {
            "before": None, "after": table.row(before if after is None else after), "source": source,
            "transaction": None, "op": operation, "ts_ms": ms, "ts_us": ms * 1000, "ts_ns": ms * 1_000_000,
        }  # fmt: skip
        made = row_record(table, value, self.source_offset)
        if operation is None:
            made.value = made.value_schema = None
        elif after is None:
            value["before"], value["after"] = value["after"], None
        elif before is not None:
            value["before"] = table.shown(table.convert(table.row(before)))
        return made

    @cached_property
    def _records(self) -> list[SourceRecord]:
        return list(map(self._record, self._entries))

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[SourceRecord]:
        return iter(self._records)

    def __getitem__(self, index: int | slice) -> Any:
        return self._records[index]

    def to_kafka(self, converters: Converters, now_ms: int) -> list[Produced] | None:
        keys, values = converters.key, converters.value
        if type(keys) is not JsonConverter or type(values) is not JsonConverter:
            return None
        produced: list[Produced] = []
        table: Any = None
        write: Any = None
        for entry in self._entries:
            if type(entry) is tuple:
                if entry[0] is not table:
                    table = entry[0]
                    if (write := table.serializers.get(converters)) is None:
                        write = table.serializers[converters] = _compile(table, self._advance, keys, values)
                try:
                    produced.append(write(entry, now_ms))
                    continue
                except (DataError, ValueError, ArithmeticError):
                    entry = self._record(entry)  # the converters write or reject an unusual value
            try:
                produced.append(converters.to_kafka(self._record(entry), now_ms))
            except StageError:
                return None
        return produced
