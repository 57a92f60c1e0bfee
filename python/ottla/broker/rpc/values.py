"""Dataclasses on the wire between nodes, by the type hints of their fields.

What brokers ask of the controller are plain dataclasses, of which clients know some and others not. None of them needs
a schema of its own here. A field that the other side does not know is skipped, and one that it does not send keeps its
default, so that nodes of two releases understand each other.

A class may have fields of the types int, float, str, bytes, bool, UUID, enums of numbers, `X | None`, tuples, sets,
mappings and such classes again.
"""

from __future__ import annotations

import base64
import collections.abc
import functools
import json
import types
import typing
import uuid
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from enum import IntEnum
from typing import Any, Final, TypeVar, cast

from ottla._protocol.errors import MalformedMessage
from ottla.errors import ErrorCode

T = TypeVar("T")

_Read = Callable[[Any], Any]


def encode_value(value: Any) -> bytes:
    """Return a dataclass as JSON."""
    return json.dumps(_plain(value), separators=(",", ":")).encode()


def decode_value(cls: type[T], data: bytes) -> T:
    """Return what `encode_value` made of an object of this class. Raises: MalformedMessage."""
    try:
        value: T = _reader(cast(Any, cls))(json.loads(data))
    except (AttributeError, KeyError, RecursionError, TypeError, ValueError) as error:
        raise MalformedMessage(f"no {cls.__name__}: {error}") from error
    return value


def _plain(value: Any) -> Any:
    if value is None or isinstance(value, (int, str, float)):
        return value
    if isinstance(value, uuid.UUID):
        return value.hex
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        return [[_plain(key), _plain(item)] for key, item in value.items()]
    if is_dataclass(value):
        return {field.name: _plain(getattr(value, field.name)) for field in fields(value)}
    return [_plain(item) for item in value]


@functools.cache
def _reader(hint: Any) -> _Read:
    """What reads a value of this type. Raises: TypeError, for one that no field may have."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (types.UnionType, typing.Union):
        (kind,) = (argument for argument in arguments if argument is not types.NoneType)
        read = _reader(kind)
        return lambda value: None if value is None else read(value)
    if origin is tuple and arguments[-1] is not ...:
        reads = [_reader(argument) for argument in arguments]
        return lambda value: tuple(read(item) for read, item in zip(reads, value, strict=True))
    if origin in _MANY:
        read, make = _reader(arguments[0]), _MANY[origin]
        return lambda value: make(map(read, value))
    if origin in (dict, collections.abc.Mapping):
        read_key, read_item = map(_reader, arguments)
        return lambda value: {read_key(key): read_item(item) for key, item in value}
    if is_dataclass(hint):
        return _reader_of_class(cast(type, hint))
    if isinstance(hint, type) and issubclass(hint, IntEnum):
        return functools.partial(_read_enum, hint)
    return _SCALARS[hint]


def _reader_of_class(cls: type) -> _Read:
    hints = typing.get_type_hints(cls)
    names = [field.name for field in fields(cls)]
    reads: dict[str, _Read] = {}  # made when the first value comes: a class may hold others of its own kind

    def read(value: Any) -> Any:
        if not reads:
            reads.update({name: _reader(hints[name]) for name in names})
        return cls(**{name: reads[name](item) for name, item in value.items() if name in reads})

    return read


def _read_enum(cls: type[IntEnum], value: Any) -> IntEnum:
    try:
        return cls(value)
    except ValueError:
        if cls is ErrorCode and type(value) is int:
            return ErrorCode.UNKNOWN_SERVER_ERROR
        raise


def _exactly(kind: type) -> _Read:
    def read(value: Any) -> Any:
        if type(value) is not kind:
            raise TypeError(f"{value!r} where {kind.__name__} is expected")
        return value

    return read


_MANY: Final[Mapping[Any, Callable[[Any], Any]]] = {
    tuple: tuple,
    list: list,
    set: set,
    frozenset: frozenset,
    collections.abc.Sequence: tuple,
    collections.abc.Collection: tuple,
}
_SCALARS: Final[Mapping[Any, _Read]] = {
    bool: _exactly(bool),
    int: _exactly(int),
    str: _exactly(str),
    float: float,
    bytes: lambda value: base64.b64decode(value, validate=True),
    uuid.UUID: lambda value: uuid.UUID(hex=value),
}
