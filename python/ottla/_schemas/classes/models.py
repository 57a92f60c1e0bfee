"""The schema of a class, and the conversion of its instances. pydantic and msgspec inspect and validate them."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import json
import re
import sys
import uuid
from collections.abc import Callable, Collection, Sequence
from functools import cached_property, partial
from importlib import import_module
from typing import Any, Final

import msgspec
from msgspec import inspect

from ottla._native import InstanceBuilder
from ottla._schemas.classes.pydantic_models import PydanticType, needs_pydantic
from ottla._schemas.formats.json_types import type_of_json_schema
from ottla._schemas.types import Type

DURATION: Final = "ottla.duration"
OBJECT: Final = "ottla.object"
"""The `connect_name` of a `timedelta` and of a `dict[str, Any]` in `Model.type`, whose kinds do not show them."""
_DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"
_NATIVE: Final = (bytes, datetime.datetime, datetime.date, datetime.time, decimal.Decimal, uuid.UUID)
_SCALARS: Final = (bool, int, float, str, bytes, datetime.datetime, datetime.date, uuid.UUID)
_to_builtins: Final = partial(msgspec.to_builtins, builtin_types=_NATIVE, str_keys=True)
Attributes = dict[str, str | tuple[Any]]
"""For each field of a class, by the name that it is written with: its attribute, or a tuple with its constant value."""


class Model:
    """A pydantic model, a dataclass, a `msgspec.Struct`, or another type that msgspec supports.

    Attributes:
        name: The name of the class.
        is_direct: A codec may take the values from the attributes of an instance. Otherwise, `prepare` dumps it.
        plain: Converts an object that a codec does not know to dicts, lists and scalars.
        from_plain: Validates dicts, lists and scalars, and converts them to an instance, which may keep them.
        to_json: Writes an instance as JSON. `from_json` validates and reads it.

    Raises:
        TypeError: The type is not supported.
    """

    def __init__(self, kind: Any) -> None:
        self.kind, self.name = kind, str(getattr(kind, "__name__", kind))
        self.plain: Callable[[Any], Any] = _to_builtins
        self.from_plain: Callable[[Any], Any]
        self.to_json: Callable[[Any], bytes]
        self.from_json: Callable[[bytes], Any]
        self._classes: dict[type, Attributes] = {}
        self._pydantic = PydanticType(kind) if needs_pydantic(kind) else None
        self.is_direct, self.parses_json = True, False
        if self._pydantic is None:
            self._use_msgspec()
        else:
            self._use_pydantic(self._pydantic)

    def _use_msgspec(self) -> None:
        kind, info = self.kind, inspect.type_info(self.kind)
        self._document = msgspec.json.schema(kind)
        _add_time_formats(info, self._document, self._document.get("$defs", {}), set())
        parts = _parts(info, {}).values()
        for part in parts:
            if isinstance(part, inspect.StructType | inspect.DataclassType):
                self._classes[getattr(part.cls, "__origin__", part.cls)] = _attributes(part)
        convert = _converter(kind, has_maps=any(hasattr(part, "key_type") for part in parts))
        style = "dataclass" if dataclasses.is_dataclass(kind) else "struct"
        self.from_plain = _builder(kind, style, _scalar_fields(kind), convert)
        self.to_json = msgspec.json.Encoder().encode
        self.from_json = msgspec.json.Decoder(kind).decode

    def _use_pydantic(self, own: PydanticType) -> None:
        self.is_direct, self.parses_json = own.is_plain, own.parses_json
        self._document, self._classes = own.json_schema(), own.classes()
        self.plain = partial(_to_builtins, enc_hook=import_module("pydantic_core").to_jsonable_python)
        validate, self.from_json = own.validator.validate_python, own.validator.validate_json
        if own.is_strict:  # a keyword costs 10 %
            validate = partial(validate, strict=False)
        if own.is_strict and own.ignores_fields:
            self.from_json = partial(own.validator.validate_json, strict=False)
        self.from_plain = _builder(self.kind, "pydantic", own.scalar_fields(), validate)
        options = {"by_alias": True, "warnings": "error", "round_trip": own.parses_json}
        self.to_json = partial(own.serializer.to_json, **options)
        self._dump: Callable[[Any], Any] = partial(own.serializer.to_python, **options)
        if not own.is_plain:
            self.to_json = _read_back_once(self.name, self.to_json, self.from_json)
            self._dump = _read_back_once(self.name, self._dump, self.from_plain)

    def prepare(self, value: Any) -> Any:
        """Check an instance, and apply the serializers of its class, if it has any."""
        self.check(value)
        return value if self.is_direct else self._dump(value)

    def dumped(self, value: Any) -> Any:
        """Return an instance as dicts, lists and scalars."""
        return self.plain(value) if self._pydantic is None else self._pydantic.serializer.to_python(value)

    def classes_of(self, name: str, fields: Collection[str]) -> list[type]:
        """Return the classes that a record of `type` can stand for. A name is qualified if several classes have it."""
        alike = [cls for cls, attributes in self._classes.items() if attributes.keys() == set(fields)]
        names = {cls: map(_letters, (cls.__name__, cls.__module__ + cls.__qualname__)) for cls in alike}
        return [cls for cls in alike if _letters(name) in names[cls]] or alike

    def attributes(self, name: str, fields: Sequence[str]) -> dict[type, tuple[Any, ...]]:
        """Return the `Attributes` of a record in the order of its fields, by class."""
        return {cls: tuple(map(self._classes[cls].get, fields)) for cls in self.classes_of(name, fields)}

    def fields(self, classes: Collection[type], value: Any) -> Any:
        """Return the fields of an object of another class than these. pydantic writes a subclass as its base."""
        if self._pydantic is None:
            return self.plain(value)
        own = self._classes[next(cls for cls in classes if isinstance(value, cls))]
        return {name: getattr(value, str(attribute)) for name, attribute in own.items()}

    def validator_of(self, record: Type) -> Callable[[Any], Any] | None:
        """Return `from_plain` for one class of a union. msgspec needs none, because its unions have tags."""
        classes = self.classes_of(record.name, [field.name for field in record.fields])
        if self._pydantic is None or len(classes) != 1:
            return None
        return partial(PydanticType(classes[0]).validator.validate_python, strict=False)

    def check_unions(self, *, names_branches: bool) -> None:
        """Raise `TypeError` if the class of a value in a union would be lost."""
        self._check_unions(self.type, self.name, keeps_classes=names_branches and self.is_direct)

    def _check_unions(self, type_: Type, where: str, *, keeps_classes: bool) -> None:
        shapes = [{(field.name, field.type.kind, field.type.symbols) for field in part.fields} for part in type_.parts]
        for part, shape in zip(type_.parts, shapes, strict=True):
            is_ambiguous = bool(shape) and shapes.count(shape) > 1
            has_one_class = len(self.classes_of(part.name, [field.name for field in part.fields])) == 1
            if is_ambiguous and not (keeps_classes and has_one_class):
                raise TypeError(f"{where}: two classes of this union have the same fields. Give each a Literal field")
            self._check_unions(part, where, keeps_classes=keeps_classes)
        for field in type_.fields:
            self._check_unions(field.type, f"{type_.name}.{field.name}", keeps_classes=keeps_classes)

    def check(self, value: Any) -> None:
        """Raise `TypeError` unless the value is an instance."""
        if isinstance(self.kind, type) and not isinstance(value, dict if issubclass(self.kind, dict) else self.kind):
            raise TypeError(f"{self.name} expected, got {type(value).__name__}")

    def check_fields(self, value: Any) -> None:
        """Raise `ValueError` for a field of another type, which JSON would hide: bytes and times are text there."""
        if self._pydantic is None:
            self._convert_exactly(self.plain(value))

    @cached_property
    def _convert_exactly(self) -> Callable[[Any], Any]:
        return _converter(self.kind, has_maps=True, builtin_types=tuple(set(_NATIVE) - {decimal.Decimal}))

    def reads(self, name: str) -> bool:
        """Return whether the class takes a field of this name from a record, also by an alias or as an extra."""
        return self._read_names is None or name in self._read_names

    @cached_property
    def _read_names(self) -> set[str] | None:
        names = {field.name for field in self.type.fields}
        if self._pydantic is None:
            return names or None
        return None if (others := self._pydantic.read_names()) is None else names | others

    @cached_property
    def field_names(self) -> tuple[str, ...]:
        """The names by which `from_plain` takes the declared fields of the class, or of the classes of a union."""
        records = self.type.parts if self.type.kind == "union" else (self.type,)
        names = [field.name for record in records for field in record.fields]
        if self._pydantic is not None and names:
            names += sorted(self._pydantic.read_names() or ())
            config = getattr(self.kind, "model_config", {})
            if config.get("populate_by_name") or config.get("validate_by_name"):
                names += self.kind.model_fields
        return tuple(dict.fromkeys(names))

    @cached_property
    def type(self) -> Type:
        return type_of_json_schema(json.loads(json.dumps(self._document), object_hook=_marked), has_binary=True)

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


def _read_back_once(name: str, dump: Callable[[Any], Any], load: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return `dump`, which raises `ValueError` until `load` has accepted one of its results.

    A class with its own serializers or with excluded fields may be unable to read anything that it writes. Only running
    it shows that, and validating every value would double the cost.
    """
    is_readable = False

    def checked(value: Any) -> Any:
        nonlocal is_readable
        if not is_readable:
            try:
                load(dump(value))  # a validator may change what it gets, so the caller gets another dump
            except import_module("pydantic").ValidationError as error:
                first = error.errors()[0]
                field = ".".join(map(str, first["loc"]))
                raise ValueError(
                    f"{name} cannot read what it writes: the field {field!r}: {first['msg']}. Give an excluded field "
                    "a default, and a field with a serializer a validator that reverses it"
                ) from None
            is_readable = True
        return dump(value)

    return checked


