"""Fast JSON serialization of structs, with a function compiled for each schema.

It covers common values. All others go to `json_values.encoder`, which defines the format and the errors.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Callable
from decimal import Decimal
from json.encoder import encode_basestring
from operator import itemgetter
from typing import Any, Final

from msgspec import Raw

from ottla.connect.convert.json_values import Convert, encoder, write_json
from ottla.connect.convert.logical import plain_form, scale_of, unscaled
from ottla.connect.schema import DECIMAL_NAME, Schema, SchemaType

Write = Callable[[Any], str]
_NESTED: Final = (SchemaType.STRUCT, SchemaType.ARRAY, SchemaType.MAP)


def writer(schema: Schema, *, numeric: bool, keep_null: bool, name: str = "") -> Write:
    """Return a serializer, which can raise DataError. The arguments are those of `encoder`."""
    encode = encoder(schema, numeric=numeric, keep_null=keep_null, name=name)

    def general(value: Any) -> str:
        plain = encode(value)
        if type(plain) is str and not numeric:
            return encode_basestring(plain)
        return repr(plain) if type(plain) in (int, float) else write_json(plain).decode()

    if schema.name == DECIMAL_NAME and not numeric:
        scale = scale_of(schema)
        return lambda v: (
            f'"{b2a_base64(unscaled(v, scale), newline=False).decode()}"' if type(v) is Decimal else general(v)
        )
    if schema.type is not SchemaType.STRUCT or not schema.fields or plain_form(schema):
        return general
    # No string from the schema appears in the generated code, which refers to names and labels by index.
    scope: dict[str, Any] = {"general": general, "quoted": encode_basestring}
    scope["values"] = itemgetter(*schema.field_schemas) if len(schema.field_schemas) > 1 else None
    count, lines = len(schema.field_schemas), list[str]()
    for at, (field, part) in enumerate(schema.field_schemas.items()):
        scope[f"name{at}"], scope[f"label{at}"] = field, f"{',' if at else '{'}{encode_basestring(field)}:"
        scope[f"write{at}"] = writer(part, numeric=numeric, keep_null=keep_null, name=field)
        text = f"text{at} = f'{{label{at}}}{{{_shortcuts(f'v{at}', part)}write{at}(v{at})}}'"
        # Consecutive records often have the same object in a scalar field. In that case, reuse its JSON text.
        lines.append(text if part.type in _NESTED else f"if v{at} is not last{at}: {text}; last{at} = v{at}")

    def each(pattern: str, separator: str = ", ") -> str:
        return separator.join(pattern.format(at) for at in range(count))

    get = f"{each('v{}')} = {each('value.get(name{})')}"
    body = [
        f"nonlocal {each('last{0}, text{0}')}",
        "if type(value) is not dict: return general(value)",
        *([f"try: {each('v{}')} = values(value)", f"except KeyError: {get}"] if count > 1 else [get]),
        *lines,
        f"return f'{each('{{text{}}}', '')}}}}}'",
    ]
    start = f"def create():\n {each('last{0} = text{0}', ' = ')} = object()\n def write(value):"
    exec("\n  ".join([start, *body]) + "\n return write\nwrite = create()", scope)
    write: Write = scope["write"]
    return _remembering(write) if name and not any(f.schema.type in _NESTED for f in schema.fields) else write


def preparer(schema: Schema, *, numeric: bool, keep_null: bool) -> Convert:
    """Return a function that turns a value into one for which `msgspec.json` writes the same text as `writer`."""
    scope = {"write": writer(schema, numeric=numeric, keep_null=keep_null), "Raw": Raw}
    prepare: Convert = eval(f"lambda v: v if {plain_test('v', schema)} else Raw(write(v).encode())", scope)
    return prepare


def plain_test(v: str, schema: Schema) -> str:
    """Return an expression that is true if `preparer` would return the variable `v` unchanged."""
    null = f"{v} is None" if schema.optional and schema.default is None else "False"
    if plain_form(schema):
        return null
    if schema.type.startswith("int"):
        bound = 1 << int(schema.type[3:]) - 1
        return f"type({v}) is int and {-bound} <= {v} < {bound} or {null}"
    kind = {SchemaType.BOOLEAN: "bool", SchemaType.STRING: "str", SchemaType.BYTES: "bytes"}.get(schema.type)
    return f"type({v}) is {kind} or {null}" if kind else null


def _shortcuts(v: str, schema: Schema) -> str:
    """Return the fast-path branches of a conditional expression for the variable `v`."""
    null = f'"null" if {v} is None else ' if schema.optional and schema.default is None else ""
    if plain_form(schema):
        return null
    if schema.type.startswith("int"):
        bound = 1 << int(schema.type[3:]) - 1
        return f"{v} if type({v}) is int and {-bound} <= {v} < {bound} else {null}"
    if schema.type is SchemaType.BOOLEAN:
        return f'"true" if {v} is True else "false" if {v} is False else {null}'
    return f"quoted({v}) if type({v}) is str else {null}" if schema.type is SchemaType.STRING else null


def _remembering(write: Write) -> Write:
    """Cache the last output, since records often share a struct such as `source`. A copy detects mutation."""
    unknown: Any = object()
    last = copy = unknown
    text = ""

    def remembered(value: Any) -> str:
        nonlocal last, copy, text
        if value is not last:
            text, last, copy = write(value), value, unknown
        elif value != copy:
            text, copy = write(value), value and dict(value)
        return text

    return remembered
