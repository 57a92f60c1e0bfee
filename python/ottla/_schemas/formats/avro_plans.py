"""The plans for Avro: to write with one schema, and to read what one schema wrote as another.

Source: the Avro specification, "Schema Resolution". Where it leaves a choice, the values are those of fastavro.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from sys import intern
from typing import Any, Final, Literal
from uuid import UUID

from msgspec import UNSET

from ottla._common import fast_json
from ottla._schemas.formats.avro_types import AVRO_LOGICAL
from ottla._schemas.formats.plan import FROM_JSON, PLAIN, Node, Part, Source, calling, reader_of
from ottla._schemas.logical import DAY, JSON_NAME, moment_of, nanoseconds_of
from ottla._schemas.resolution import short_name
from ottla._schemas.types import TIMES, US
from ottla._schemas.values import Branch, Convert, from_json, to_json

Named = Mapping[str, Any]
"""The definitions of the named types, as `fastavro.parse_schema` collects them."""

Naming = Literal["alike", "records", "all", "json"]
"""Which values name their branch of a union.

- `alike`: a record, if another has the same field names. It becomes a `Branch`.
- `records`: a record, if there is another. It becomes a `Branch`.
- `all`: each value, as `(name, value)`.
- `json`: as `alike`, and a scalar whose JSON would be written to another branch, as `{name: value}`.
"""
Misfit = Callable[[Any], Any]
"""Returns what to read for a stored value that is no date, time or UUID in Python."""

PROMOTIONS: Final = {
    "int": ("long", "double", "float"),
    "long": ("double", "float"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
"""By the writer's type, the other types that can read it, the preferred one first."""
_encode_json: Final = fast_json.encoder(allow_nan=False)
"""Writes a class's `dict[str, Any]`. It rejects what JSON lacks, which would be read as another type."""
_NAMED: Final = ("record", "enum", "fixed")
_NESTED: Final = ("record", "array", "map")
_JSON_TYPES: Final[Mapping[str, Any]] = {"null": type(None), "boolean": bool, "array": list}
_JSON_TYPES |= {"record": dict, "map": dict, "int": int, "long": int, "float": int | float, "double": int | float}  # type: ignore[misc,operator]


@dataclass(frozen=True)
class OutOfRange:
    """The `Misfit` for a class, whose validation would take a bare number for seconds."""

    stored: int | str


def _defined(avro: Any, named: Named) -> Any:
    """Return a schema as a dict, whose `type` is also `union` for a list of `branches`."""
    if isinstance(avro, list):
        return {"type": "union", "branches": avro}
    if isinstance(avro, str):
        avro = named.get(avro) or {"type": avro}
    return avro | {"type": "record"} if avro["type"] == "error" else avro


def _branches(avro: Any, named: Named) -> list[Any]:
    return [_defined(branch, named) for branch in avro["branches"]] if avro["type"] == "union" else [avro]


def _name(avro: Any) -> str:
    return str(avro["name"] if avro["type"] in _NAMED else avro["type"])


def _scalar(avro: Any, *, as_stored: bool = False) -> tuple[str, dict[str, Any]]:
    """Return the kind and the attributes of a node."""
    base, name = avro["type"], "" if as_stored else str(avro.get("logicalType"))
    kind, unit_us = "bytes" if base == "fixed" else base, 1
    if logical := AVRO_LOGICAL.get((base, name)):
        kind, unit_us = logical.kind, 1 if logical.kind in ("date", "uuid") else logical.unit_ns // US
    elif (kind, name) == ("bytes", "decimal"):
        kind = name
    size, scale = avro["size"] if base == "fixed" else None, avro.get("scale", 0) if kind == "decimal" else None
    return kind, {"unit_us": unit_us, "size": size, "scale": scale}


