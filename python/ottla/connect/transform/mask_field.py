"""MaskField, which replaces fields with an empty value or a given string or number."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date, datetime
from datetime import time as time_of_day
from decimal import Decimal
from typing import Annotated, Any, Final

from ottla._schemas.logical import EPOCH
from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.schema import Schema, SchemaType
from ottla.connect.transform import KeepNulls, PartTransform, copied, need_map, need_struct

_EMPTY: Final[Mapping[type, Callable[[], Any]]] = {
    bool: lambda: False,
    int: lambda: 0,
    float: lambda: 0.0,
    Decimal: lambda: Decimal(0),
    str: str,
    list: list,
    dict: dict,
    datetime: lambda: EPOCH,
    date: EPOCH.date,
    time_of_day: time_of_day,
}


@dataclass(frozen=True, kw_only=True)
class MaskFieldConfig(KeepNulls):
    fields: Annotated[tuple[str, ...], Setting("The fields to mask.")]
    replacement: Annotated[
        str | None,
        Setting(
            "The replacement value: a string, or a number for numeric fields.",
            importance="LOW",
            check=lambda text: None if text is None or text else "it may not be empty",
        ),
    ] = None


class MaskField(PartTransform[MaskFieldConfig]):
    """Masks fields of the key or value."""

    config_type = MaskFieldConfig

    def _masked(self, value: Any) -> Any:
        if value is None:
            return None
        kind, text = type(value), self.config.replacement
        if text is not None:
            if kind not in (str, int, float, Decimal):
                raise DataError(f"MaskField: a replacement is for strings and numbers, not for {kind.__name__}")
            try:
                return kind(text)
            except ArithmeticError:
                raise DataError(f"MaskField: {text!r} is not a number") from None
            except ValueError:
                raise DataError(f"MaskField: {text!r} is not a valid {kind.__name__}") from None
        if kind not in _EMPTY:
            raise DataError(f"MaskField: {kind.__name__} cannot be masked")
        return _EMPTY[kind]()

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if value is None:
            return schema, None
        if schema is None:
            need_map(value, "MaskField")
            return None, {**value, **{name: self._masked(value.get(name)) for name in self.config.fields}}
        need_struct(schema, value, "MaskField")
        keep = self.config.replace_null_with_default
        found = copied(schema, value, replace_null=keep)
        for name in self.config.fields:
            if found.get(name) is not None:
                if schema.field_schemas[name].type is SchemaType.STRUCT:
                    raise DataError(f"MaskField: {name!r} is a struct, which cannot be masked")
                found[name] = self._masked(found[name])
        return schema, found
