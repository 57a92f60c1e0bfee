"""The schema of a class, and the conversion of its instances. pydantic and msgspec inspect and validate them."""

from __future__ import annotations

import datetime
import decimal
import json
import uuid
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

import msgspec
from msgspec import inspect

from ottla._schemas.json_types import type_of_json_schema
from ottla._schemas.types import Type

_DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"
_NATIVE: Final = (bytes, datetime.datetime, datetime.date, datetime.time, decimal.Decimal, uuid.UUID)


class Model:
    """A pydantic model, a dataclass, a `msgspec.Struct`, or another type that msgspec supports.

    Attributes:
        name: The name of the class.
        to_plain: Converts an instance to dicts, lists and scalars. `from_plain` validates and converts them back.
        to_json: Writes an instance as JSON. `from_json` validates and reads it.

    Raises:
        TypeError: The type is not supported.
    """

    def __init__(self, kind: Any) -> None:
        self.kind, self.name = kind, str(getattr(kind, "__name__", kind))
        self.to_plain: Callable[[Any], Any]
        self.from_plain: Callable[[Any], Any]
        self.to_json: Callable[[Any], bytes]
        self.from_json: Callable[[bytes], Any]
        if hasattr(kind, "__pydantic_core_schema__"):
            self._document = self._use_pydantic(kind)
        else:
            self._document = msgspec.json.schema(kind)
            _add_time_formats(inspect.type_info(kind), self._document, self._document.get("$defs", {}), set())
            self.to_plain = lambda value: msgspec.to_builtins(value, builtin_types=_NATIVE, str_keys=True)
            self.from_plain = lambda value: msgspec.convert(value, kind, str_keys=True)
            self.to_json, self.from_json = msgspec.json.Encoder().encode, msgspec.json.Decoder(kind).decode

    def _use_pydantic(self, kind: Any) -> dict[str, Any]:
        adapter = import_module("pydantic").TypeAdapter(kind)
        generator: Any = import_module("pydantic.json_schema").GenerateJsonSchema
        jsonable = import_module("pydantic_core").to_jsonable_python

        def decimal_schema(_: Any, schema: Any) -> dict[str, Any]:
            precision, scale = schema.get("max_digits") or 38, schema.get("decimal_places")
            limits = {"precision": precision, "scale": min(9, precision) if scale is None else scale}
            return {"type": "string", "format": "decimal"} | limits

        def datetime_schema(_: Any, schema: Any) -> dict[str, Any]:
            return {"type": "string", "format": "local-" * (schema.get("tz_constraint") == "naive") + "date-time"}

        def to_plain(value: Any) -> Any:
            dumped = adapter.dump_python(value, by_alias=True, warnings="error")
            return msgspec.to_builtins(dumped, builtin_types=_NATIVE, str_keys=True, enc_hook=jsonable)

        self.to_plain, self.from_plain = to_plain, lambda value: adapter.validate_python(value, strict=False)
        self.to_json = lambda value: adapter.dump_json(value, by_alias=True, warnings="error")
        self.from_json = adapter.validate_json
        precise = type(
            "Generator", (generator,), {"decimal_schema": decimal_schema, "datetime_schema": datetime_schema}
        )
        return dict(adapter.json_schema(mode="serialization", schema_generator=precise))

    def check(self, value: Any) -> None:
        """Raise `TypeError` unless the value is an instance."""
        if isinstance(self.kind, type) and not isinstance(value, dict if issubclass(self.kind, dict) else self.kind):
            raise TypeError(f"{self.name} expected, got {type(value).__name__}")

    @property
    def type(self) -> Type:
        return type_of_json_schema(self._document, has_binary=True)

    def json_schema(self) -> str:
        """Return the text of the JSON Schema.

        Objects are closed, because only then is a new optional field a backward compatible change.
        """
        root = json.loads(json.dumps(self._document))
        definitions = root.pop("$defs", {})
        if reference := root.pop("$ref", None):
            name = reference.rpartition("/")[2]
            root |= definitions[name]
            if json.dumps(reference) not in json.dumps(definitions):
                del definitions[name]
        for node in (root, *definitions.values()):
            if "properties" in node:
                node.setdefault("additionalProperties", False)
        return json.dumps({"$schema": _DIALECT} | root | ({"$defs": definitions} if definitions else {}))


def _add_time_formats(info: inspect.Type, node: Any, definitions: dict[str, Any], seen: set[tuple[str, Any]]) -> None:
    """Mark times in msgspec's schema, which names their format only if they must have a time zone."""
    if not isinstance(node, dict):
        return
    parts: list[tuple[inspect.Type, Any]] = []
    if isinstance(info, inspect.Metadata):
        parts = [(info.type, node)]
    elif isinstance(info, inspect.UnionType):  # a union has at most one type that is a string in JSON
        parts = [(branch, option) for branch in info.types for option in node.get("anyOf", ())]
    elif "anyOf" in node:
        parts = [(info, option) for option in node["anyOf"]]
    elif isinstance(info, inspect.DateTimeType) and node.get("type") == "string":
        node["format"] = "local-date-time" if info.tz is False else "date-time"
    elif isinstance(info, inspect.TimeType) and node.get("type") == "string":
        node["format"] = "time"
    elif isinstance(info, inspect.CollectionType):
        parts = [(info.item_type, node.get("items"))]
    elif isinstance(info, inspect.DictType):
        parts = [(info.value_type, node.get("additionalProperties"))]
    elif isinstance(info, inspect.StructType | inspect.DataclassType | inspect.TypedDictType) and "$ref" in node:
        definition = definitions[node["$ref"].rpartition("/")[2]]
        is_own = definition.get("title", "").partition("[")[0] == info.cls.__name__
        if is_own and (node["$ref"], info.cls) not in seen:
            seen.add((node["$ref"], info.cls))
            parts = [(field.type, definition.get("properties", {}).get(field.encode_name)) for field in info.fields]
    for part, child in parts:
        _add_time_formats(part, child, definitions, seen)
