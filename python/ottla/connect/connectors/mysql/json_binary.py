"""MySQL's binary JSON and its partial updates, as compact text. Source: the comments of MySQL's json_binary.h."""

from __future__ import annotations

import json
import re
import struct
from base64 import b64encode
from json.encoder import encode_basestring
from typing import Any, Final

from ottla._native import MySqlRows
from ottla.connect.connectors.changes.reader import Reader
from ottla.connect.connectors.mysql.numbers import decimal_decoder

_NUMBERS: Final = {5: "<h", 6: "<H", 7: "<i", 8: "<I", 9: "<q", 10: "<Q", 11: "<d"}
_LITERAL, _STRING, _OPAQUE = 4, 12, 15
_DECIMAL, _DATE, _TIME, _DATETIMES = 246, 10, 11, (7, 12)
_REPLACE, _INSERT, _REMOVE = range(3)
_STEP: Final = re.compile(r'\.("(?:[^"\\]|\\.)*")|\.([^.\[]+)|\[(last)?\s*(-?\s*\d+)?\]')


class _Number(str):
    """The digits of a number, which a float would round."""

    __slots__ = ()


def decode(data: bytes) -> str:
    """Return the text of a JSON column's value."""
    return _text(_value(data[0], data, 1)) if data else "null"


def patched(before: str, changes: bytes) -> str:
    """Apply the changes of a partial update (binlog_row_value_options=PARTIAL_JSON) to a column's text."""
    root, reader = [json.loads(before, parse_float=_Number)], Reader(changes)
    while reader.left:
        operation, path = reader.big(1), reader.take(reader.packed()).decode()
        data = b"" if operation == _REMOVE else reader.take(reader.packed())
        parent: Any = root
        step: Any = 0
        for quoted, bare, last, index in _STEP.findall(path):
            parent = parent[step]
            position = int(index.replace(" ", "") or 0) + (len(parent) - 1 if last else 0)
            step = json.loads(quoted) if quoted else bare or position
        if operation == _REMOVE:
            del parent[step]
        elif operation == _INSERT and isinstance(parent, list):
            parent.insert(step, _value(data[0], data, 1))
        else:
            parent[step] = _value(data[0], data, 1)
            if operation == _INSERT:  # the server keeps members in this order
                for name in sorted(parent, key=lambda name: (len(name.encode()), name.encode())):
                    parent[name] = parent.pop(name)
    return _text(root[0])


def _text(value: Any) -> str:
    if type(value) is str:
        return encode_basestring(value)
    if isinstance(value, dict):
        return "{" + ",".join([f"{encode_basestring(name)}:{_text(item)}" for name, item in value.items()]) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_text, value)) + "]"
    return value if isinstance(value, _Number) else json.dumps(value)


def _value(kind: int, data: bytes, at: int) -> Any:
    if kind < _LITERAL:
        return _container(kind, data, at)
    if kind == _LITERAL:
        return (None, True, False)[data[at]]
    if kind == _STRING:
        return _sized(data, at).decode()
    if kind == _OPAQUE:
        return _opaque(data[at], _sized(data, at + 1))
    return struct.unpack_from(_NUMBERS[kind], data, at)[0]


def _container(kind: int, data: bytes, start: int) -> Any:
    is_object, width = kind < 2, 4 if kind & 1 else 2

    def number(at: int, size: int = width) -> int:
        return int.from_bytes(data[at : at + size], "little")

    count, at, names, values = number(start), start + 2 * width, [], []
    for _ in range(count * is_object):
        name = start + number(at)
        names.append(data[name : name + number(at + width, 2)].decode())
        at += width + 2
    for _ in range(count):
        is_inline = _LITERAL <= data[at] <= (8 if width == 4 else 6)
        values.append(_value(data[at], data, at + 1 if is_inline else start + number(at + 1)))
        at += 1 + width
    return dict(zip(names, values, strict=True)) if is_object else values


def _sized(data: bytes, at: int) -> bytes:
    size = shift = 0
    while True:
        size |= (data[at] & 127) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 128:
            return data[at : at + size]


def _opaque(kind: int, data: bytes) -> Any:
    """Decode an SQL value. Dates and times look as in a query, and all other types are base64, as in Debezium."""
    if kind == _DECIMAL:
        (number,), _ = MySqlRows([decimal_decoder(data[0], data[1])]).image(b"\0" + data[2:], 0)
        return _Number(format(number, "f"))
    if kind not in (_DATE, _TIME, *_DATETIMES):
        return b64encode(data).decode()
    signed = int.from_bytes(data, "little", signed=True)
    packed, fraction = divmod(abs(signed), 1 << 24)
    rest = f"{packed >> 6 & 63:02}:{packed & 63:02}.{fraction:06}"
    if kind == _TIME:
        return f"{'-' * (signed < 0)}{packed >> 12:02}:{rest}"
    day = "{:04}-{:02}-{:02}".format(*divmod(packed >> 22, 13), packed >> 17 & 31)
    return day if kind == _DATE else f"{day} {packed >> 12 & 31:02}:{rest}"
