"""Avro schemas: parsing, canonical text and compatibility, with the results of Avro for Java 1.12."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from ottla._schemas.formats.avro_plans import PROMOTIONS
from ottla.registry.formats.base import DIFFERENCES_MAX, ParsedSchema, SchemaError
from ottla.registry.records import from_json, to_json

PRIMITIVES: Final = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
ATTRIBUTES: Final = {
    "record": ("doc", "fields"),
    "enum": ("doc", "symbols", "default"),
    "fixed": ("doc", "size"),
    "array": ("items",),
    "map": ("values",),
}
"""The attributes of each complex type other than its name, in the order in which Java writes them."""
RESERVED: Final = ("aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "type", "values")
"""Java drops these from a type that does not use them, such as the `name` of an array."""
FIELD_ATTRIBUTES: Final = ("name", "type", "doc", "default", "order", "aliases")


@dataclass(eq=False, slots=True)
class Type:
    """A type in a schema. All uses of a named type share one object, whose `kind` is empty until it is defined."""

    kind: str = ""
    name: str = ""
    """The full name of a named type."""
    source: dict[str, Any] = field(default_factory=dict)
    inner: list[Type] = field(default_factory=list)
    """The types of a record's fields, the branches of a union, or the item type of an array or a map."""

    @property
    def fields(self) -> Iterator[tuple[dict[str, Any], Type]]:
        return zip(self.source["fields"], self.inner, strict=True)

    @property
    def aliases(self) -> list[str]:
        """The full names of the aliases."""
        return list(dict.fromkeys(_full_name(alias, _space(self.name)) for alias in self.source.get("aliases") or ()))


class AvroSchema:
    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        parser = _Parser()
        try:
            for other in references.values():
                parser.parse(_load(other), "")
            self._referenced = {name for name, one in parser.named.items() if one.kind}
            parser.problems.clear()
            self.root = parser.parse(_load(text), "")
            parser.resolve()
            self._problems = parser.problems
            # A schema that only names a referenced type is written in full, as in Java.
            self.canonical = to_json(_write(self.root, "", self._referenced - {self.root.name}))
        except RecursionError as error:
            raise SchemaError("nested too deeply") from error

    @cached_property
    def normalized(self) -> str:
        return json.dumps(json.loads(self.canonical), separators=(",", ":"), ensure_ascii=False, sort_keys=True)

    @cached_property
    def resolved(self) -> str:
        return to_json(_write(self.root, "", set()))

    def validate(self) -> None:
        if self._problems:
            raise SchemaError(self._problems[0])
        todo, seen = [self.root], {self.root}
        while todo:
            one = todo.pop()
            if one.name in self._referenced:
                continue
            for declared, kind in one.fields if one.kind == "record" else ():
                if "default" in declared and not _fits(kind, declared["default"]):
                    default, expected = to_json(declared["default"]), to_json(_write(kind, "", set()))
                    raise SchemaError(f"Invalid default for field {declared['name']}: {default} not a {expected}")
            todo += [inner for inner in one.inner if inner not in seen]
            seen.update(one.inner)

    def cannot_read(self, writer: ParsedSchema) -> list[str]:
        assert isinstance(writer, AvroSchema)
        return _Comparison().differences(self.root, writer.root, "")


def _load(text: str) -> Any:
    """Parse a schema's JSON. The name of a primitive type may be unquoted."""
    if text.strip() in PRIMITIVES:
        return text.strip()
    try:
        return from_json(text)
    except ValueError as error:
        raise SchemaError(f"not JSON: {error}") from error


def _space(name: str) -> str:
    return name.rpartition(".")[0]


def _full_name(name: str, space: str) -> str:
    return name.removeprefix(".") if "." in name or not space else f"{space}.{name}"


def _required(node: dict[str, Any], key: str, kind: type) -> Any:
    if type(node.get(key)) is not kind:
        raise SchemaError(f'"{key}" is missing or has the wrong type in {to_json(node)[:200]}')
    return node[key]


def _strings(node: dict[str, Any], key: str) -> list[str]:
    values: list[str] = _required(node, key, list)
    if not all(isinstance(value, str) for value in values):
        raise SchemaError(f'"{key}" must be an array of strings in {to_json(node)[:200]}')
    return values


def _reject_duplicates(names: list[str], what: str) -> None:
    seen: set[str] = set()
    for name in names:
        if name in seen:
            raise SchemaError(f"Duplicate {what}: {name}")
        seen.add(name)


