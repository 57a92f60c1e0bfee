"""What the core schema of a pydantic type says about writing its values and reading them back."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime
from functools import partial
from importlib import import_module
from typing import Any, Final, get_args, get_origin, get_type_hints
from uuid import UUID

_OPAQUE: Final = frozenset(("default", "metadata", "expected", "members"))
"""The keys of a core schema that hold the user's values."""
_CUSTOM: Final = (
    "serialization", "serialization_exclude", "serialization_exclude_if", "computed_fields", "root_model", "init_only",
    "polymorphic_serialization",
)  # fmt: skip
_WITH_FIELDS: Final = ("model-fields", "dataclass-args", "typed-dict")

_DIGITS: Final = 38
_PLACES: Final = 9
"""The precision and the scale of a decimal without constraints."""

_SCALARS: Final = {kind.__name__.lower(): kind for kind in (int, float, bool, str, bytes, date, datetime, UUID)}
_INERT: Final = frozenset((
    "type", "cls", "schema", "config", "ref", "metadata", "fields", "model_name", "computed_fields", "title", "frozen",
    "strict", "default", "default_factory", "microseconds_precision", "validate_by_name", "validate_by_alias",
    "from_attributes", "extra_behavior", "extra_fields_behavior",
))  # fmt: skip
"""The keys of a core schema that neither reject nor change a value which has exactly its field's type."""
_SLOTS: Final = {"__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__"}


def needs_pydantic(kind: Any, seen: tuple[Any, ...] = ()) -> bool:
    """Return whether a type is or contains one of pydantic's classes, as a union of models or a list of them does."""
    if hasattr(kind, "__pydantic_core_schema__"):
        return True
    if "pydantic" not in sys.modules or kind in seen:
        return False
    inner = list(get_args(kind))
    if type(kind).__name__ == "TypeAliasType":
        inner.append(kind.__value__)
    elif dataclasses.is_dataclass(cls := get_origin(kind) or kind) and isinstance(cls, type):
        with suppress(NameError):  # msgspec reports it
            inner += get_type_hints(cls).values()
    return any(needs_pydantic(part, (*seen, kind)) for part in inner)


def _copied(node: Any) -> Any:
    if type(node) in (list, tuple):
        return type(node)(map(_copied, node))
    if type(node) is not dict:
        return node
    is_schema = isinstance(node.get("type"), str)
    return {key: part if is_schema and key in _OPAQUE else _copied(part) for key, part in node.items()}


def _nodes(node: Any) -> Iterator[dict[str, Any]]:
    """Yield all schemas and configurations in a core schema, outer ones first."""
    if type(node) in (list, tuple):
        for part in node:
            yield from _nodes(part)
    elif type(node) is dict:
        if is_schema := isinstance(node.get("type"), str):
            yield node
            yield node.get("config") or {}
        for key, part in node.items():
            if not (is_schema and key in _OPAQUE):
                yield from _nodes(part)


def _fields(node: dict[str, Any]) -> dict[str, Any]:
    fields = node["fields"]
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields}


def _read_paths(name: str, field: dict[str, Any]) -> list[list[Any]]:
    """Return the paths at which a field is looked up. A core schema has a name, one path, or a list of paths."""
    alias = field.get("validation_alias") or name
    if isinstance(alias, str):
        return [[alias]]
    return list(alias) if isinstance(alias[0], list) else [alias]


def _owner_of(node: dict[str, Any]) -> dict[str, Any]:
    """Return the schema that has the fields of a class."""
    owners = (one for one in _nodes(node["schema"]) if one.get("type") in _WITH_FIELDS)
    return next(owners, {"fields": {}})


def _is_class(node: dict[str, Any]) -> bool:
    return node.get("type") in ("model", "dataclass") and not node.get("root_model")


def _computed_fields(owner: dict[str, Any]) -> dict[str, str]:
    """Return the computed properties of a class, by the names that they are written with."""
    return {one.get("alias") or one["property_name"]: one["property_name"] for one in owner.get("computed_fields", ())}


