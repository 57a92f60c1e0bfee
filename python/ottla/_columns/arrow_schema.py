"""Converts the ways in which programs describe their JSON values into a `pyarrow.Schema`."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import sys
import types
import typing
import uuid
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, get_args, get_origin

import msgspec

from ottla._columns.records import load_pyarrow

_TEXT: Final = (str, bytes, uuid.UUID, decimal.Decimal, datetime.date, datetime.time, datetime.timedelta)
"""Types that serializers write as JSON strings."""


def arrow_schema(schema: Any) -> Any:
    """Return the `pyarrow.Schema` for a `schema=` argument, or `None` for `None`.

    Raises:
        TypeError: The argument, or the type of one of its fields, is not supported.
    """
    if schema is None:
        return None
    pa = load_pyarrow()
    if isinstance(schema, pa.Schema):
        return schema
    if hasattr(schema, "__arrow_c_schema__"):
        return pa.schema([field.with_type(_without_views(field.type)) for field in pa.schema(_Exported(schema))])
    if (fields := _fields(schema)) is None:
        raise TypeError(
            f"schema={schema!r}: pass a pyarrow or Polars schema, a dict of names and types, a pydantic model, a "
            "dataclass, a msgspec Struct or a TypedDict"
        )
    return pa.schema([(name, _arrow_type(kind, name, ())) for name, kind in fields.items()])


class _Exported:
    """Hides everything but the Arrow interface of a Polars schema, which pyarrow would take for a mapping."""

    def __init__(self, schema: Any) -> None:
        self.__arrow_c_schema__ = schema.__arrow_c_schema__


def _without_views(kind: Any) -> Any:
    """Replace the layouts that Polars prefers with those that pyarrow's JSON reader supports."""
    pa = load_pyarrow()
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_without_views(field.type)) for field in kind])
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return pa.list_(_without_views(kind.value_type))
    return pa.string() if str(kind) == "string_view" or pa.types.is_dictionary(kind) else kind


def _fields(model: Any) -> Mapping[str, Any] | None:
    """The type of each field, by its name in JSON. `None` if `model` does not describe an object."""
    if isinstance(model, Mapping):
        return model
    if not isinstance(model, type):
        return None
    if hasattr(model, "model_fields"):
        return {field.serialization_alias or name: field.annotation for name, field in model.model_fields.items()}
    if issubclass(model, msgspec.Struct):
        return {field.encode_name: field.type for field in msgspec.structs.fields(model)}
    if dataclasses.is_dataclass(model):
        hints = typing.get_type_hints(model)
        return {field.name: hints[field.name] for field in dataclasses.fields(model)}
    return typing.get_type_hints(model) if issubclass(model, dict) and hasattr(model, "__total__") else None


def _arrow_type(kind: Any, path: str, enclosing: tuple[Any, ...]) -> Any:
    pa, origin = load_pyarrow(), get_origin(kind)
    arguments = [each for each in get_args(kind) if each not in (None, type(None), ...)]
    if isinstance(kind, pa.DataType):
        return kind
    if getattr(kind, "__module__", "").startswith("polars."):
        return arrow_schema(sys.modules["polars"].Schema({path: kind})).field(0).type
    if origin is Literal:
        return pa.array(arguments).type
    if origin is typing.Annotated or (origin in (typing.Union, types.UnionType) and len(arguments) == 1):
        return _arrow_type(arguments[0], path, enclosing)
    if origin in (list, tuple, set, frozenset, Sequence) and len(arguments) == 1:
        return pa.list_(_arrow_type(arguments[0], path, enclosing))
    if origin is None and isinstance(kind, type):
        if issubclass(kind, enum.Enum):
            return pa.array([member.value for member in kind]).type
        timestamp = pa.timestamp("us", tz="UTC")
        scalars = {bool: pa.bool_(), int: pa.int64(), float: pa.float64(), datetime.datetime: timestamp}
        for base, found in (scalars | dict.fromkeys(_TEXT, pa.string())).items():
            if issubclass(kind, base):
                return found
    if kind not in enclosing and (fields := _fields(kind)) is not None:
        inner = (*enclosing, kind)
        return pa.struct([(name, _arrow_type(each, f"{path}.{name}", inner)) for name, each in fields.items()])
    raise TypeError(f"schema: field {path!r} has type {kind!r}, which has no Arrow column type: pass a pyarrow type")
