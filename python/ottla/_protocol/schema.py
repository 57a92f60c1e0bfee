"""Wire layouts: the fields of a message or record, with their types and order.

Protocol messages: each generated module in `ottla._protocol.messages` has a `SCHEMA` text next to its classes, both
generated from kio's schemas. kio is not imported at run time, because its reader allocates whatever an array length
announces, and because it takes longer to import than the whole broker. In a `SCHEMA` text, a line with a class name is
followed by one line per field in wire order: `name type versions [tagN]`. A type in brackets is an array, a trailing
question mark allows null, and a capitalized type is a nested class. A field whose type changes has several lines.

Records of internal topics and of the metadata log declare their layout in their annotations: see `record_shape`.
"""

from __future__ import annotations

import functools
import uuid
from importlib import import_module
from types import ModuleType, NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias, Union, get_args, get_origin

from msgspec import NODEFAULT, Struct, structs

from ottla._protocol.versions import ApiKey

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
    classes = _parsed(api)
    is_flexible = flexible_from is not None and version >= flexible_from
    return _shape_of(module, classes, message_name(api) + side.title(), version, is_flexible)


@functools.cache
def _parsed(api: ApiKey) -> dict[str, list[list[str]]]:
    """The lines of each class of an API's `SCHEMA`, split into words."""
    classes: dict[str, list[list[str]]] = {}
    lines: list[list[str]] = []
    for line in message_module(api).SCHEMA.split("\n"):
        words = line.split()
        if len(words) == 1:
            lines = classes[words[0]] = []
        elif words:
            lines.append(words)
    return classes


def _shape_of(
    module: ModuleType, classes: dict[str, list[list[str]]], name: str, version: int, is_flexible: bool
) -> StructShape:
    fields = []
    for field_name, kind, versions, *rest in classes[name]:
        low, _, high = versions.partition("-")
        if not int(low) <= version <= int(high or low):
            continue
        nullable = kind.endswith("?")
        kind = kind.removesuffix("?")
        is_array = kind.startswith("[")
        kind = kind.strip("[]")
        is_struct = kind[0].isupper()
        fields.append(
            FieldShape(
                name=field_name,
                kind="struct" if is_struct else kind,
                struct=_shape_of(module, classes, kind, version, is_flexible) if is_struct else None,
                is_array=is_array,
                nullable=nullable,
                tag=int(rest[0].removeprefix("tag")) if rest else None,
            )
        )
    return StructShape(target=getattr(module, name), fields=tuple(fields), is_flexible=is_flexible)


class Wire(NamedTuple):
    """Annotation of a record's field that is tagged, or that some versions lack. Those decode to its default."""

    tag: int | None = None
    """The number of a tagged field (KIP-482), which is omitted while it has its default."""
    since: int = 0
    until: int = 2**15


Int8: TypeAlias = Annotated[int, "int8"]
Int16: TypeAlias = Annotated[int, "int16"]
Int32: TypeAlias = Annotated[int, "int32"]
Int64: TypeAlias = Annotated[int, "int64"]
UInt16: TypeAlias = Annotated[int, "uint16"]
_KINDS: Final = {str: "string", bytes: "bytes", bool: "bool", float: "float64", uuid.UUID: "uuid"}


def record_shape(cls: type[Struct], version: int, is_flexible: bool) -> StructShape:
    """Return the layout of one version of a record. Fields are serialized in declaration order.

    A field is a `str`, `bytes`, `bool`, `float`, `UUID`, sized integer such as `Int32`, nested record, or a tuple of
    one of these. `| None` allows null.
    """
    fields = []
    for field in structs.fields(cls):
        item, nullable, notes = _unwrap(field.type)
        wire = next((note for note in notes if isinstance(note, Wire)), Wire())
        if is_array := get_origin(item) is tuple:
            item, _, notes = _unwrap(get_args(item)[0])
        if wire.since <= version <= wire.until:
            struct = record_shape(item, version, is_flexible) if issubclass(item, Struct) else None
            kind = "struct" if struct else notes[0] if item is int else _KINDS[item]
            fields.append(
                FieldShape(
                    name=field.name, kind=kind, struct=struct, is_array=is_array, nullable=nullable, tag=wire.tag
                )
            )
    return StructShape(target=cls, fields=tuple(fields), is_flexible=is_flexible)


def _unwrap(annotation: Any) -> tuple[Any, bool, tuple[Any, ...]]:
    """Return the bare type, whether it allows None, and its `Annotated` metadata, innermost first."""
    if get_origin(annotation) is Annotated:
        item, nullable, notes = _unwrap(annotation.__origin__)
        return item, nullable, notes + annotation.__metadata__
    if get_origin(annotation) in (UnionType, Union):
        item, _, notes = _unwrap(next(each for each in get_args(annotation) if each is not NoneType))
        return item, True, notes
    return annotation, False, ()
