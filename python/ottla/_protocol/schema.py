"""Wire layouts: the fields of a message or record, with their types and order.

A class declares its layout in its annotations: see `record_shape`. The classes of records are written by hand, and
those in `ottla._protocol.messages` are generated from kio's schemas. kio is not imported at run time, because its
reader allocates whatever an array length announces, and because it takes longer to import than the whole broker.
"""

from __future__ import annotations

import functools
import uuid
from importlib import import_module
from types import ModuleType, NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias, Union, get_args, get_origin

from msgspec import NODEFAULT, Struct, structs

from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode

Side = Literal["request", "response"]


class FieldShape(Struct, frozen=True, kw_only=True):
    """One field on the wire.

    Attributes:
        name: Attribute of the message class.
        kind: Name of the type; "struct" for a nested class.
        struct: The nested class, if it is one.
        is_array: Whether the field is an array of `kind`.
        nullable: Whether the value (the array itself, if it is one) may be null on the wire.
        tag: Number of a tagged field (KIP-482), None for an ordinary one.
    """

    name: str
    kind: str
    struct: StructShape | None
    is_array: bool
    nullable: bool
    tag: int | None


class StructShape(Struct, frozen=True, kw_only=True):
    """The layout of a message class: its fields in wire order, and whether KIP-482 applies."""

    target: type[Struct]
    fields: tuple[FieldShape, ...]
    is_flexible: bool

    @property
    def defaults(self) -> dict[str, Any]:
        """The default of each field that has one."""
        pairs = zip(reversed(self.target.__struct_fields__), reversed(self.target.__struct_defaults__), strict=False)
        return {name: default for name, default in pairs if default is not NODEFAULT}


def message_name(api: ApiKey) -> str:
    """`ListOffsets` for LIST_OFFSETS."""
    return "".join(part.title() for part in api.name.split("_"))


def message_module(api: ApiKey) -> ModuleType:
    """The generated module of an API. Imported on first use."""
    return import_module(f"ottla._protocol.messages.{api.name.lower()}")


@functools.cache
def message_shape(api: ApiKey, version: int, side: Side) -> StructShape:
    """The shape of a request or response in one version."""
    module = message_module(api)
    flexible_from = module.REQUEST_FLEXIBLE_FROM if side == "request" else module.RESPONSE_FLEXIBLE_FROM
    is_flexible = flexible_from is not None and version >= flexible_from
    return record_shape(getattr(module, message_name(api) + side.title()), version, is_flexible)


class Wire(NamedTuple):
    """Annotation of a field that is tagged, or that some versions lack. Those versions decode to its default.

    A field that became nullable has one `Wire` for each range of versions.
    """

    tag: int | None = None
    """The number of a tagged field (KIP-482), which is omitted while it has its default."""
    since: int = 0
    until: int = 2**15
    nullable: bool = True
    """False if these versions do not allow null although the field's type does."""


Int8: TypeAlias = Annotated[int, "int8"]
Int16: TypeAlias = Annotated[int, "int16"]
Int32: TypeAlias = Annotated[int, "int32"]
Int64: TypeAlias = Annotated[int, "int64"]
UInt16: TypeAlias = Annotated[int, "uint16"]
Millis32: TypeAlias = Annotated[int, "timedelta_i32"]
Millis64: TypeAlias = Annotated[int, "timedelta_i64"]
Timestamp: TypeAlias = Annotated[int, "datetime_i64"]
Records: TypeAlias = Annotated[bytes, "records"]
_KINDS: Final = {
    str: "string",
    bytes: "bytes",
    bool: "bool",
    float: "float64",
    uuid.UUID: "uuid",
    ErrorCode: "error_code",
}


def record_shape(cls: type[Struct], version: int, is_flexible: bool) -> StructShape:
    """Return the layout of one version of a message or record. Fields are serialized in declaration order.

    A field is a `str`, `bytes`, `bool`, `float`, `UUID`, `ErrorCode`, one of the aliases above, a nested struct, or a
    tuple of one of these. `| None` allows null, except that None stands for the all-zero UUID.
    """
    fields = []
    for name, item, kind, is_array, nullable, wire in _declarations(cls):
        if wire.since <= version <= wire.until:
            struct = record_shape(item, version, is_flexible) if kind == "struct" else None
            shape = FieldShape(name=name, kind=kind, struct=struct, is_array=is_array, nullable=nullable, tag=wire.tag)
            fields.append(shape)
    return StructShape(target=cls, fields=tuple(fields), is_flexible=is_flexible)


@functools.cache
def _declarations(cls: Any) -> list[tuple[str, Any, str, bool, bool, Wire]]:
    """Return (name, item type, wire type, is array, is nullable, versions) for each encoding of each field."""
    found = []
    for field in structs.fields(cls):
        item, nullable, notes = _unwrap(field.type)
        wires = [note for note in notes if isinstance(note, Wire)] or [Wire()]
        nullable &= item is not uuid.UUID
        if is_array := get_origin(item) is tuple:
            item, _, notes = _unwrap(get_args(item)[0])
        kind = notes[0] if notes and isinstance(notes[0], str) else _KINDS.get(item, "struct")
        found += [(field.name, item, kind, is_array, nullable and w.nullable, w) for w in wires]
    return found


def _unwrap(annotation: Any) -> tuple[Any, bool, tuple[Any, ...]]:
    """Return the bare type, whether it allows None, and its `Annotated` metadata, innermost first."""
    if get_origin(annotation) is Annotated:
        item, nullable, notes = _unwrap(annotation.__origin__)
        return item, nullable, notes + annotation.__metadata__
    if get_origin(annotation) in (UnionType, Union):
        item, _, notes = _unwrap(next(each for each in get_args(annotation) if each is not NoneType))
        return item, True, notes
    return annotation, False, ()
