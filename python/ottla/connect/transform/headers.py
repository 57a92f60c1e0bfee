"""DropHeaders, InsertHeader and HeaderFrom."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, Any

from ottla.connect.api import ConnectRecord, DataError, Header, Setting
from ottla.connect.convert.text import parse_header
from ottla.connect.schema import PerSchema, Schema
from ottla.connect.settings import ConfigError
from ottla.connect.transform import KeepNulls, PartTransform, R, Transform, copied, field_value, need_map, need_struct


def not_empty(value: Any) -> str | None:
    return None if value else "it may not be empty"


@dataclass(frozen=True, kw_only=True)
class DropHeadersConfig:
    headers: Annotated[tuple[str, ...], Setting("The names of the headers to remove.")]


class DropHeaders(Transform[DropHeadersConfig]):
    """Removes headers."""

    config_type = DropHeadersConfig

    def apply(self, record: R) -> R | None:
        return record.derive(headers=tuple(h for h in record.headers if h.key not in self.config.headers))


@dataclass(frozen=True, kw_only=True)
class InsertHeaderConfig:
    header: Annotated[str, Setting("The header's name.")]
    value_literal: Annotated[str, Setting("The header's value, parsed like a header: `5` is a number.")]


class InsertHeader(Transform[InsertHeaderConfig]):
    """Adds a header."""

    config_type = InsertHeaderConfig

    def __init__(self, config: InsertHeaderConfig) -> None:
        super().__init__(config)
        schema, value = parse_header(config.value_literal)
        self._header = Header(config.header, value, schema)

    def apply(self, record: R) -> R | None:
        return record.derive(headers=(*record.headers, self._header))


@dataclass(frozen=True, kw_only=True)
class HeaderFromConfig(KeepNulls):
    fields: Annotated[tuple[str, ...], Setting("The fields to take values from.", check=not_empty)]
    headers: Annotated[tuple[str, ...], Setting("A header's name for each field.", check=not_empty)]
    operation: Annotated[str, Setting("Whether the fields are moved or copied.", choices=("move", "copy"))]

    def __post_init__(self) -> None:
        if len(self.fields) != len(self.headers):
            raise ConfigError("headers", "fields and headers must have the same number of entries")


class HeaderFrom(PartTransform[HeaderFromConfig]):
    """Copies or moves fields of the key or value to headers."""

    config_type = HeaderFromConfig

    def __init__(self, config: HeaderFromConfig) -> None:
        super().__init__(config)
        self._schemas = PerSchema(
            lambda schema: replace(schema, fields=tuple(f for f in schema.fields if f.name not in config.fields))
        )

    def apply(self, record: R) -> R | None:
        schema, value = (record.key_schema, record.key) if self.is_key else (record.value_schema, record.value)
        made = super().apply(record)
        assert made is not None
        return made.derive(headers=(*record.headers, *self._headers(schema, value)))

    def _headers(self, schema: Schema | None, value: Any) -> list[Header]:
        pairs = list(zip(self.config.fields, self.config.headers, strict=True))
        if schema is None:
            return [Header(header, need_map(value, "HeaderFrom").get(field)) for field, header in pairs]
        struct = need_struct(schema, value, "HeaderFrom")
        keep, found = self.config.replace_null_with_default, []
        for field, header in pairs:
            if field not in schema.field_schemas:
                raise DataError(f"HeaderFrom: there is no field {field!r}")
            part = schema.field_schemas[field]
            found.append(Header(header, field_value(schema, struct, field, replace_null=keep), part))
        return found

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if self.config.operation == "copy":
            return schema, value
        found = need_map(value, "HeaderFrom")
        if schema is not None:
            found = copied(schema, found, replace_null=self.config.replace_null_with_default)
        left = {name: part for name, part in found.items() if name not in self.config.fields}
        return (None if schema is None else self._schemas(schema)), left
