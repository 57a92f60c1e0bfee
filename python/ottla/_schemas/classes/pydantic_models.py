"""What the core schema of a pydantic type says about writing its values and reading them back."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime
from importlib import import_module
from typing import Any, Final
from uuid import UUID

_OPAQUE: Final = frozenset(("default", "metadata", "expected", "members"))
"""The keys of a core schema that hold the user's values."""
_CUSTOM: Final = (
    "serialization", "serialization_exclude", "serialization_exclude_if", "computed_fields", "root_model", "init_only",
    "polymorphic_serialization",
)  # fmt: skip
_WITH_FIELDS: Final = ("model-fields", "dataclass-args", "typed-dict")

_SCALARS: Final = {kind.__name__.lower(): kind for kind in (int, float, bool, str, bytes, date, datetime, UUID)}
_INERT: Final = frozenset((
    "type", "cls", "schema", "config", "ref", "metadata", "fields", "model_name", "computed_fields", "title", "frozen",
    "strict", "default", "default_factory", "microseconds_precision", "validate_by_name", "validate_by_alias",
    "from_attributes", "extra_behavior", "extra_fields_behavior",
))  # fmt: skip
"""The keys of a core schema that neither reject nor change a value which has exactly its field's type."""
_SLOTS: Final = {"__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__"}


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


def _accept_written_name(name: str, field: dict[str, Any]) -> bool:
    """Make a field read the name that it is written with, before its others. Return whether that changed it."""
    written, alias = field.get("serialization_alias") or name, field.get("validation_alias") or name
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    if paths[0] != [written]:
        field["validation_alias"] = [[written], *paths]
    return bool(paths[0] != [written])


class PydanticType:
    """A type that pydantic validates.

    Attributes:
        validator: pydantic's validator, which also accepts each field under the name that it is written with. With a
            `serialization_alias` or a `validation_alias`, the type's own validator would read the default instead.
        is_plain: Each field is written as its attribute holds it.
        is_strict: A part of it is validated in strict mode, unless a call says otherwise.
        parses_json: A field is a `pydantic.Json`.

    Raises:
        TypeError: The type cannot read what it writes.
    """

    def __init__(self, kind: Any) -> None:
        self.adapter = import_module("pydantic").TypeAdapter(kind)
        self.adapter.rebuild()  # in case of `defer_build`
        schema = _copied(self.adapter.core_schema)
        self._nodes = nodes = list(_nodes(schema))
        self.parses_json = any(node.get("type") == "json" for node in nodes)
        self.is_strict = any(node.get("strict") for node in nodes)
        self.is_plain = not self.parses_json and not any(map(_is_custom, nodes))
        self.validator, self.serializer = self.adapter.validator, self.adapter.serializer
        owners = [node for node in nodes if node.get("type") in _WITH_FIELDS]
        changed = [name for node in owners for name, f in _fields(node).items() if _accept_written_name(name, f)]
        by_name = [node for node in nodes if node.get("validate_by_alias") is False]
        for config in by_name:
            config["validate_by_alias"] = True
        if changed or by_name:
            problem = f"the field {(changed or ['?'])[0]!r} is written and read with different names. Use one alias"
            if changed and any(node.get("custom_init") for node in nodes):
                raise TypeError(f"{problem}, or remove the class's __init__")
            try:
                self.validator = import_module("pydantic_core").SchemaValidator(schema, _use_prebuilt=False)
            except TypeError:
                raise TypeError(f"{problem}, or upgrade pydantic") from None

    def classes(self) -> dict[type, dict[str, Any]]:
        """Return for each class its attributes, by the names that they are written with."""
        found = {}
        for node in self._nodes:
            if node.get("type") in ("model", "dataclass") and not node.get("root_model"):
                owners = (one for one in _nodes(node["schema"]) if one.get("type") in _WITH_FIELDS)
                own: dict[str, Any] = next(owners, {"fields": {}})
                found[node["cls"]] = {f.get("serialization_alias") or name: name for name, f in _fields(own).items()}
        return found

    def read_names(self) -> set[str] | None:
        """Return the names and the validation aliases of the outermost class's fields. None if it keeps all others."""
        owner = next((node for node in self._nodes if node.get("type") in _WITH_FIELDS), None)
        if owner is None or any(node.get("extra_fields_behavior") == "allow" for node in self._nodes):
            return None
        aliases = [field.get("validation_alias") or name for name, field in _fields(owner).items()]
        paths = [path for one in aliases for path in (one if isinstance(one[0], list) else [one])]
        return {path if isinstance(path, str) else path[0] for path in paths}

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
            precision, scale = schema.get("max_digits") or 38, schema.get("decimal_places")
            limits = {"precision": precision, "scale": min(9, precision) if scale is None else scale}
            return {"type": "string", "format": "decimal"} | limits

        def datetime_schema(_: Any, schema: Any) -> dict[str, Any]:
            return {"type": "string", "format": "local-" * (schema.get("tz_constraint") == "naive") + "date-time"}

        methods = {"decimal_schema": decimal_schema, "datetime_schema": datetime_schema}
        methods["json_schema"] = lambda *_: {"type": "string"}  # a `pydantic.Json` is written as its text
        precise = type("Generator", (import_module("pydantic.json_schema").GenerateJsonSchema,), methods)
        return dict(self.adapter.json_schema(mode="serialization", schema_generator=precise))


def _is_custom(node: dict[str, Any]) -> bool:
    has_extras = "allow" in (node.get("extra_behavior"), node.get("extra_fields_behavior"))
    is_renamed = node.get("type") == "typed-dict-field" and node.get("serialization_alias")
    return bool(has_extras or is_renamed or any(map(node.get, _CUSTOM)))
