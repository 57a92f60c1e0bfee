"""The metadata of a column whose Arrow type does not show what its values are, such as JSON text or a union."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Literal

import msgspec
import pyarrow as pa

from ottla._columns.arrow import arrow_type
from ottla._columns.cells import is_json_text, is_text_decimal
from ottla._schemas.logical import logical_type
from ottla._schemas.types import Field, Type

_KEY: Final = b"ottla.type"
_FIELD_KEY: Final = b"ottla.field"
_WHOLE_KEY: Final = b"ottla.whole.value"
Whole = Literal["decoded", "undecoded"]
"""How a column holds the whole value of a record, instead of one of its fields."""


def marked_field(name: str, type_: Type) -> Any:
    """Return the `pyarrow.Field` for a column. It has the outline of the type, if `encode` needs that."""
    outline = _outline(type_)
    metadata = {_KEY: msgspec.json.encode(outline)} if _is_ambiguous(outline) else None
    return pa.field(name, arrow_type(type_), metadata=metadata)


def marked_type(field: Any) -> Type | None:
    """Return the outline that `marked_field` has stored. Polars, pandas and DuckDB do not keep it."""
    if field.metadata and _KEY in field.metadata:
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(field.metadata[_KEY], type=Type)
    return None


def with_source(column: pa.Field, field_name: str, whole: Whole | None) -> pa.Field:
    """Note where a column's values come from, unless that is the field of the same name."""
    metadata = dict(column.metadata or {})
    if whole is not None:
        metadata[_WHOLE_KEY] = whole.encode()
    elif field_name != column.name:
        metadata[_FIELD_KEY] = field_name.encode()
    return column.with_metadata(metadata) if metadata else column


def field_name_of(column: pa.Field) -> str:
    """Return the name of the field that a column reads. See `with_source`."""
    return str((column.metadata or {}).get(_FIELD_KEY, column.name.encode()).decode())


def whole_of(column: pa.Field) -> str | None:
    """Return the `Whole` that `with_source` has stored, if any."""
    return (column.metadata or {}).get(_WHOLE_KEY, b"").decode() or None


def _outline(type_: Type) -> Type:
    type_ = logical_type(type_)
    if is_json_text(type_):
        return Type("any")
    if is_text_decimal(type_):
        return Type("decimal", precision=0)
    fields = tuple(Field(field.name, _outline(field.type)) for field in type_.fields)
    return Type(type_.kind, name=type_.name, fields=fields, parts=tuple(map(_outline, type_.parts)), wire=type_.wire)


def _is_ambiguous(outline: Type) -> bool:
    inner = (*outline.parts, *(field.type for field in outline.fields))
    return outline.kind in ("any", "union") or is_text_decimal(outline) or any(map(_is_ambiguous, inner))