def _accept_written_names(nodes: list[dict[str, Any]]) -> list[str]:
    """Make each field read the name that it is written with, before its others. Return the fields that changed."""
    changed = []
    for owner in (node for node in nodes if node.get("type") in _WITH_FIELDS):
        for name, field in _fields(owner).items():
            written, paths = [field.get("serialization_alias") or name], _read_paths(name, field)
            if paths[0] != written:
                field["validation_alias"] = [written, *paths]
                changed.append(name)
    return changed


def _enable_aliases(nodes: list[dict[str, Any]]) -> bool:
    """Make the classes that validate only by name take their aliases too. Return whether there were any."""
    configs = [node for node in nodes if node.get("validate_by_alias") is False]
    for config in configs:
        config["validate_by_alias"] = True
    return bool(configs)


def _ignore_computed_fields(nodes: list[dict[str, Any]]) -> list[str]:
    """Make the classes that forbid or keep unknown fields drop the values of their computed ones. Return those."""
    ignored: list[str] = []
    for node in filter(_is_class, nodes[::-1]):
        owner = _owner_of(node)
        extra = owner.get("extra_behavior") or node.get("config", {}).get("extra_fields_behavior")
        if extra in ("forbid", "allow") and (names := _computed_fields(owner)):
            # The function wraps the class, and not only its fields, so that it also runs before a custom `__init__`.
            inner = dict(node)
            function = {"type": "no-info", "function": partial(_without, frozenset(names))}
            node.clear()
            node.update(type="function-before", function=function, schema=inner)
            if "ref" in inner:
                node["ref"] = inner.pop("ref")
            ignored += names
    return ignored


def _without(names: frozenset[str], value: Any) -> Any:
    return {name: part for name, part in value.items() if name not in names} if isinstance(value, dict) else value


def _decimal_limits(schema: dict[str, Any]) -> dict[str, int]:
    """Return the precision and the scale that hold every value of a decimal's constraints."""
    digits, places = schema.get("max_digits"), schema.get("decimal_places")
    if places is not None:
        return {"precision": max(digits or _DIGITS, places), "scale": places}
    if digits is not None:
        return {"precision": 2 * digits, "scale": digits}  # all digits may be before the point, or all after it
    return {"precision": _DIGITS, "scale": _PLACES}


