"""Avro schemas of a registry, and the translation between Avro and `Type`. Requires `fastavro`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final

import fastavro
from msgspec import UNSET

from ottla._native import PlanReader
from ottla._schemas.classes.models import OBJECT
from ottla._schemas.formats.avro_plans import Misfit, Naming, OutOfRange, Reading, Writing
from ottla._schemas.formats.avro_types import AVRO_LOGICAL, is_recursive, type_of_avro
from ottla._schemas.formats.codec import Codec, Read, Write
from ottla._schemas.formats.plan import PLAIN, Node, Source, reader_of
from ottla._schemas.logical import DAY, JSON_NAME, nanoseconds_of
from ottla._schemas.types import US, Field, Type, unscaled
from ottla._schemas.values import Converter, same

_WRITTEN: Final = {
    type_.kind: {"type": base, "logicalType": name}
    for (base, name), type_ in AVRO_LOGICAL.items()
    if "nanos" not in name
}
"""The last entry of each kind, which has microseconds."""
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


def _parse(texts: Iterable[str]) -> tuple[Any, dict[str, Any]]:
    """Check a schema after those that it references, and give it full names. Also return the named types."""
    named: dict[str, Any] = {}
    # Registries store schemas whose defaults are invalid.
    *_, parsed = [fastavro.parse_schema(json.loads(text), named, _ignore_default_error=True) for text in texts]
    return parsed, named


def check_avro(text: str) -> None:
    """Raise `ValueError` unless the text is a valid Avro schema without references."""
    try:
        fastavro.parse_schema(json.loads(text))
    except Exception as error:
        raise ValueError(f"the Avro schema is invalid: {type(error).__name__}: {error}") from None


class AvroCodec(Codec):
    """An Avro schema.

    A logical type is written from its Python type, or as it is stored. A missing field gets its default, or else null,
    and other keys of a dict are ignored. `(name, value)` or a `Branch` chooses the branch of a union. Other values go
    into the first branch that holds them unchanged, or else into the first that they can be converted to.

    Args:
        texts: The schemas that it references, and then its own.
        reader: The text of another schema, to which values are resolved.
        branches: Read each value of a union as `(name, value)`, if more than one branch is not null. Otherwise, only a
            record that has the same field names as another one names its branch, as a `Branch`.
    """

    format = "AVRO"

    def __init__(self, texts: Mapping[str, str], reader: str | None = None, *, branches: bool = False) -> None:
        self.texts = texts
        self._schema, self._named = _parse(texts.values())
        self._target = (self._schema, self._named) if reader is None else _parse([reader])
        self.read = self._reader("all" if branches else "alike")

    @cached_property
    def type(self) -> Type:
        return self._revise(type_of_avro(self._schema, self._named))

    @cached_property
    def read_branches(self) -> PlanReader:
        """Like `read` with `branches`. In a recursive type, which becomes JSON text, only records name their branch."""
        return self._reader(self._branch_naming)

    def plan_of(self, indexes: bytes) -> PlanReader:
        return self._lenient_plan

    @cached_property
    def _lenient_plan(self) -> PlanReader:
        wanted, named = self._target
        reading = Reading(self._named, named, self._branch_naming, same, for_columns=True)
        return reader_of("AVRO", reading.node(self._schema, wanted))

    @property
    def _branch_naming(self) -> Naming:
        return "records" if is_recursive(self.type) else "all"

    @cached_property
    def _read_for_json(self) -> Read:
        return self._reader("json")

    def reader(self, *, names_records: bool = False) -> Read:
        return self._reader("records" if names_records else "alike", OutOfRange)

    def _reader(self, naming: Naming, misfit: Misfit = same) -> PlanReader:
        return reader_of("AVRO", self._plan(naming, None), partial(self._plan, naming, misfit))

    def _plan(self, naming: Naming, misfit: Misfit | None) -> Node:
        wanted, named = self._target
        return Reading(self._named, named, naming, misfit).node(self._schema, wanted)

    def writer(self, prefix: bytes = b"", source: Source = PLAIN) -> Write:
        return source.writer("AVRO", Writing(self._named, source).node(self._schema), prefix)


def _is_enum(type_: Type) -> bool:
    return type_.kind == "enum" and bool(type_.name) and all(map(_NAME.fullmatch, type_.symbols))


def to_avro(type_: Type) -> str:
    """Return the text of the Avro schema for a type, or raise `TypeError` if Avro cannot express it."""
    return json.dumps(_to_avro(type_, set(), type_.name or "the value"))


def _to_avro(type_: Type, defined: set[str], where: str, *, null_first: bool = True) -> Any:
    branches = [_branch(part, defined, where) for part in (type_.parts if type_.kind == "union" else [type_])]
    stored = [one if isinstance(one, str) else one.get("name", one["type"]) for one in branches]
    if twice := [name for name in stored if stored.count(name) > 1]:
        raise TypeError(f"{where}: Avro stores two types of this union as {twice[0]}. Use only one, or json_schema")
    if type_.nullable:
        branches.insert(0 if null_first else len(branches), "null")
    return branches if len(branches) > 1 else branches[0]


def _branch(type_: Type, defined: set[str], where: str) -> Any:
    is_enum = _is_enum(type_)
    if type_.kind in ("record", "recursion") or is_enum:
        if type_.name in defined:
            return type_.name
        defined.add(type_.name)
        if is_enum:
            return {"type": "enum", "name": type_.name, "symbols": type_.symbols}
        fields = [_avro_field(field, defined, f"{type_.name}.{field.name}") for field in type_.fields]
        return {"type": "record", "name": type_.name, "fields": fields}
    match type_.kind:
        case "any" if type_.connect_name == OBJECT:
            return {"type": "string", "connect.name": JSON_NAME}
        case "any":
            problem = "Avro has no untyped values and no tuples of mixed types"
            raise TypeError(f"{where}: {problem}. Use dict[str, Any] for a JSON object, or json_schema")
        case "array" | "map":
            element = _to_avro(type_.parts[0], defined, where)
            return {"type": type_.kind, "items" if type_.kind == "array" else "values": element}
        case "decimal":
            return {"type": "bytes", "logicalType": "decimal", "precision": type_.precision, "scale": type_.scale}
        case "enum":
            return "string"
        case "unsigned":
            return "long"
    return _WRITTEN.get(type_.kind, type_.kind)


def _avro_field(field: Field, defined: set[str], where: str) -> dict[str, Any]:
    if not _NAME.fullmatch(field.name):
        raise TypeError(f"{where}: Avro allows only letters, digits and underscores in a name")
    has_value = field.default is not None and field.default is not UNSET
    made = {"name": field.name, "type": _to_avro(field.type, defined, where, null_first=not has_value)}
    if field.default is not UNSET:
        with suppress(ValueError):  # the default of a union must be of its first branch
            type_ = field.type.parts[0] if has_value and field.type.kind == "union" else field.type
            made["default"] = _avro_default(Converter(type_)(field.default), type_)
    return made


def _avro_default(value: Any, type_: Type) -> Any:
    if value is None:
        return None
    match type_.kind:
        case "record":
            return {f.name: _avro_default(value[f.name], f.type) for f in type_.fields if f.name in value}
        case "array":
            return [_avro_default(part, type_.parts[0]) for part in value]
        case "map":
            return {key: _avro_default(part, type_.parts[0]) for key, part in value.items()}
        case "bytes" | "decimal":
            return (value if type_.kind == "bytes" else unscaled(value, type_.scale)).decode("latin-1")
        case "date" | "time" | "timestamp" | "local-timestamp":
            return nanoseconds_of(value) // (DAY if type_.kind == "date" else US)
        case "uuid":
            return str(value)
        case "any":
            return json.dumps(value)
        case "union" | "recursion":
            raise ValueError("Avro has no such default")
    return value