class Writing:
    """Derives the nodes for writing."""

    def __init__(self, named: Named, source: Source) -> None:
        self._named, self._source, self._known = named, source, dict[str, Node]()

    def node(self, avro: Any) -> Node:
        avro, source = _defined(avro, self._named), self._source
        if source.model and avro.get("connect.name") == JSON_NAME:  # bytes have the encoding of a string
            return Node("bytes", label="JSON", coerce=_encode_json)
        match base := avro["type"]:
            case "record" | "enum" if avro["name"] in self._known:
                return self._known[avro["name"]]
            case "record":
                node = self._known[avro["name"]] = source.record(avro["name"], [f["name"] for f in avro["fields"]])
                node.parts = [Part(self.node(f["type"]), f["name"], default=self._missing(f)) for f in avro["fields"]]
                return node
            case "enum":
                numbers = {symbol: number for number, symbol in enumerate(avro["symbols"])}
                label = f"one of {avro['symbols']}"[:200]
                return self._known.setdefault(avro["name"], source.node("enum", label, object=numbers))
            case "array" | "map":
                return source.node(base, parts=[Part(self.node(avro["items" if base == "array" else "values"]))])
            case "union":
                names = list(map(_name, _branches(avro, self._named)))
                positions = {short_name(name): at for at, name in enumerate(names)} | {
                    n: at for at, n in enumerate(names)
                }
                parts = [Part(self.node(branch)) for branch in avro["branches"]]
                return Node("union", parts, positions, f"of type {' or '.join(names)}"[:200])
        return self._scalar(avro)

    def _scalar(self, avro: Any) -> Node:
        kind, attributes = _scalar(avro)
        label = f"of {avro['size']} bytes" if avro["type"] == "fixed" else ""
        if kind == "decimal":
            label = f"a decimal with at most {attributes['scale']} places"
            # Confluent's converter declares a precision of 64 for the decimals whose precision it does not know.
            if "connect.name" not in avro and (precision := avro.get("precision")):
                label, attributes["precision"] = f"{label} and {precision} digits", precision
        node = self._source.node(kind, label, **attributes)
        # These logical types are read as they are stored, and take Python's types too.
        if avro.get("logicalType") in ("timestamp-nanos", "local-timestamp-nanos") and kind == "long":
            node.coerce = partial(_either, node.coerce, nanoseconds_of)
        elif avro.get("logicalType") == "uuid" and kind == "bytes":
            node.coerce = partial(_either, lambda value: value.bytes, node.coerce)
        return node

    def _missing(self, field: Mapping[str, Any]) -> Any:
        """Return what to write for a missing field."""
        if "default" in field:
            return self.default(field["type"], field["default"])
        branches = _branches(_defined(field["type"], self._named), self._named)
        return None if any(branch["type"] == "null" for branch in branches) else UNSET

    def default(self, avro: Any, value: Any) -> Any:
        """Convert a default from its JSON form. An invalid one fails when it is written."""
        avro = _defined(avro, self._named)
        match avro["type"], value:
            case "union", _ if value is not None:
                branches = _branches(avro, self._named)
                fitting = [one for one in branches if isinstance(value, _JSON_TYPES.get(one["type"], str))]
                return (_name(fitting[0]), self.default(fitting[0], value)) if fitting else value
            case "record", dict():
                types = {field["name"]: field["type"] for field in avro["fields"]}
                return {name: self.default(types[name], part) for name, part in value.items() if name in types}
            case "array", list():
                return [self.default(avro["items"], part) for part in value]
            case "map", dict():
                return {key: self.default(avro["values"], part) for key, part in value.items()}
            case "bytes" | "fixed", str():
                return value.encode("latin-1", errors="replace")
        return value


def _either(first: Any, second: Any, value: Any) -> Any:
    try:
        return first(value)
    except (ValueError, AttributeError):
        return second(value)


