"""Debezium's ExtractNewRecordState, which extracts the new row from a change event envelope."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

from ottla.connect.api import ConnectRecord, Header, Setting
from ottla.connect.schema import STRING, Field, PerSchema, Schema, optional
from ottla.connect.transform import R, Transform


@dataclass(frozen=True, kw_only=True)
class ExtractNewRecordStateConfig:
    delete_tombstone_handling_mode: Annotated[
        str,
        Setting(
            "How to handle a deletion and its tombstone. tombstone: emit one tombstone. drop: emit nothing. "
            "rewrite: emit the old row with the string field __deleted.",
            choices=("drop", "tombstone", "rewrite", "rewrite-with-tombstone", "delete-to-tombstone"),
        ),
    ] = "tombstone"
    add_fields: Annotated[
        tuple[str, ...],
        Setting("Fields to add: op, ts_ms, or source fields such as table or source.ts_ms."),
    ] = ()
    add_fields_prefix: Annotated[str, Setting("The name prefix of added fields.")] = "__"
    add_headers: Annotated[tuple[str, ...], Setting("Like add.fields, but added as headers.")] = ()
    add_headers_prefix: Annotated[str, Setting("The name prefix of added headers.")] = "__"


_OUTER: Final = ("op", "ts_ms", "ts_us", "ts_ns")


def _found(wanted: str, schema: Schema | None, envelope: dict[str, Any]) -> tuple[str, Schema, Any]:
    """Look up `field` or `field:name` in the envelope or its source. Return the name, schema and value."""
    name, _, shown = wanted.partition(":")
    part, _, rest = name.rpartition(".")
    if not part:
        part, rest = ("" if name in _OUTER else "source"), name
    inside = schema if schema is None or not part else schema.field_schemas.get(part)
    value = (envelope.get(part) or {}) if part else envelope
    found = None if inside is None else inside.field_schemas.get(rest)
    return shown or name.replace(".", "_"), optional(found or STRING), value.get(rest)


class ExtractNewRecordState(Transform[ExtractNewRecordStateConfig]):
    """Replaces a change event with the new state of the row. Other records pass through unchanged."""

    config_type = ExtractNewRecordStateConfig

    def __init__(self, config: ExtractNewRecordStateConfig) -> None:
        super().__init__(config)
        self._rewrites = config.delete_tombstone_handling_mode.startswith("rewrite")
        self._schemas = PerSchema(self._schema)

    def _schema(self, envelope: Schema) -> Schema:
        row = envelope.field_schemas["after"]
        added = [_found(name, envelope, {}) for name in self.config.add_fields]
        fields = [Field(self.config.add_fields_prefix + name, schema) for name, schema, _ in added]
        if self._rewrites:
            fields.append(Field("__deleted", optional(STRING)))
        return replace(row, optional=False, fields=(*row.fields, *fields))

    def apply(self, record: R) -> R | None:
        mode = self.config.delete_tombstone_handling_mode
        if record.value is None:
            return record if mode == "rewrite-with-tombstone" else None
        envelope = record.value
        if not isinstance(envelope, dict) or not {"op", "after"} <= envelope.keys():
            return record
        return None if envelope["op"] == "t" else self._extracted(record, envelope, mode)

    def _extracted(self, record: R, envelope: dict[str, Any], mode: str) -> R | None:
        schema, is_deleted = record.value_schema, envelope["op"] == "d"
        headers = record.headers + self._headers(record, envelope)
        if is_deleted and not self._rewrites:
            return None if mode == "drop" else record.derive(value=None, value_schema=None, headers=headers)
        row = dict((envelope["before"] if is_deleted else envelope["after"]) or {})
        for name in self.config.add_fields:
            shown, _, value = _found(name, schema, envelope)
            row[self.config.add_fields_prefix + shown] = value
        if self._rewrites:
            row["__deleted"] = str(is_deleted).lower()
        return record.derive(value=row, value_schema=None if schema is None else self._schemas(schema), headers=headers)

    def _headers(self, record: ConnectRecord, envelope: dict[str, Any]) -> tuple[Header, ...]:
        found = (_found(name, record.value_schema, envelope) for name in self.config.add_headers)
        return tuple(Header(self.config.add_headers_prefix + name, value, schema) for name, schema, value in found)