def _builder(
    kind: Any, style: str, fields: list[tuple[str, type | None, bool]] | None, validate: Callable[[Any], Any]
) -> Callable[[Any], Any]:
    """Skip the validation of a flat class whose values have their types already. It costs as much as decoding them."""
    if fields is None or any(type_ is None for _, type_, _ in fields) or getattr(kind, "__abstractmethods__", None):
        return validate
    if style != "struct" and (kind.__new__ is not object.__new__ or hasattr(kind, "__del__")):
        return validate
    return InstanceBuilder(kind, style, [(sys.intern(name), *rest) for name, *rest in fields], validate)


def _scalar_fields(kind: Any) -> list[tuple[str, type | None, bool]] | None:
    """Like `PydanticType.scalar_fields`, for a dataclass or a `Struct`."""
    info: Any = inspect.type_info(kind)
    is_plain_struct = type(kind) is type(msgspec.Struct) and not info.array_like and not info.tag_field
    is_dataclass = dataclasses.is_dataclass(kind) and isinstance(kind, type)
    if not (is_plain_struct or is_dataclass) or hasattr(kind, "__post_init__"):
        return None
    return [(field.name, *_scalar_of(field)) for field in info.fields]


def _scalar_of(field: inspect.Field) -> tuple[type | None, bool]:
    """Return a field's type and whether it is optional, if it is a scalar without constraints or another name."""
    if field.encode_name == field.name:
        for scalar in _SCALARS:
            if field.type == inspect.type_info(scalar):
                return scalar, False
            if field.type == inspect.type_info(scalar | None):
                return scalar, True
    return None, False


