"""The records of one poll, which stay decoded rows until something needs them as objects.

Without transforms and with `JsonConverter`, a function that is compiled for each table turns a row straight into the
bytes that the converter would write for its record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any

import msgspec

from ottla.connect.api import Json, SourceRecord
from ottla.connect.connectors.changes.envelope import RowEntry, Table, record_of
from ottla.connect.convert.json import JsonConverter
from ottla.connect.convert.json_writer import plain_test
from ottla.connect.pipeline import Converters, Produced, SourceBatch

Entries = list[SourceRecord | RowEntry]


class _Envelope(msgspec.Struct, gc=False):
    before: Any
    after: Any
    source: Json
    transaction: None
    op: str
    ts_ms: int
    ts_us: int
    ts_ns: int


def _compile(table: Table[Any], keys: JsonConverter, values: JsonConverter) -> Callable[[RowEntry, int], Produced]:
    """Compile the serializer of a table's entries. The generated code refers to names only by index."""
    scope: dict[str, Any] = {"encode": msgspec.json.Encoder().encode, "Envelope": _Envelope, "topic": table.topic}
    loads, key, row = [], {}, []
    for at, column in enumerate(table.columns):
        scope[f"name{at}"], scope[f"convert{at}"] = column.name, column.convert
        loads.append(f"v{at} = convert{at}(row[name{at}])" if column.convert else f"v{at} = row[name{at}]")
        start = f"name{at}: v{at} if {plain_test(f'v{at}', column.schema)} else"
        if column.name not in table.hidden:
            scope[f"value{at}"] = values.preparer(column.schema)
            row.append(f"{start} value{at}(v{at})")
        if column.name in table.key:
            scope[f"key{at}"] = keys.preparer(column.schema)
            key[column.name] = f"{start} key{at}(v{at})"
    key_text = "encode({" + ", ".join(key[name] for name in table.key) + "})" if table.key else "None"
    value_text = "encode(Envelope(before, after, source, None, operation, ms, ms * 1000, ms * 1000000))"
    if table.key_schema is not None and (beginning := keys.beginning(table.key_schema)):
        scope["key_beginning"], key_text = beginning, f"b''.join((key_beginning, {key_text}, b'}}'))"
    if beginning := values.beginning(table.value_schema):
        scope["beginning"], value_text = beginning, f"b''.join((beginning, {value_text}, b'}}'))"
    lines = ["def write(entry, now_ms):", "_, operation, before, after, source, ms = entry"]
    for image in ("before", "after"):  # the key comes from the last image
        steps = "; ".join([*loads, f"{image} = {{{', '.join(row)}}}"])
        lines.append(f"if (row := {image}) is not None: {steps}")
    for at, field in enumerate(table.source.fields):
        if field.schema.default is not None and values.replaces_null:
            scope[f"field{at}"], scope[f"default{at}"] = field.name, field.schema.default
            lines.append(f"if source[field{at}] is None: source = source.copy(); source[field{at}] = default{at}")
    exec("\n ".join([*lines, f"return topic, None, {key_text}, operation and {value_text}, now_ms, []"]), scope)
    write: Callable[[RowEntry, int], Produced] = scope["write"]
    return write


class ChangeBatch(SourceBatch):
    """A poll's entries as a sequence of records."""

    def __init__(self, entries: Entries, source_partition: Json, source_offset: Json) -> None:
        self._entries, self.source_partition, self.source_offset = entries, source_partition, source_offset

    @cached_property
    def _records(self) -> list[SourceRecord]:
        records = [record_of(entry) if isinstance(entry, tuple) else entry for entry in self._entries]
        for record in records:
            record.source_offset = self.source_offset
        return records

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
        try:
            for entry in self._entries:
                if not isinstance(entry, tuple):
                    produced.append(converters.to_kafka(entry, now_ms))
                    continue
                if entry[0] is not table:
                    table = entry[0]
                    if (write := table.serializers.get(converters)) is None:
                        write = table.serializers[converters] = _compile(table, keys, values)
                produced.append(write(entry, now_ms))
        except Exception:  # the general path finds the record at fault, and reports the error
            return None
        return produced