class PydanticType:
    """A type that pydantic validates.

    Attributes:
        validator: pydantic's validator, changed so that it reads what the type writes. It accepts each field under the
            name that it is written with, and ignores computed fields. The type's own validator would read the default
            of a field with a `serialization_alias`, and with `extra="forbid"` it would reject a computed field.
        is_plain: Each field is written as its attribute holds it.
        is_strict: A part of it is validated in strict mode, unless a call says otherwise.
        parses_json: A field is a `pydantic.Json`.
        ignores_fields: The validator drops computed fields, for which it turns JSON into Python objects first.

    Raises:
        TypeError: The type cannot read what it writes.
    """

    def __init__(self, kind: Any) -> None:
        self.adapter = import_module("pydantic").TypeAdapter(kind)
        self.adapter.rebuild()  # in case of `defer_build`
        self._nodes = nodes = list(_nodes(self.adapter.core_schema))
        self.parses_json = any(node.get("type") == "json" for node in nodes)
        self.is_strict = any(node.get("strict") for node in nodes)
        self.is_plain = not self.parses_json and not any(map(_is_custom, nodes))
        self.serializer = self.adapter.serializer
        self.validator, self.ignores_fields = self._validator()

    def _validator(self) -> tuple[Any, bool]:
        """Return `validator` and `ignores_fields`."""
        schema = _copied(self.adapter.core_schema)
        nodes = list(_nodes(schema))
        renamed, was_by_name = _accept_written_names(nodes), _enable_aliases(nodes)
        has_custom_init = any(node.get("custom_init") for node in nodes)
        computed = _ignore_computed_fields(nodes)
        if renamed:
            problem = f"the field {renamed[0]!r} is written and read with different names. Use one alias"
        elif was_by_name:
            problem = "the fields are written with their aliases, and read without them. Set validate_by_alias"
        elif computed:
            problem = f'the computed field {computed[0]!r} is written, and read as an extra one. Set extra="ignore"'
        else:
            return self.adapter.validator, False
        if renamed and has_custom_init:
            raise TypeError(f"{problem}, or remove the class's __init__")
        try:
            return import_module("pydantic_core").SchemaValidator(schema, _use_prebuilt=False), bool(computed)
        except TypeError:
            raise TypeError(f"{problem}, or upgrade pydantic") from None

    def classes(self) -> dict[type, dict[str, Any]]:
        """Return for each class its attributes, by the names that they are written with."""
        found = {}
        for node in filter(_is_class, self._nodes):
            owner = _owner_of(node)
            written = {name: field for name, field in _fields(owner).items() if not field.get("serialization_exclude")}
            attributes = {field.get("serialization_alias") or name: name for name, field in written.items()}
            found[node["cls"]] = attributes if self.parses_json else attributes | _computed_fields(owner)
        return found

    def read_names(self) -> set[str] | None:
        """Return the names and the validation aliases of the outermost class's fields. None if it keeps all others."""
        owner = next((node for node in self._nodes if node.get("type") in _WITH_FIELDS), None)
        if owner is None or any(node.get("extra_fields_behavior") == "allow" for node in self._nodes):
            return None
        return {path[0] for name, field in _fields(owner).items() for path in _read_paths(name, field)}

    def scalar_fields(self) -> list[tuple[str, type | None, bool]] | None:
        """Return each field's name, scalar type and whether it is optional, if validation checks only those."""
        root, base = self._nodes[0], import_module("pydantic").BaseModel
        keys = {key for node in self._nodes for key, one in node.items() if one is not False or key == "allow_inf_nan"}
        has_plugins = type(self.validator).__name__ != "SchemaValidator"
        is_model = root["type"] == "model" and root["schema"]["type"] == "model-fields"
        if not (is_model and self.is_plain and keys <= _INERT and set(base.__slots__) == _SLOTS) or has_plugins:
            return None
        found: list[tuple[str, type | None, bool]] = []
        for name, field in root["schema"]["fields"].items():
            *wrappers, kind = (node["type"] for node in _nodes(field["schema"]) if "type" in node)
            is_scalar = set(wrappers) <= {"default", "nullable"}
            found.append((name, _SCALARS.get(kind) if is_scalar else None, "nullable" in wrappers))
        return found

    def json_schema(self) -> dict[str, Any]:
        """Return the schema of what is written, with the scale of each decimal, and with naive times marked."""

        def decimal_schema(_: Any, schema: Any) -> dict[str, Any]:
            return {"type": "string", "format": "decimal"} | _decimal_limits(schema)

        def datetime_schema(_: Any, schema: Any) -> dict[str, Any]:
            is_naive = schema.get("tz_constraint") == "naive"
            return {"type": "string", "format": "local-date-time" if is_naive else "date-time"}

        methods = {"decimal_schema": decimal_schema, "datetime_schema": datetime_schema}
        methods["json_schema"] = lambda *_: {"type": "string"}  # a `pydantic.Json` is written as its text
        generator = type("Generator", (import_module("pydantic.json_schema").GenerateJsonSchema,), methods)
        schema = _copied(self.adapter.core_schema)
        if self.parses_json:  # `round_trip`, which writes that text, leaves the computed fields out
            for node in list(_nodes(schema)):
                node.pop("computed_fields", None)
        return dict(generator().generate(schema, mode="serialization"))


def _is_custom(node: dict[str, Any]) -> bool:
    has_extras = "allow" in (node.get("extra_behavior"), node.get("extra_fields_behavior"))
    is_renamed = node.get("type") == "typed-dict-field" and node.get("serialization_alias")
    return bool(has_extras or is_renamed or any(map(node.get, _CUSTOM)))
