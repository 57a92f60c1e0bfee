"""Single message transforms and predicates: Kafka's, with the same class names and behaviour, and a few more.

A transform has a typed configuration and `apply`, which returns the record, a new one, or None to drop it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Generic, TypeVar

from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.schema import Schema, SchemaType

C = TypeVar("C")
R = TypeVar("R", bound=ConnectRecord)


class Transform(Generic[C]):
    """The base class of transforms. `apply` raises DataError if a record cannot be transformed."""

    config_type: ClassVar[type]

    def __init__(self, config: C) -> None:
        self.config = config

    def apply(self, record: R) -> R | None:
        raise NotImplementedError


class Predicate(Generic[C]):
    """The base class of predicates."""

    config_type: ClassVar[type]

    def __init__(self, config: C) -> None:
        self.config = config

    def test(self, record: ConnectRecord) -> bool:
        raise NotImplementedError


class PartTransform(Transform[C]):
    """A transform that applies `change` to either the key or the value."""

    is_key = False
    """The pipeline sets it if the configuration names the class with `$Key`, and not with `$Value`."""

    def apply(self, record: R) -> R | None:
        schema, value = (record.key_schema, record.key) if self.is_key else (record.value_schema, record.value)
        schema, value = self.change(schema, value, record)
        made = record.derive()
        if self.is_key:
            made.key_schema, made.key = schema, value
        else:
            made.value_schema, made.value = schema, value
        return made

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        raise NotImplementedError


@dataclass(frozen=True, kw_only=True)
class KeepNulls:
    """The `replace.null.with.default` setting, which many transforms share."""

    replace_null_with_default: Annotated[
        bool, Setting("Replace a null with the field's default, if it has one.", importance="MEDIUM")
    ] = True


def field_value(schema: Schema, value: Any, name: str, *, replace_null: bool = True) -> Any:
    """Return a struct's field. With `replace_null`, a null is replaced by the field's default."""
    found = value.get(name)
    return schema.field_schemas[name].default if found is None and replace_null else found


def copied(schema: Schema, value: dict[str, Any], *, replace_null: bool = True) -> dict[str, Any]:
    """Copy all fields of a struct, as Kafka's transforms do."""
    fields = schema.field_schemas
    found = value.copy() if [*value] == [*fields] else {name: value.get(name) for name in fields}
    if replace_null:
        for name, default in schema.field_defaults.items():
            if found[name] is None:
                found[name] = default
    return found


def need_struct(schema: Schema, value: Any, what: str) -> dict[str, Any]:
    """Return the value if it is a struct. Otherwise raise DataError, naming the transform `what`."""
    if schema.type is not SchemaType.STRUCT or not isinstance(value, dict):
        raise DataError(f"{what} needs a struct, and got {schema.type}")
    return value


def need_map(value: Any, what: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise DataError(f"{what} needs a map, and got {type(value).__name__}")
    return value
