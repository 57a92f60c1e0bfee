"""Decodes many payloads to a column at once, with pyarrow's JSON reader, `pyruhvro` and `ptars`.

Each library gets a schema of plain numbers, bytes, records and lists with the same encoding as the real one, so that
what a value means is decided here. Any doubt raises `Undecided`, and the codec then reads each record.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from functools import reduce
from importlib import import_module
from itertools import count
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
from msgspec import UNSET

from ottla._columns.arrow import array_of, arrow_type, struct_of, with_elements
from ottla._columns.cells import column_unit_ns, is_json_text, is_text_decimal
from ottla._columns.extension import nanos_fields
from ottla._schemas.logical import LOGICAL, logical_type
from ottla._schemas.types import NANOS, TIMES, US, Field, Type, branch_names
from ottla._schemas.values import EXACT_MAX

_END: Final = b"\xd5\xb3\x9a\xe7\xc1\x8d\xf2\x6b"
_END_NUMBER: Final = -(sum((byte & 0x7F) << 7 * at for at, byte in enumerate(_END)) >> 1) - 1
"""An Avro long that follows each payload. It is read unchanged only if the value ends with the payload."""
MESSAGE_BYTES_MAX: Final = 16 << 10
"""Larger Protobuf messages are left to the codec, which limits their nesting."""
_MESSAGES: Final = {
    "timestamp": {"seconds": "int64", "nanos": "int32"},
    "date": dict.fromkeys(("year", "month", "day"), "int32"),
    "time": dict.fromkeys(("hours", "minutes", "seconds", "nanos"), "int32"),
    "decimal": {"value": "bytes", "precision": "uint32", "scale": "int32"},
}


class Undecided(Exception):
    """The libraries cannot be relied on for this schema or these payloads. The text says why, without any data."""


def _require(condition: Any, otherwise: str) -> None:
    if not (pc.all(condition, min_count=0).as_py() if isinstance(condition, pa.Array) else condition):
        raise Undecided(otherwise)


def _load(library: str) -> Any:
    """Import a library that not every platform or extra has. An `ImportError` at any later time is a fault."""
    try:
        return import_module(library)
    except ImportError as error:
        advice = "The extras sql and iceberg install it on the platforms for which it has wheels"
        raise Undecided(f"{library} cannot be imported ({error}). {advice}") from error


def _followed_by(payloads: Any, end: bytes) -> Any:
    return pc.binary_replace_slice(payloads, 2**31 - 1, 2**31 - 1, end)


def from_json(payloads: Any, record: Type, *, strict: bool) -> Any:
    """Decode JSON objects. With `strict`, one with an unknown field is left to the codec."""
    # No JSON text has "}" before "{", so each payload is at least one whole object.
    _require(
        pc.and_(pc.starts_with(payloads, "{"), pc.ends_with(payloads, "}")),
        "a value does not begin with { or end with }",
    )
    lines = _followed_by(payloads, b"\n")
    lines = lines.buffers()[2][: pc.sum(pc.binary_length(lines)).as_py()]
    schema = pa.schema([(field.name, _json_type(field.type)) for field in record.fields])
    parse = pa.json.ParseOptions(explicit_schema=schema, unexpected_field_behavior="error" if strict else "ignore")
    read = pa.json.ReadOptions(block_size=lines.size + 1, use_threads=False)
    table = pa.json.read_json(pa.BufferReader(lines), read_options=read, parse_options=parse)
    _require(table.num_rows == len(payloads), "a value has several objects")
    table.validate(full=True)  # the reader does not check UTF-8
    children = {name: part.chunk(0) for name, part in zip(schema.names, table.combine_chunks().columns, strict=True)}
    return _record(struct_of(children, payloads.is_null()), record, "JSON")


def _json_type(type_: Type) -> Any:
    """The null type rejects all other values, and so leaves them to the codec."""
    meant, logical = logical_type(type_), LOGICAL.get(type_.connect_name)
    if is_json_text(meant) or meant.kind in ("map", "union") or meant.wire == "record":
        return pa.null()
    if meant.kind == "record":
        return pa.struct([(field.name, _json_type(field.type)) for field in meant.fields])
    if meant.kind == "array":
        return pa.list_(_json_type(meant.parts[0]))
    if meant.kind in TIMES:
        return pa.int64() if logical and logical.unit_ns else pa.string()
    return pa.string() if meant.kind in ("bytes", "decimal") else arrow_type(meant)


def from_avro(payloads: Any, writer: Type, wanted: Type) -> Any:
    """Decode Avro. `wanted` is `writer`, or has only some of its fields."""
    pyruhvro = _load("pyruhvro")
    names = count()
    schema = _avro_record(names, _avro(writer, names), "long")
    batch = pyruhvro.deserialize_array(_followed_by(payloads, _END).to_pylist(), json.dumps(schema))
    _require(pc.equal(batch[1], _END_NUMBER), "a value does not end with its payload")
    if wanted.kind != "record":
        return _column(batch[0], wanted, "AVRO")
    positions = {field.name: at for at, field in enumerate(writer.fields)}
    return _record(batch[0], wanted, "AVRO", [positions.get(field.name, 0) for field in wanted.fields])


def _avro_record(names: Iterator[int], *types: Any) -> dict[str, Any]:
    fields = [{"name": f"f{at}", "type": type_} for at, type_ in enumerate(types)]
    return {"type": "record", "name": f"r{next(names)}", "fields": fields}


def _avro(type_: Type, names: Iterator[int]) -> Any:
    found: Any
    if type_.kind == "union":
        _require(len(type_.parts) < 100, "a union has 100 branches or more")
        found = [_avro_record(names, _avro(part, names)) for part in type_.parts]
    elif type_.kind == "record":
        found = _avro_record(names, *([_avro(field.type, names) for field in type_.fields] or ["null"]))
    elif type_.kind in ("array", "map"):
        element = _avro(type_.parts[0], names)
        found = {"type": "array", "items": element if type_.kind == "array" else _avro_record(names, "string", element)}
    else:  # pyruhvro has no bytes, but does not check strings. It does not check the range of an int either
        _require(type_.wire not in ("", "fixed"), "the schema has a fixed, or a recursive or very large type")
        found = {"bytes": "string", "enum": "long", "int": "long"}.get(type_.wire, type_.wire)
    if type_.null_at is None:
        return found
    branches = found if type_.kind == "union" else [found]
    _require(type_.null_at >= 0 or len(branches) > 1, "a union has only one branch")
    return branches if type_.null_at < 0 else [*branches[: type_.null_at], "null", *branches[type_.null_at :]]


def from_protobuf(payloads: Any, record: Type) -> Any:
    """Decode the given fields of Protobuf messages."""
    from google.protobuf import descriptor_pb2, descriptor_pool

    ptars = _load("ptars")
    _require(
        pc.less_equal(pc.binary_length(payloads), MESSAGE_BYTES_MAX),
        f"a message has more than {MESSAGE_BYTES_MAX} bytes",
    )
    file = descriptor_pb2.FileDescriptorProto(name="stored.proto", syntax="proto2")  # where each field has presence
    name = _message(file, record.fields or (Field("", Type("boolean", wire="bool"), number=2**29 - 1),))
    described = descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString())
    batch = (
        ptars.HandlerPool([described])
        .get_for_message(described.message_types_by_name[name])
        .array_to_record_batch(payloads)
    )
    return _record(batch.to_struct_array(), record, "PROTOBUF")


def _message(file: Any, fields: tuple[Field, ...]) -> str:
    message = file.message_type.add(name=f"m{len(file.message_type)}")
    for field in (field for field in fields if field.type.logical != NANOS):
        type_, made = field.type, message.field.add(name=f"f{field.number}", number=field.number)
        made.label = made.LABEL_REPEATED if type_.kind in ("array", "map") else made.LABEL_OPTIONAL
        type_ = type_.parts[0] if type_.kind == "array" else type_
        if type_.kind == "map":
            parts = Field("", type_.key or Type("string", wire="string"), number=1), Field("", type_.parts[0], number=2)
            made.type_name = _message(file, parts)
        elif type_.wire == "message":
            _require(type_.fields or type_.kind in _MESSAGES, "a message has no fields")
            wires = enumerate(_MESSAGES.get(type_.kind, {}).values(), 1)
            made.type_name = _message(
                file, type_.fields or tuple(Field("", Type("any", wire=wire), number=at) for at, wire in wires)
            )
        elif type_.wire == "wrapper":
            inner = Type(type_.kind, wire=type_.name.removesuffix("Value"))
            made.type_name = _message(file, (Field("", inner, number=1),))
        else:
            _require(
                type_.wire not in ("", "group"),
                "the schema has a group, or an untyped, recursive or very large message",
            )
            made.type = made.Type.Value("TYPE_INT32" if type_.wire == "enum" else f"TYPE_{type_.wire.upper()}")
    return str(message.name)


def _child(array: Any, at: int) -> Any:
    """A union has no validity of its own."""
    return array.field(at) if pa.types.is_union(array.type[at].type) else pc.struct_field(array, [at])


def _record(array: Any, type_: Type, format: str, positions: list[int] | None = None) -> Any:
    children, oneofs, nanos = dict.fromkeys(f.name for f in type_.fields), dict[str, list[Any]](), nanos_fields(type_)
    _require(format != "AVRO" or not nanos, "a time has nanoseconds")
    for at, field in zip(positions or count(), type_.fields, strict=False):
        if field.type.logical == NANOS:
            _require(
                format != "JSON" or array.field(at).null_count == len(array),
                "a field has the name of a column for nanoseconds",
            )
            continue
        child = _child(array, array.type.get_field_index(f"f{field.number}") if field.number else at)
        if field.name in nanos:
            child, children[nanos[field.name]] = _nanos_apart(child)
        if format != "AVRO" and field.default not in (UNSET, None) and child.null_count > array.null_count:
            _require(
                format == "PROTOBUF", "a field with a default is null or missing"
            )  # JSON's null and a missing field look the same here
            zero = field.type.numbers[field.type.symbols.index(field.default)] if field.type.numbers else field.default
            child = child.fill_null(b"" if child.type == pa.binary() else zero)
        if field.oneof:
            oneofs.setdefault(field.oneof, []).append(child.is_valid().cast(pa.int32()))
        children[field.name] = _column(child, field.type, format)
    for members in oneofs.values():  # only the last one counts
        _require(pc.less_equal(reduce(pc.add, members), 1), "several members of a oneof are set")
    return struct_of(children, array.is_null())


def _nanos_apart(array: Any) -> tuple[Any, Any]:
    """Return messages or ISO 8601 texts to the microsecond, and their fractions of a second if those have more."""
    if array.type == pa.string():
        digits = pc.struct_field(pc.extract_regex(array, r"\.(?P<n>\d{7,9})(?:\D|$)"), [0])
        nanos = pc.ascii_rpad(digits, 9, "0").cast(pa.int32())
        array = pc.replace_substring_regex(array, r"(\.\d{6})\d{1,3}(\D|$)", r"\1\2")
    else:
        _require(pa.types.is_struct(array.type), "a list or a map has times with nanoseconds")
        *parts, nanos = array.flatten()
        _require(pc.greater_equal(nanos, 0), "a time has negative nanoseconds")
        array = struct_of(dict(zip(array.type.names, [*parts, _whole(nanos)], strict=True)), array.is_null())
    return array, pc.if_else(pc.equal(nanos, _whole(nanos)), pa.scalar(None, nanos.type), nanos)


def _whole(nanos: Any) -> Any:
    return pc.multiply(pc.divide(nanos, US), US).cast(nanos.type)


def _column(array: Any, stored: Type, format: str) -> Any:
    type_, target = logical_type(stored), arrow_type(stored)
    if pa.types.is_union(array.type):
        return _union(array, type_)
    if array.null_count == len(array):
        return pa.nulls(len(array), target)
    _require(not is_json_text(type_), "a column is JSON text")
    if type_.kind == "record":
        return _record(array, type_, format)
    if type_.kind == "array":
        return with_elements(array, lambda elements: _column(elements, type_.parts[0], format))
    if type_.kind == "map":
        return _map(array, type_, format)
    if stored.kind == "record":
        return array_of(_record(array, stored, format).to_pylist(), stored)
    if stored.wire == "wrapper":
        zero = {"boolean": False, "bytes": b"", "string": ""}.get(stored.kind, 0)
        array = pc.if_else(array.is_valid(), array.field(0).fill_null(zero), pa.scalar(None, array.type[0].type))
    if stored.wire == "message":
        return _of_message(
            [part.fill_null(b"" if part.type == pa.binary() else 0) for part in array.flatten()], array, type_
        )
    if format == "AVRO" and array.type == pa.string():
        array = array.view(pa.binary()) if stored.wire == "bytes" else array.view(pa.binary()).cast(pa.string())
    elif stored.wire == "int":
        array = array.cast(pa.int32())
    if format == "JSON" and pa.types.is_floating(target):
        _require(
            pc.less_equal(pc.abs(array), pa.scalar(EXACT_MAX - 1 if type_.kind == "double" else 2**24 - 1, target)),
            "a number is too large to be exact",
        )
    if type_.kind == "enum" and format != "JSON":
        numbers = pa.array(type_.numbers or range(len(type_.symbols)), array.type)
        found = pa.array(type_.symbols, pa.string()).take(pc.index_in(array, numbers))
        _require(found.null_count == array.null_count, "an enum has an unknown number")
        return found
    with suppress(pa.ArrowInvalid, Undecided):
        return _scalars(array, type_, target)
    return array_of(array.to_pylist(), stored)


def _scalars(array: Any, type_: Type, target: Any) -> Any:
    if type_.kind == "decimal":
        _require(
            array.type == pa.binary() or not (type_.is_connect or type_.connect_name or is_text_decimal(type_)),
            "a decimal is encoded or very wide",
        )
        found = _decimals(array, type_) if array.type == pa.binary() else array.cast(target)
    elif type_.kind in TIMES and array.type != pa.string():
        factor = 1 if type_.kind == "date" else type_.unit_ns // column_unit_ns(type_)
        numbers = pc.multiply_checked(array.cast(pa.int64()), factor)
        found = numbers.cast(pa.int32() if type_.kind == "date" else pa.int64()).view(target)
    else:
        _require(
            type_.kind != "time" and (type_.kind != "bytes" or array.type == target), "a time of day or bytes are text"
        )
        _require(not pa.types.is_timestamp(target) or target.unit == "us", "a time has nanoseconds")
        return array.cast(target)
    found.validate(full=True)  # a decimal's digits, and a time's range
    return found


def _decimals(array: Any, type_: Type) -> Any:
    """Convert big-endian two's complement to Arrow's 16 bytes, which are little-endian."""
    _require(type_.scale >= 0 and not is_text_decimal(type_), "a decimal has a negative scale or is very wide")
    _require(pc.less_equal(pc.binary_length(array), 16), "a decimal has more than 16 bytes")
    signs = pc.if_else(pc.greater_equal(array, pa.scalar(b"\x80")), pa.scalar(b"\xff" * 16), pa.scalar(bytes(16)))
    padded = pc.binary_reverse(pc.binary_join_element_wise(signs, array, pa.scalar(b"")))
    return pc.binary_slice(padded, 0, 16).cast(pa.binary(16)).view(arrow_type(type_))


def _of_message(parts: list[Any], array: Any, type_: Type) -> Any:
    """Convert one of `_MESSAGES`."""

    def within(part: Any, low: int, high: int) -> Any:
        _require(
            pc.and_(pc.greater_equal(part, low), pc.less_equal(part, high)),
            "a part of a date or a time is out of range",
        )
        return part.cast(pa.int64())

    def present(column: Any) -> Any:
        return pc.if_else(array.is_valid(), column, pa.scalar(None, column.type))

    if type_.kind == "decimal":
        with suppress(Undecided):
            _require(pc.equal(present(parts[2]), type_.scale), "a decimal has another scale")
            return _scalars(present(parts[0]), type_, None)
        return array_of(struct_of({"value": parts[0], "scale": parts[2]}, array.is_null()).to_pylist(), type_)
    if type_.kind == "date":
        texts = [
            pc.ascii_lpad(present(part).cast(pa.string()), width, "0")
            for part, width in zip(parts, (4, 2, 2), strict=True)
        ]
        within(present(parts[0]), 1, 9999)
        return pc.binary_join_element_wise(*texts, "-").cast(pa.date32())
    if type_.kind == "time":
        minutes = pc.add(pc.multiply(within(parts[0], 0, 23), 60), within(parts[1], 0, 59))
        seconds = pc.add(pc.multiply(minutes, 60), within(parts[2], 0, 59))
    else:
        seconds = within(parts[0], -62_135_596_800, 253_402_300_799)
    _require(type_.unit_ns >= US, "a time has nanoseconds")
    _require(pc.equal(parts[-1], _whole(parts[-1])), "a time has nanoseconds")
    microseconds = pc.add(pc.multiply(seconds, 10**6), pc.divide(within(parts[-1], 0, 10**9 - 1), 1000))
    return present(microseconds).view(arrow_type(type_))


def _map(array: Any, type_: Type, format: str) -> Any:
    def convert(entries: Any) -> Any:
        keys, values = _child(entries, 0), _child(entries, 1)
        _require(
            format == "AVRO" or keys.null_count == values.null_count == 0,
            "an entry of a map lacks its key or its value",
        )
        keys = _column(keys, type_.key or Type("string", wire="string"), format)
        owned = pc.binary_join_element_wise(
            pc.list_parent_indices(array).cast(pa.string()), keys.cast(pa.string()), " "
        )
        _require(
            pc.count_distinct(owned).as_py() == len(keys), "a map repeats a key"
        )  # of two equal keys, the last one counts
        return pa.StructArray.from_arrays([keys, _column(values, type_.parts[0], format)], "kv")

    return with_elements(array, convert, is_map=True)


def _union(array: Any, type_: Type) -> Any:
    _require(array.offset == 0, "a column of unions is a slice")
    null_at, children = -1 if type_.null_at is None else type_.null_at, {}
    codes = (code for code in count() if code != null_at)
    for code, name, part in zip(codes, branch_names(type_), type_.parts, strict=False):
        child = _column(array.field(code).field(0), part, "AVRO")
        children[name] = pc.if_else(pc.equal(array.type_codes, code), child, pa.scalar(None, child.type))
    return struct_of(children, pc.equal(array.type_codes, null_at))
