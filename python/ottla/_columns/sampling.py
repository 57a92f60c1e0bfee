"""The types that a sample of payloads needs, beyond those that their schema declares. Requires `pyarrow`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pyarrow as pa

from ottla._columns.builder import Builder, each_column
from ottla._columns.cells import Budget
from ottla._columns.evolution import widened_reader
from ottla._columns.extension import extended, grafted, has_clocks
from ottla._columns.groups import WriterGroup, by_writer
from ottla._columns.widening import can_widen, may_need_widening, widened
from ottla._schemas.formats.codec import Codec
from ottla._schemas.resolution import branches_of, is_tagged
from ottla._schemas.types import Type
from ottla._schemas.values import EXPANDED_BYTES_MAX, unrounded_json


def sampled(codec: Codec | Type, payloads: pa.BinaryArray) -> list[Type]:
    """Like `writer_types`, with the further fields and the wider types that the valid payloads need.

    See `extension` and `widening`.
    """
    return [_holding(codec, group) for group in by_writer(codec, payloads)]


def _holding(codec: Codec | Type, group: WriterGroup) -> Type:
    writer, payloads = group.writer, group.payloads
    if isinstance(codec, Type):
        return _extended_if_valid(writer, _read_valid(unrounded_json, payloads), undeclared=False)
    if codec.format == "JSON":
        values = _read_valid(unrounded_json, payloads)
        wider = writer if widened(writer, values) is writer else _widened_for_valid(writer, codec, payloads)
        return _extended_if_valid(wider, values, undeclared=True)
    if not (has_clocks(writer) or can_widen(writer) or may_need_widening(writer)):
        return writer
    if _fit_natively(codec, group):
        return writer
    values = _read_valid(codec.read_branches, payloads)
    return _extended_if_valid(widened(writer, values), values, undeclared=False)


def _fit_natively(codec: Codec, group: WriterGroup) -> bool:
    """Return whether the builder defers no cell. Then all values fit, which it finds out far faster than Python."""
    builder = Builder(reader=codec.plan_of(group.indexes), budget=Budget())
    try:
        buffers = builder.fill(builder.column(group.writer), group)
    except ValueError:
        return False
    return not any(column.deferred_count for column in each_column(buffers))


def widened_for_version(table: Type, codec: Codec, payloads: pa.BinaryArray) -> Type:
    """Widen a table's type for the valid Avro or Protobuf payloads of another version of its schema."""
    for group in by_writer(codec, payloads):
        writer = grafted(group.writer, table)
        # The branches of a table share their columns, so even its own schema can have values that do not fit them.
        if not is_tagged(table) and (writer == table or writer in branches_of(table)):
            continue
        try:
            array = _column(codec, writer, group)
        except ValueError:
            are_valid = [bool(_if_valid(codec.read, payload)) for payload in group.payloads.to_pylist()]
            array = _column(codec, writer, group._replace(payloads=group.payloads.filter(pa.array(are_valid))))
        table = widened_reader(array, writer, table)
    return table


def _column(codec: Codec, writer: Type, group: WriterGroup) -> pa.Array:
    budget = Budget(4 * EXPANDED_BYTES_MAX + 16 * group.payloads.nbytes)
    builder = Builder(reader=codec.plan_of(group.indexes), budget=budget)
    column = builder.column(writer)
    return builder.array(column, builder.fill(column, group))


def widened_for_json(type_: Type, codec: Codec, payloads: pa.BinaryArray) -> Type:
    """Widen a type for the payloads that their JSON Schema accepts. An invalid one must not change a column."""
    if widened(type_, _read_valid(unrounded_json, payloads)) is type_:
        return type_
    return _widened_for_valid(type_, codec, payloads)


def _widened_for_valid(type_: Type, codec: Codec, payloads: pa.BinaryArray) -> Type:
    return widened(
        type_, [unrounded_json(payload) for payload in payloads.to_pylist() if _if_valid(codec.read, payload)]
    )


def _read_valid(read: Callable[[bytes], Any], payloads: pa.BinaryArray) -> list[Any]:
    return [value for payload in payloads.to_pylist() for value in _if_valid(read, payload)]


def _extended_if_valid(writer: Type, values: list[Any], *, undeclared: bool) -> Type:
    with suppress(ValueError, RecursionError):
        return extended(writer, values, undeclared=undeclared)
    return writer


def _if_valid(convert: Callable[[Any], Any], value: Any) -> list[Any]:
    with suppress(ValueError, RecursionError):
        return [convert(value)]
    return []