class _Parser:
    def __init__(self) -> None:
        self.named: dict[str, Type] = {}
        self.problems: list[str] = []
        """Violations of the rules for new schemas."""
        self._unions: list[Type] = []

    def parse(self, node: Any, space: str) -> Type:
        if isinstance(node, str):
            return Type(node) if node in PRIMITIVES else self._use(node, space)
        if isinstance(node, list):
            union = Type("union", inner=[self.parse(branch, space) for branch in node])
            self._unions.append(union)
            return union
        if not isinstance(node, dict) or "type" not in node:
            raise SchemaError(f"No type: {to_json(node)[:200]}")
        kind = node["type"]
        if not isinstance(kind, str):
            self.problems.append(f'"type" must be a string in {to_json(node)[:200]}')
            return self.parse(kind, space)
        if kind in PRIMITIVES:
            return Type(kind, source=node)
        if kind in ("array", "map"):
            (key,) = ATTRIBUTES[kind]
            if key not in node:
                raise SchemaError(f'An {kind} type has no "{key}": {to_json(node)[:200]}')
            return Type(kind, source=node, inner=[self.parse(node[key], space)])
        return self._define(node, space) if kind in ("record", "error", "enum", "fixed") else self._use(kind, space)

    def _use(self, written: str, space: str) -> Type:
        """Return the named type, which may be defined later."""
        name = _full_name(written, space)
        if name not in self.named and written in self.named:  # a name without a namespace
            name = written
        return self.named.setdefault(name, Type(name=name))

    def _define(self, node: dict[str, Any], space: str) -> Type:
        own_space = node["namespace"] if isinstance(node.get("namespace"), str) else space
        name = _full_name(_required(node, "name", str), own_space)
        if name in PRIMITIVES:
            raise SchemaError(f"Schemas may not be named after primitives: {name}")
        self._check_names(name.split("."))
        if node.get("aliases") is not None:
            _strings(node, "aliases")
        earlier = self.named.setdefault(name, Type(name=name))
        one = Type(name=name) if earlier.kind else earlier
        one.kind, one.source = node["type"].replace("error", "record"), node
        if one.kind == "record":
            self._define_fields(one)
        elif one.kind == "enum":
            self._check_names(_strings(node, "symbols"))
            _reject_duplicates(node["symbols"], "enum symbol")
            if node.get("default") is not None and node["default"] not in node["symbols"]:
                self.problems.append(f"The default {node['default']} of the enum {name} is not one of its symbols")
        elif _required(node, "size", int) < 0:
            raise SchemaError(f"The size of {name} is negative")
        if one is not earlier:
            is_open = earlier.kind == "record" and len(earlier.inner) != len(earlier.source["fields"])
            if is_open or _layout(one) != _layout(earlier):
                raise SchemaError(f"Can't redefine: {name}")
        return earlier

    def _define_fields(self, record: Type) -> None:
        for declared in _required(record.source, "fields", list):
            if not isinstance(declared, dict) or "type" not in declared:
                raise SchemaError(f"No field type: {to_json(declared)[:200]}")
            self._check_names([_required(declared, "name", str)])
            if declared.get("aliases") is not None:
                _strings(declared, "aliases")
            if str(declared.get("order", "ignore")).lower() not in ("ascending", "descending", "ignore"):
                self.problems.append(f"Invalid order of field {declared['name']}: {declared['order']}")
            record.inner.append(self.parse(declared["type"], _space(record.name)))
        _reject_duplicates([declared["name"] for declared in record.source["fields"]], f"field of {record.name}")

    def _check_names(self, names: list[str]) -> None:
        for name in names:
            if not name.replace("_", "a").isalnum() or name[0].isdigit():
                self.problems.append(f'Illegal name "{name}": use letters, digits and "_", and begin with no digit')

    def resolve(self) -> None:
        """Check what needs all definitions."""
        for one in self.named.values():
            if not one.kind:
                raise SchemaError(f"Undefined schema: {one.name}")
        for union in self._unions:
            if any(branch.kind == "union" for branch in union.inner):
                raise SchemaError("A union may not directly contain a union")
            _reject_duplicates([branch.name or branch.kind for branch in union.inner], "in union")


def _layout(one: Type) -> object:
    """Return what two definitions of one name must have in common."""
    names = [declared["name"] for declared, _ in one.fields] if one.kind == "record" else one.source.get("symbols")
    return one.kind, names, one.source.get("size"), [inner.name or _layout(inner) for inner in one.inner]


def _write(one: Type, space: str, written: set[str]) -> Any:
    """Return the JSON of Java's `Schema.toString`. A named type is defined at its first use, unless it is `written`."""
    if one.kind == "union":
        return [_write(branch, space, written) for branch in one.inner]
    if one.name in written:
        return _relative(one.name, space)
    source, out = one.source, {"type": one.source.get("type", one.kind)}
    if one.name:
        written.add(one.name)
        out["name"] = one.name.rpartition(".")[2]
        if _space(one.name) != space:
            out["namespace"] = space = _space(one.name)
    for key in ATTRIBUTES.get(one.kind, ()):
        if key == "fields":
            out[key] = [_write_field(declared, _write(kind, space, written)) for declared, kind in one.fields]
        elif key in ("items", "values"):
            out[key] = _write(one.inner[0], space, written)
        elif source.get(key) is not None:
            out[key] = source[key]
    out |= {
        key: value for key, value in source.items() if key not in RESERVED and key not in ATTRIBUTES.get(one.kind, ())
    }
    if one.name and one.aliases:
        out["aliases"] = [
            _relative(alias, space) if _space(alias) or not space else f".{alias}" for alias in one.aliases
        ]
    return out if len(out) > 1 else one.kind


