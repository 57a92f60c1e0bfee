"""ReplaceField, which drops or renames fields."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, Any

from ottla.connect.api import ConnectRecord, Setting
from ottla.connect.schema import Field, PerSchema, Schema
from ottla.connect.transform import KeepNulls, PartTransform, copied, need_map, need_struct


def _check_renames(pairs: tuple[str, ...]) -> str | None:
    return None if all(len(pair.split(":")) == 2 for pair in pairs) else "it must be a list of old:new"


@dataclass(frozen=True, kw_only=True)
class ReplaceFieldConfig(KeepNulls):
    exclude: Annotated[tuple[str, ...], Setting("The fields to drop. Takes precedence over `include`.")] = ()
    include: Annotated[tuple[str, ...], Setting("The fields to keep. If empty, all are kept.")] = ()
    renames: Annotated[tuple[str, ...], Setting("The fields to rename, as `old:new,...`.", check=_check_renames)] = ()


class ReplaceField(PartTransform[ReplaceFieldConfig]):
    """Drops or renames fields of the key or value."""

    config_type = ReplaceFieldConfig

    def __init__(self, config: ReplaceFieldConfig) -> None:
        super().__init__(config)
        self._names = dict(pair.split(":") for pair in config.renames)
        self._schemas = PerSchema(
            lambda schema: replace(
                schema,
                fields=tuple(Field(self._name(f.name), f.schema) for f in schema.fields if self._stays(f.name)),
            )
        )
        self._moves = PerSchema(lambda s: [(self._name(name), name) for name in s.field_schemas if self._stays(name)])

    def _stays(self, name: str) -> bool:
        return name not in self.config.exclude and (not self.config.include or name in self.config.include)

    def _name(self, name: str) -> str:
        return self._names.get(name, name)

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if value is None:
            return schema, None
        if schema is None:
            found = need_map(value, "ReplaceField")
            return None, {self._name(name): v for name, v in found.items() if self._stays(name)}
        found = copied(
            schema, need_struct(schema, value, "ReplaceField"), replace_null=self.config.replace_null_with_default
        )
        return self._schemas(schema), {new: found[old] for new, old in self._moves(schema)}
