"""ExtractField, HoistField, ValueToKey and SetSchemaMetadata."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.schema import Field, PerSchema, Schema, SchemaType, struct
from ottla.connect.settings import ConfigType
from ottla.connect.transform import KeepNulls, PartTransform, R, Transform, copied, field_value, need_map, need_struct

_STEP: Final = re.compile(r"(?:\A|\.)(?:`(.*?)`(?=\.|\Z)|([^.]*))", re.DOTALL)


def path_of(field: str) -> list[str]:
    """Split a field path such as `a.b.c`. Backticks quote a name that contains dots: `` `a.b`.c ``.

    Raises:
        ValueError: A backtick is not closed.
    """
    steps = []
    for step in _STEP.finditer(field):
        if step[1] is None and step[2].startswith("`"):
            raise ValueError(f"{field!r} has a backtick that is not closed")
        steps.append(step[2] if step[1] is None else step[1])
    return steps


@dataclass(frozen=True, kw_only=True)
class ExtractFieldConfig:
    field: Annotated[str, Setting("The field to extract.", importance="MEDIUM")]
    replace_null_with_default: Annotated[
        bool, Setting("Replace a null with the field's default, if it has one.", importance="MEDIUM")
    ] = True
    field_syntax_version: Annotated[
        str,
        Setting("With V2, dots address nested fields.", choices=("V1", "V2"), importance="HIGH", any_case=True),
    ] = "V1"


class ExtractField(PartTransform[ExtractFieldConfig]):
    """Replaces the key or value with one of its fields."""

    config_type = ExtractFieldConfig

    def __init__(self, config: ExtractFieldConfig) -> None:
        super().__init__(config)
        self._path = path_of(config.field) if config.field_syntax_version.upper() == "V2" else [config.field]

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if schema is None:
            if value is not None:
                need_map(value, "ExtractField")
            for step in self._path:
                value = value.get(step) if isinstance(value, dict) else None
            return None, value
        for step in self._path:
            if schema.type is not SchemaType.STRUCT or step not in schema.field_schemas:
                raise DataError(f"ExtractField: there is no field {self.config.field!r}")
            keep = self.config.replace_null_with_default
            value = None if value is None else field_value(schema, value, step, replace_null=keep)
            schema = schema.field_schemas[step]
        return schema, value


@dataclass(frozen=True, kw_only=True)
class HoistFieldConfig:
    field: Annotated[str, Setting("The name of the field that wraps the key or value.", importance="MEDIUM")]


class HoistField(PartTransform[HoistFieldConfig]):
    """Wraps the key or value in a struct with one field."""

    config_type = HoistFieldConfig

    def __init__(self, config: HoistFieldConfig) -> None:
        super().__init__(config)
        self._schemas = PerSchema(lambda schema: struct({config.field: schema}))

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        return (None if schema is None else self._schemas(schema)), {self.config.field: value}


@dataclass(frozen=True, kw_only=True)
class ValueToKeyConfig(KeepNulls):
    fields: Annotated[tuple[str, ...], Setting("The fields of the value that form the key.")]


class ValueToKey(Transform[ValueToKeyConfig]):
    """Replaces the key with some fields of the value."""

    config_type = ValueToKeyConfig

    def __init__(self, config: ValueToKeyConfig) -> None:
        super().__init__(config)
        self._schemas = PerSchema(self._key_schema)

    def _key_schema(self, schema: Schema) -> Schema:
        if missing := [name for name in self.config.fields if name not in schema.field_schemas]:
            raise DataError(f"ValueToKey: the value has no field {missing[0]!r}")
        return Schema(SchemaType.STRUCT, fields=tuple(Field(n, schema.field_schemas[n]) for n in self.config.fields))

    def apply(self, record: R) -> R | None:
        schema = record.value_schema
        if schema is None:
            value = need_map(record.value, "ValueToKey")
            return record.derive(key_schema=None, key={name: value.get(name) for name in self.config.fields})
        value = need_struct(schema, record.value, "ValueToKey")
        keep = self.config.replace_null_with_default
        key_schema = self._schemas(schema)
        key = {name: field_value(schema, value, name, replace_null=keep) for name in self.config.fields}
        return record.derive(key_schema=key_schema, key=key)


@dataclass(frozen=True, kw_only=True)
class SetSchemaMetadataConfig(KeepNulls):
    schema_name: Annotated[str | None, Setting("The schema's new name.", importance="HIGH")] = None
    schema_version: Annotated[
        int | None, Setting("The schema's new version.", importance="HIGH", kind=ConfigType.INT)
    ] = None


class SetSchemaMetadata(PartTransform[SetSchemaMetadataConfig]):
    """Sets the name and version of the key or value schema."""

    config_type = SetSchemaMetadataConfig

    def __init__(self, config: SetSchemaMetadataConfig) -> None:
        super().__init__(config)
        self._schemas = PerSchema(
            lambda schema: replace(
                schema,
                name=config.schema_name if config.schema_name is not None else schema.name,
                version=config.schema_version if config.schema_version is not None else schema.version,
            )
        )

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if schema is None:
            if value is None:
                return None, None
            raise DataError("SetSchemaMetadata needs a value with a schema")
        if schema.type is SchemaType.STRUCT and value is not None:
            value = copied(schema, value, replace_null=self.config.replace_null_with_default)
        return self._schemas(schema), value
