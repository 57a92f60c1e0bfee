"""Debezium's ExtractNewRecordState, which extracts the new row from a change event envelope."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, Any, ClassVar, Final

from ottla.connect.api import ConnectRecord, Header, Setting
from ottla.connect.schema import STRING, Field, PerSchema, Schema, optional
from ottla.connect.transform import KeepNulls, R, Transform, copied


@dataclass(frozen=True, kw_only=True)
class ExtractNewRecordStateConfig(KeepNulls):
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
    route_by_field: Annotated[str | None, Setting("A column whose value replaces the topic.")] = None
    reports_unknown: ClassVar = True
    unsupported: ClassVar = {"drop.fields.header.name": (), "array.encoding": ("array",)}


_PARTS: Final = {
    **dict.fromkeys(("op", "ts_ms", "ts_us", "ts_ns"), ""),
    **dict.fromkeys(("id", "total_order", "data_collection_order"), "transaction"),
}


def _found(wanted: str, schema: Schema | None, envelope: dict[str, Any]) -> tuple[str, Schema, Any]:
    """Look up `field` or `field:name` in the envelope or its source. Return the name, schema and value."""
    name, _, shown = wanted.partition(":")
    part, _, rest = name.rpartition(".")
    if not part:
        part, rest = _PARTS.get(name, "source"), name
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
        self._schemas = PerSchema(lambda envelope: PerSchema(lambda row: self._schema(envelope, row)))

    def _schema(self, envelope: Schema, row: Schema) -> Schema:
        added = [_found(name, envelope, {}) for name in self.config.add_fields]
        fields = [Field("__deleted", optional(STRING))] * self._rewrites
        fields += [Field(self.config.add_fields_prefix + name, schema) for name, schema, _ in added]
        return replace(row, optional=False, fields=(*row.fields, *fields))

    def apply(self, record: R) -> R | None:
        envelope = record.value
        if envelope is None:
            return record if self.config.delete_tombstone_handling_mode == "rewrite-with-tombstone" else None
        if not isinstance(envelope, dict) or not {"op", "after"} <= envelope.keys():
            return record
        if envelope["op"] == "t":
            return None
        row = envelope["before" if envelope["op"] == "d" else "after"] or {}
        return self.extracted(record, row, record.value_schema and record.value_schema.field_schemas["after"])

    def extracted(self, record: R, row: dict[str, Any], row_schema: Schema | None) -> R | None:
        """Return the record for a change event, given its new row or the old row of a deletion."""
        config, envelope, schema = self.config, record.value, record.value_schema
        is_deleted, headers = envelope["op"] == "d", record.headers + self._headers(record, envelope)
        topic = str(row.get(config.route_by_field) or record.topic) if config.route_by_field else record.topic
        if is_deleted and not self._rewrites:
            is_dropped = config.delete_tombstone_handling_mode == "drop"
            return None if is_dropped else record.derive(topic=topic, value=None, value_schema=None, headers=headers)
        row = copied(row_schema, row, replace_null=config.replace_null_with_default) if row_schema else dict(row)
        if self._rewrites:
            row["__deleted"] = str(is_deleted).lower()
        for name in config.add_fields:
            shown, _, value = _found(name, schema, envelope)
            row[config.add_fields_prefix + shown] = value
        schema = self._schemas(schema)(row_schema) if schema and row_schema else None
        return record.derive(topic=topic, value=row, value_schema=schema, headers=headers)

    def _headers(self, record: ConnectRecord, envelope: dict[str, Any]) -> tuple[Header, ...]:
        found = (_found(name, record.value_schema, envelope) for name in self.config.add_headers)
        return tuple(Header(self.config.add_headers_prefix + name, value, schema) for name, schema, value in found)