def _converter(kind: Any, *, has_maps: bool, **options: Any) -> Callable[[Any], Any]:
    """`msgspec.convert` inspects a type in every call, unless it is a `Struct` or the field of one.

    Parsing a keyword takes it as long as converting five fields, and `str_keys` matters only for maps.
    """
    convert: Any = partial(msgspec.convert, str_keys=True, **options) if has_maps else msgspec.convert
    if isinstance(kind, type(msgspec.Struct)):
        return lambda value: convert(value, kind)
    holder: Any = msgspec.defstruct("Holder", [("value", kind)], array_like=True)

    def from_plain(value: Any) -> Any:
        try:
            return convert((value,), holder).value
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(str(error).replace(" - at `$[0]`", "").replace("`$[0]", "`$")) from None

    return from_plain


def _letters(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9]", "", name)


def _marked(node: dict[str, Any]) -> dict[str, Any]:
    """Give a schema the title `DURATION` or `OBJECT`. Its inner schemas have theirs already."""
    branches = [one for one in node["anyOf"] if one != {"type": "null"}] if type(node.get("anyOf")) is list else []
    if len(branches) == 1 and branches[0].get("title") in (DURATION, OBJECT):
        return node | {"title": branches[0]["title"]}
    if (
        node.get("type") == "object"
        and "properties" not in node
        and node.get("additionalProperties") in (None, True, {})
    ):
        return node | {"title": OBJECT}
    return node | {"title": DURATION} if node.get("format") == "duration" else node


def _parts(info: Any, found: dict[int, Any]) -> dict[int, Any]:
    """Add a type and all types and fields within it, by their `id`."""
    if id(info) not in found:
        found[id(info)] = info
        inner = [getattr(info, name) for name in ("type", "item_type", "value_type") if hasattr(info, name)]
        for part in (*inner, *(part for name in ("types", "item_types", "fields") for part in getattr(info, name, ()))):
            _parts(part, found)
    return found


def _attributes(info: inspect.StructType | inspect.DataclassType) -> Attributes:
    tag: Attributes = {info.tag_field: (info.tag,)} if isinstance(info, inspect.StructType) and info.tag_field else {}
    return {field.encode_name: field.name for field in info.fields} | tag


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