def _relative(name: str, space: str) -> str:
    short = name.rpartition(".")[2]
    return short if _space(name) == space and short not in PRIMITIVES else name


def _write_field(declared: dict[str, Any], kind: Any) -> dict[str, Any]:
    out = {key: declared[key] for key in FIELD_ATTRIBUTES if key in declared} | {"type": kind}
    if out.get("order") == "ascending":
        del out["order"]
    return out | {key: value for key, value in declared.items() if key not in FIELD_ATTRIBUTES}


def _fits(one: Type, value: Any) -> bool:
    """Return whether a default value has the type."""
    if one.kind == "union":
        return any(_fits(branch, value) for branch in one.inner)
    if one.kind in ("int", "long"):
        bits = 31 if one.kind == "int" else 63
        return type(value) is int and -(1 << bits) <= value < 1 << bits
    if one.kind in ("float", "double"):
        return type(value) in (int, float) or value in ("NaN", "Infinity", "-Infinity")
    if one.kind == "record":
        return isinstance(value, dict) and all(
            _fits(kind, value[declared["name"]]) if declared["name"] in value else "default" in declared
            for declared, kind in one.fields
        )
    if one.kind == "array":
        return isinstance(value, list) and all(_fits(one.inner[0], item) for item in value)
    if one.kind == "map":
        return isinstance(value, dict) and all(_fits(one.inner[0], item) for item in value.values())
    return type(value) is {"null": type(None), "boolean": bool}.get(one.kind, str)


class _Comparison:
    """Avro's schema resolution. Each pair of named types is compared once, so recursive types are no problem."""

    def __init__(self) -> None:
        self._found: dict[tuple[Type, Type], list[str]] = {}

    def differences(self, reader: Type, writer: Type, path: str) -> list[str]:
        if (reader, writer) not in self._found:
            self._found[reader, writer] = []
            self._found[reader, writer] = list(dict.fromkeys(self._compare(reader, writer, path)))[:DIFFERENCES_MAX]
        return self._found[reader, writer]

    def _compare(self, reader: Type, writer: Type, path: str) -> Iterator[str]:
        at = f"(at {path or '/'})"
        if writer.kind == "union":
            for branch in writer.inner:
                yield from self.differences(reader, branch, path)
        elif reader.kind == "union":
            if all(self.differences(branch, writer, path) for branch in reader.inner):
                yield f"MISSING_UNION_BRANCH: the reader's union has no branch for {writer.name or writer.kind} {at}"
        elif reader.kind != writer.kind:
            if reader.kind not in PROMOTIONS.get(writer.kind, ()):
                yield f"TYPE_MISMATCH: reader type {reader.kind} is not compatible with writer type {writer.kind} {at}"
        elif reader.kind in ("array", "map"):
            yield from self.differences(reader.inner[0], writer.inner[0], f"{path}/{ATTRIBUTES[reader.kind][0]}")
        elif reader.name:
            if reader.name.rpartition(".")[2] != writer.name.rpartition(".")[2] and writer.name not in reader.aliases:
                yield f"NAME_MISMATCH: {reader.name} has no alias for {writer.name} {at}"
            if reader.kind == "record":
                yield from self._compare_fields(reader, writer, path)
            elif reader.kind == "fixed" and reader.source["size"] != writer.source["size"]:
                yield f"FIXED_SIZE_MISMATCH: expected {writer.source['size']}, found {reader.source['size']} {at}"
            elif reader.kind == "enum":
                missing = sorted(set(writer.source["symbols"]) - set(reader.source["symbols"]))
                if missing and reader.source.get("default") not in reader.source["symbols"]:
                    yield f"MISSING_ENUM_SYMBOLS: {', '.join(missing)} {at}"

    def _compare_fields(self, reader: Type, writer: Type, path: str) -> Iterator[str]:
        written = {declared["name"]: kind for declared, kind in writer.fields}
        for index, (declared, kind) in enumerate(reader.fields):
            name, here = declared["name"], f"{path}/fields/{index}"
            matches = sorted(written.keys() & {name, *(declared.get("aliases") or ())})
            if len(matches) > 1:
                yield f"AMBIGUOUS_FIELD: {name} matches the writer's fields {', '.join(matches)} (at {here})"
            elif matches:
                yield from self.differences(kind, written[matches[0]], f"{here}/type")
            elif "default" not in declared:
                yield f"READER_FIELD_MISSING_DEFAULT_VALUE: {name} (at {here})"
