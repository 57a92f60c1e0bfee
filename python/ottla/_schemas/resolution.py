"""How the types of different versions of a schema relate. `arrow.resolved` converts the values accordingly.

The rules are those of "Schema Resolution" in Avro's specification, and of "Updating a Message Type" in Protobuf's.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from ottla._schemas.logical import LOGICAL, logical_type
from ottla._schemas.types import ANY, Field, Kind, Type
from ottla._schemas.values import Mismatch

BRANCH: Final = "_type"
"""The column that names a row's record, if a topic has several kinds of records."""
EXACT: Final = "exact"
"""The `wire` of an inferred integer that a double would round."""
_PROMOTIONS: Final[dict[Kind, tuple[Kind, ...]]] = {
    "int": ("long", "float", "double", "unsigned", "decimal"),
    "long": ("float", "double", "unsigned", "decimal"),
    "unsigned": ("decimal",),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
_TEXTS: Final = {"enum", "json", "string", "uuid"}


def counterparts(fields: tuple[Field, ...], record: Type) -> list[Field | None]:
    """Return the field of a writer's record that each of a reader's reads: by its number, its name, or an alias."""
    by_name = {field.name: field for field in record.fields}
    if not any(field.number for field in record.fields) or not any(field.number for field in fields):
        return [next((by_name[name] for name in (f.name, *f.aliases) if name in by_name), None) for f in fields]
    # A name at its own number counts first, because generations change if versions are deleted from the registry.
    named = {(field.name, field.number) for field in fields}
    by_number = {(f.number, f.generation): f for f in record.fields if (f.name, f.number) not in named}
    return [
        own
        if (own := by_name.get(field.name)) and field.number in (0, own.number)
        else by_number.get((field.number, field.generation) if field.number else (-1, 0))
        for field in fields
    ]


def is_tagged(type_: Type) -> bool:
    """Return whether this is a union whose values name their branch."""
    return type_.kind == "union" and type_.wire == "union"


def branches_of(type_: Type) -> tuple[Type, ...]:
    return type_.parts if is_tagged(type_) else (type_,)


def branch_for(writer: Type, branches: tuple[Type, ...]) -> int | None:
    """Return the position of the branch that is another version of a type, or None."""
    names = [[branch.name, *branch.aliases] for branch in branches]
    same = [at for at, branch in enumerate(branches) if branch.kind == writer.kind]
    found = [at for at in same if writer.name in names[at]]
    found += [at for at in same if short_name(writer.name) in map(short_name, names[at])]
    if not writer.name:
        found += [at for at, branch in enumerate(branches) if branch.wire == writer.wire and not branch.name]
        found += [at for at, branch in enumerate(branches) if branch.kind in _PROMOTIONS.get(writer.kind, ())]
    return found[0] if found else None


def short_name(name: str) -> str:
    return name.rpartition(".")[2]


def merged(old: Type, new: Type, *, strict: bool = False) -> Type:
    """Return a type that holds the values of both, with the newer names. It is `old` itself if that suffices.

    Values that have no common type become JSON text, or with `strict` raise `Mismatch`.
    """
    if old == new:
        return old
    found = _merged(logical_type(old), logical_type(new), strict)
    if found.nullable != (nullable := old.nullable or new.nullable or found.nullable):
        found = replace(found, nullable=nullable)
    return old if found in (old, logical_type(old)) else found


def _merged(old: Type, new: Type, strict: bool) -> Type:
    kinds = {old.kind, new.kind}
    if "null" in kinds:
        return new if old.kind == "null" else old
    if "any" in kinds:
        return ANY
    if is_tagged(old) or is_tagged(new):
        parts = list(branches_of(old))
        for part in branches_of(new):
            at = branch_for(part, branches_of(old))
            if at is None or parts[at].kind != part.kind:
                parts.append(replace(part, nullable=False))
            else:
                parts[at] = merged(parts[at], replace(part, nullable=False), strict=strict)
        return replace(new if is_tagged(new) else old, parts=tuple(parts))
    if kinds == {"record"}:
        return _record(old, new, strict)
    if kinds in ({"array"}, {"map"}):
        return replace(new, parts=(merged(old.parts[0], new.parts[0], strict=strict),))
    if kinds == {"enum"}:
        return new if new.numbers else replace(new, symbols=tuple(dict.fromkeys(old.symbols + new.symbols)))
    if kinds == {"decimal"}:
        precision = min(old.precision, new.precision) and max(old.precision, new.precision)
        return replace(new, precision=precision, scale=max(old.scale, new.scale))
    if len(kinds) == 1:
        return old if old.wire == EXACT or old.unit_ns < new.unit_ns else new
    if kinds <= _TEXTS:
        return Type("string")
    if kinds == {"bytes", "string"} and new.wire:
        return new
    if kinds <= {"int", "long", "float", "double"} and kinds != {"int", "long"}:
        if EXACT not in (old.wire, new.wire):
            return replace(next((one for one in (new, old) if one.kind == "double"), new), kind="double")
    elif kinds <= {"int", "long", "unsigned"} and "unsigned" in kinds:
        return Type("decimal", scale=0)
    elif kinds <= {"int", "long", "unsigned", "decimal"}:
        return new if new.kind in _PROMOTIONS.get(old.kind, ()) else old
    if strict:
        reason = " without rounding" if kinds <= {"long", "double", "decimal"} else ""
        raise Mismatch(f"has the type {new.kind}, which does not fit its column of {old.kind}{reason}")
    return ANY


def _record(old: Type, new: Type, strict: bool) -> Type:
    if short_name(old.name) != short_name(new.name):  # the numbers of different messages are unrelated
        old, new = unnumbered(old), unnumbered(new)
    fields, added = {field.name: field for field in old.fields}, []
    taken = {field.name: field.number for field in new.fields}
    moved = {name: field for field in old.fields for name in field.earlier}
    for field, before in zip(new.fields, counterparts(new.fields, old), strict=True):
        try:
            if strict and moved.get(field.name, before) is not before:
                raise Mismatch(
                    f"is new, but an earlier alias has moved the values with its name to {moved[field.name].name!r}: "
                    "sync to a new location"
                )
            if before is None:
                added.append(field)
            elif before != field:
                aliases = tuple(name for name in dict.fromkeys(field.aliases + before.aliases) if name not in taken)
                names = dict.fromkeys(() if field.number else (*before.earlier, *field.earlier, before.name))
                type_, earlier = (
                    merged(before.type, field.type, strict=strict and not (field.is_inferred or before.is_inferred)),
                    tuple(n for n in names if n != field.name),
                )
                fields[before.name] = replace(field, type=type_, aliases=aliases, earlier=earlier)
        except Mismatch as error:
            error.path.insert(0, field.name)
            raise
    kept = [  # a name that has moved to another number belongs to the newer field
        field if taken.get(field.name, field.number) == field.number else replace(field, name=f"{name}_{field.number}")
        for name, field in fields.items()
    ]
    return replace(new, fields=(*kept, *added))


def unnumbered(record: Type) -> Type:
    return replace(record, fields=tuple(replace(field, number=0) for field in record.fields))


def has_columns(type_: Type) -> bool:
    """Return whether a value of this type is a row, instead of the single column `value`. See also `flattened`."""
    if is_tagged(type_):
        return all(part.kind == "record" for part in type_.parts)
    return logical_type(type_).kind == "record" and bool(type_.fields)


def flattened(type_: Type) -> Type:
    """Return a JSON Schema's choice between objects as one record with the fields of all, and other types unchanged.

    JSON does not name its branch, so a table reads each value as that record. This applies only to the whole value of
    a record. A choice in a field is JSON text.
    """
    if type_.kind != "union" or is_tagged(type_) or any(part.kind != "record" for part in type_.parts):
        return type_
    return Type("record", type_.nullable, fields=fields_of_all(type_.parts))


def row_type(type_: Type) -> Type:
    """Return the record whose fields are a value's columns. A union of records has the fields of all of them."""
    if not has_columns(type_):
        return Type("record", fields=(Field("value", type_),))
    if type_.kind == "record":
        return type_
    fields = fields_of_all(type_.parts)
    if not any(field.name == BRANCH for field in fields):
        fields += (Field(BRANCH, Type("string", nullable=True)),)
    return Type("record", type_.nullable, fields=fields)


def fields_of_all(alternatives: Iterable[Type]) -> tuple[Field, ...]:
    """Return the fields of alternative records. They have no defaults, which would show in the other records' rows."""
    types: dict[str, Type] = {}
    for record in alternatives:
        for field in record.fields:
            types[field.name] = _either(types.get(field.name, field.type), field.type)
    return tuple(Field(name, replace(type_, nullable=True)) for name, type_ in types.items())


def _either(one: Type, other: Type) -> Type:
    """Return the type of a field that two alternatives have. Unlike in `merged`, neither is a version of the other."""
    nullable = one.nullable or other.nullable
    if replace(one, nullable=nullable) == replace(other, nullable=nullable):
        return replace(one, nullable=nullable)
    if _stored_form(one) != _stored_form(other):
        return ANY
    if one.kind == other.kind == "record" and logical_type(one) is one:
        return replace(other, nullable=nullable, fields=fields_of_all((one, other)))
    if one.kind == other.kind in ("array", "map"):
        return replace(other, nullable=nullable, parts=(_either(one.parts[0], other.parts[0]),))
    found = merged(one, other)
    return replace(found, wire="") if found.kind == "double" else found  # neither alternative need store a double


def _stored_form(type_: Type) -> tuple[str, int] | None:
    """Return what a number or a text of one of Connect's logical types stands for: the type's name and its scale."""
    if type_.connect_name not in LOGICAL:
        return None
    return type_.connect_name, logical_type(type_).scale