class Reading:
    """Derives the nodes for reading. What cannot be resolved fails only when a value has it.

    Args:
        written: The named types of the writer's schema.
        wanted: Those of the reader's schema.
        naming: Which values name their branch of a union.
        misfit: Without it, a date, a time or a UUID that Python cannot hold is an error.
        for_columns: Read a UUID as the text that its column holds.
        as_stored: Convert no logical types, because the values are skipped.
    """

    def __init__(
        self,
        written: Named,
        wanted: Named,
        naming: Naming,
        misfit: Misfit | None = None,
        *,
        for_columns: bool = False,
        as_stored: bool = False,
    ) -> None:
        self._written, self._wanted = written, wanted
        self._naming, self._misfit = naming, misfit
        self._for_columns, self._as_stored = for_columns, as_stored
        self._known: dict[tuple[str, str], Node] = {}
        self._skipping: Reading | None = self if as_stored else None

    def node(self, writer: Any, reader: Any) -> Node:
        writer, reader = _defined(writer, self._written), _defined(reader, self._wanted)
        branches = _branches(reader, self._wanted)
        namers = self._namers(branches)
        by_name: dict[str, list[Any]] = {}
        for branch in branches:
            for name in (_name(branch), *(branch.get("aliases", ()) if branch["type"] in _NAMED else ())):
                by_name.setdefault(short_name(name), []).append(branch)

        def resolved(one: Any) -> Node:
            name, base = _name(one), one["type"]
            same = [b for b in by_name.get(short_name(name), ()) if b["type"] == base]
            same = [b for b in same if base != "fixed" or b["size"] == one["size"]]
            same.sort(key=lambda branch: _name(branch) != name)
            same += [b for wider in PROMOTIONS.get(base, ()) for b in by_name.get(wider, ()) if b["type"] == wider]
            if not same:
                names = " or ".join(map(_name, branches[:10]))
                return Node("fail", label=f"was written as {name}, and the reader's schema has {names}")
            node = self._matched(one, same[0])
            return calling(namer, node) if (namer := namers.get(_name(same[0]))) else node

        if writer["type"] != "union":
            return resolved(writer)
        return Node("union", [Part(resolved(one)) for one in _branches(writer, self._written)])

    def _namers(self, branches: list[Any]) -> dict[str, Convert]:
        """Return the functions that add the name of their branch to values, by that name."""
        not_null = [branch for branch in branches if branch["type"] != "null"]
        if len(not_null) < 2:
            return {}
        if self._naming == "all":
            return {name: partial(_pair, name) for name in map(_name, not_null)}
        records = [branch for branch in branches if branch["type"] == "record"]
        namers: dict[str, Convert] = {name: partial(Branch.of, name) for name in self._named_records(records)}
        if self._naming == "json":
            rewrite = self._rewriter(not_null)
            scalars = [_name(branch) for branch in not_null if branch["type"] not in _NESTED]
            namers |= {name: partial(_named_unless_kept, name, rewrite) for name in scalars}
        return namers

    def _named_records(self, records: list[Any]) -> list[str]:
        if self._naming == "records":
            return [record["name"] for record in records] if len(records) > 1 else []
        fields = {record["name"]: frozenset(field["name"] for field in record["fields"]) for record in records}
        counts = Counter(fields.values())
        return [name for name, own in fields.items() if counts[own] > 1]

    def _rewriter(self, branches: list[Any]) -> Convert:
        """Return a function that writes a parsed JSON scalar to a union, and reads it again."""
        scalars = [branch for branch in branches if branch["type"] not in _NESTED]
        write = FROM_JSON.writer("AVRO", Writing(self._wanted, FROM_JSON).node(scalars), b"")
        read = reader_of("AVRO", Reading(self._wanted, self._wanted, "alike").node(scalars, scalars))
        return lambda value: read(write(value))

    def _matched(self, writer: Any, reader: Any) -> Node:
        base, wanted = writer["type"], reader["type"]
        if base in ("record", "enum"):
            if (pair := (writer["name"], reader["name"])) not in self._known:
                node = self._known[pair] = Node(base)
                (self._record if base == "record" else _enum)(node, writer, reader)
            return self._known[pair]
        if base in ("array", "map"):
            inner = "items" if base == "array" else "values"
            return Node(base, [Part(self.node(writer[inner], reader[inner]))])
        if base != wanted and wanted in ("bytes", "string"):
            return Node(wanted)
        if base in ("int", "long") and wanted in ("float", "double"):
            return calling(float, Node(base))
        is_stored_alike = base in (wanted, "int")  # an int has the encoding of a long
        has_gained_logical_type = "logicalType" in reader and "logicalType" not in writer
        return self._scalar(reader if is_stored_alike and has_gained_logical_type else writer)

    def _scalar(self, avro: Any) -> Node:
        kind, attributes = _scalar(avro, as_stored=self._as_stored)
        if self._misfit is not None and kind in TIMES:
            unit_ns = DAY if kind == "date" else attributes["unit_us"] * US
            return calling(partial(_moment_or_misfit, kind, unit_ns, self._misfit), Node("long"))
        if kind == "uuid" and self._for_columns:
            return Node("string")
        if kind == "uuid" and self._misfit is not None:
            return calling(partial(_uuid_or_misfit, self._misfit), Node("string"))
        return Node(kind, **attributes)

    def _record(self, node: Node, writer: Any, reader: Any) -> None:
        written = {field["name"] for field in writer["fields"]}
        left = {field["name"]: field for field in reader["fields"]}
        node.object = dict.fromkeys(map(intern, left))
        aliased = {alias: name for name, f in left.items() if name not in written for alias in f.get("aliases", ())}
        for field in writer["fields"]:
            name: Any = field["name"] if field["name"] in node.object else aliased.get(field["name"])
            if name in left:
                node.parts.append(Part(self.node(field["type"], left.pop(name)["type"]), name))
            else:
                self._skipping = self._skipping or Reading(self._written, self._written, "alike", as_stored=True)
                node.parts.append(Part(self._skipping.node(field["type"], field["type"]), field["name"], "skipped"))
        node.parts += [Part(self._default(field), name) for name, field in left.items()]

    def _default(self, field: Mapping[str, Any]) -> Node:
        if "default" not in field:
            return Node("fail", label="is missing, and has no default in the reader's schema")
        writing, avro = Writing(self._wanted, PLAIN), field["type"]
        try:
            data = PLAIN.writer("AVRO", writing.node(avro), b"")(writing.default(avro, field["default"]))
        except ValueError:
            return Node("fail", label="is missing, and its default in the reader's schema is invalid")
        own = Reading(self._wanted, self._wanted, self._naming, self._misfit)
        return Node("default", [Part(own.node(avro, avro))], data=data)


def _moment_or_misfit(kind: Any, unit_ns: int, misfit: Misfit, number: int) -> Any:
    try:
        return moment_of(kind, unit_ns, number)
    except ValueError:
        return misfit(number)


def _uuid_or_misfit(misfit: Misfit, text: str) -> Any:
    try:
        return UUID(text)
    except ValueError:
        return misfit(text)


def _named_unless_kept(name: str, rewrite: Convert, value: Any) -> Any:
    """Name the branch of a value, unless its JSON alone is written to the union as the same value."""
    with suppress(ValueError):
        again = rewrite(from_json(text := to_json(value)))
        if type(again) is type(value) and to_json(again) == text:
            return value
    return {name: value}


def _pair(name: str, value: Any) -> tuple[str, Any]:
    return name, value


def _enum(node: Node, writer: Any, reader: Any) -> None:
    known, default = set(reader["symbols"]), reader.get("default")
    node.parts = [
        Part(name=symbol) if symbol in known else Part(name=default) if default else Part(name=symbol, shape="skipped")
        for symbol in writer["symbols"]
    ]
