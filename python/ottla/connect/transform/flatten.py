"""Flatten, which turns nested fields into top-level fields with names such as `a.b`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Annotated, Any

from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.schema import Field, PerSchema, Schema, SchemaType
from ottla.connect.transform import KeepNulls, PartTransform, need_map, need_struct


@dataclass(frozen=True, kw_only=True)
class FlattenConfig(KeepNulls):
    unlisted = ("replace.null.with.default",)
    delimiter: Annotated[str, Setting("The separator between nested field names.", importance="MEDIUM")] = "."


class Flatten(PartTransform[FlattenConfig]):
    """Flattens the key or value."""

    config_type = FlattenConfig

    def __init__(self, config: FlattenConfig) -> None:
        super().__init__(config)
        self._schemas = PerSchema(
            lambda s: replace(s, default=None, fields=tuple(self._fields(s, "", s.optional, s.default)))
        )

    def _fields(self, schema: Schema, prefix: str, is_optional: bool, default: Any) -> Iterator[Field]:
        for field in schema.fields:
            name, inner = prefix + field.name, field.schema
            own = inner.default if default is None else default.get(field.name)
            if inner.type is SchemaType.STRUCT:
                yield from self._fields(inner, name + self.config.delimiter, is_optional or inner.optional, own)
            elif inner.type is SchemaType.MAP:
                raise DataError(f"Flatten does not support the map {name!r} in a value with a schema")
            else:
                yield Field(name, replace(inner, optional=is_optional or inner.optional, default=own))

    def _leaves(self, schema: Schema, value: dict[str, Any] | None, found: list[Any]) -> list[Any]:
        """Append the values of the fields that `_fields` yields."""
        for field in schema.fields:
            part = None if value is None else value.get(field.name)
            if part is None and value is not None and self.config.replace_null_with_default:
                part = field.schema.default
            if field.schema.type is SchemaType.STRUCT:
                self._leaves(field.schema, part, found)
            else:
                found.append(part)
        return found

    def _without_schema(self, value: dict[str, Any], prefix: str) -> Iterator[tuple[str, Any]]:
        for name, found in value.items():
            if isinstance(found, dict):
                yield from self._without_schema(found, f"{prefix}{name}{self.config.delimiter}")
            else:
                yield prefix + name, found

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if value is None:
            return schema, None
        if schema is None:
            return None, dict(self._without_schema(need_map(value, "Flatten"), ""))
        need_struct(schema, value, "Flatten")
        made = self._schemas(schema)
        return made, {
            field.name: part for field, part in zip(made.fields, self._leaves(schema, value, []), strict=True)
        }
