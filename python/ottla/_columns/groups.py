"""Groups the records of a batch by their schemas, and puts the groups' rows back in order. Requires `pyarrow`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from ottla._native import without_prefix
from ottla._schemas.formats.codec import Codec
from ottla._schemas.registry.framing import ID_HEADERS, SchemaId, framed, is_framed, split_id
from ottla._schemas.resolution import flattened
from ottla._schemas.types import Type

Positions: TypeAlias = pa.UInt64Array | None
"""The ascending positions of some rows of a batch, or None for all rows."""
Part: TypeAlias = tuple[Positions, pa.Array]
"""Some rows of a column."""
_FRAMED: Final = r"(?s)^(\x00.{4}|\x01.{16})"
"""What `is_framed` accepts."""


class SchemaGroup(NamedTuple):
    """The values with one schema id, or without any. `payloads` has what follows the id."""

    schema_id: SchemaId | None
    positions: Positions
    payloads: pa.BinaryArray


class WriterGroup(NamedTuple):
    """The payloads of one type. `indexes` is Protobuf's position of the message type, with which each begins."""

    writer: Type
    indexes: bytes
    positions: Positions
    payloads: pa.BinaryArray


def with_ids(batch: pa.RecordBatch, *, is_key: bool = False) -> pa.BinaryArray:
    """Return the keys or the values of undecoded records, with the schema ids of their headers in front."""
    column, headers, name = batch["key" if is_key else "value"], batch["headers"], ID_HEADERS[is_key]
    if not len(headers.values):
        return column
    entries = headers.flatten()
    is_id = pc.equal(entries.field("key"), name)
    if not is_id.true_count:
        return column
    ids = entries.field("value").filter(is_id)
    owners = pc.list_parent_indices(headers).filter(is_id)
    # The search finds the first match, and a record's last header counts.
    id_by_row = ids[::-1].take(pc.index_in(_all_positions(len(column)).cast(pa.int64()), owners[::-1]))
    distinct = pc.unique(ids)
    prefixes = pa.array([framed(b"", [(name, one)], is_key) for one in distinct.to_pylist()], pa.binary())
    prefix_by_row = prefixes.take(pc.index_in(id_by_row, distinct, skip_nulls=True)).fill_null(b"")
    return pc.binary_join_element_wise(prefix_by_row, column, pa.scalar(b""))


def by_schema(values: pa.BinaryArray) -> Iterator[SchemaGroup]:
    """Group the values that are not null by their schema ids."""

    def prefix_of(data: bytes) -> bytes | None:
        return data[: len(data) - len(split_id(data)[1])] if is_framed(data) else None

    for prefix, positions, payloads in _by_prefix(values, prefix_of, _without):
        yield SchemaGroup(split_id(prefix)[0] if prefix else None, positions, payloads)


def by_writer(codec: Codec | Type, payloads: pa.BinaryArray) -> Iterator[WriterGroup]:
    """Group the payloads of one schema that are not null by their types. Only a Protobuf schema has several."""

    def indexes_of(payload: bytes) -> bytes:
        if isinstance(codec, Type) or codec.format != "PROTOBUF":
            return b""
        from ottla._schemas.formats.protobuf import read_indexes

        return payload[: read_indexes(payload)[1]]

    for indexes, positions, group in _by_prefix(payloads, indexes_of, _beginning_with):
        writer = codec if isinstance(codec, Type) else codec.type_of(indexes)
        yield WriterGroup(flattened(writer), indexes, positions, group)


def writer_types(codec: Codec, payloads: pa.BinaryArray) -> list[Type]:
    """Return the types of the payloads of one schema."""
    return [group.writer for group in by_writer(codec, payloads)]


def gathered(parts: Sequence[Part], length: int, kind: pa.DataType) -> pa.Array:
    """Put the parts of a column into their order. A row that is in none of them is null."""
    if not parts:
        return pa.nulls(length, kind)
    positions, columns = zip(*parts, strict=True)
    if positions[0] is None:
        return columns[0]
    order = pc.index_in(_all_positions(length), pa.concat_arrays(positions))
    return pa.concat_arrays(columns).take(order)


def shared_buffers(values: pa.BinaryArray) -> tuple[memoryview, memoryview]:
    """Return a column's offsets and data as read-only views of unsigned bytes, which the extension does not copy."""
    _, all_offsets, data = values.buffers()
    offsets = all_offsets.slice(4 * values.offset, 4 * (len(values) + 1))
    return memoryview(offsets).cast("B").toreadonly(), memoryview(data or b"").cast("B").toreadonly()


def _all_positions(length: int) -> pa.UInt64Array:
    return pc.indices_nonzero(pa.repeat(True, length))


def _by_prefix(
    values: pa.BinaryArray,
    prefix_of: Callable[[bytes], bytes | None],
    payloads_of: Callable[[bytes | None, pa.BinaryArray], pa.BinaryArray | None],
) -> Iterator[tuple[bytes, Positions, pa.BinaryArray]]:
    """Group the values that are not null by a prefix. The prefix None stands for all without a schema id.

    `payloads_of` returns what to yield for values that all have a prefix, and None for other values.
    """
    positions = None
    if values.null_count:
        positions = pc.indices_nonzero(values.is_valid())
        values = values.drop_null()
    while len(values):
        prefix = prefix_of(values[0].as_py())
        if (whole := payloads_of(prefix, values)) is not None:
            yield prefix or b"", positions, whole
            return
        matches = _are_unframed(values) if prefix is None else pc.starts_with(values, prefix)
        if positions is None:
            positions = _all_positions(len(values))
        yield prefix or b"", positions.filter(matches), payloads_of(prefix or b"", values.filter(matches))
        others = pc.invert(matches)
        positions, values = positions.filter(others), values.filter(others)


def _are_unframed(values: pa.BinaryArray) -> pa.BooleanArray:
    # Text never begins with 0 or 1, so it needs no regular expression.
    is_text = pc.greater_equal(values, pa.scalar(b"\2"))
    return pc.invert(pc.match_substring_regex(values, _FRAMED)) if is_text.false_count else is_text


def _beginning_with(prefix: bytes | None, values: pa.BinaryArray) -> pa.BinaryArray | None:
    return None if prefix and pc.starts_with(values, prefix).false_count else values


def _without(prefix: bytes | None, values: pa.BinaryArray) -> pa.BinaryArray | None:
    """Remove a prefix from values that are not null, or return None unless all have it."""
    if prefix is None:
        return None if _are_unframed(values).false_count else values
    if not prefix:
        return values
    both = without_prefix(prefix, *shared_buffers(values), pa.allocate_buffer)
    if both is None:
        return None
    offsets_bytes = 4 * (len(values) + 1)
    return pa.Array.from_buffers(pa.binary(), len(values), [None, both[:offsets_bytes], both[offsets_bytes:]])
