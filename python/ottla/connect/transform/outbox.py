"""Debezium's EventRouter for the outbox pattern: each row inserted into an outbox table becomes one event."""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Annotated, Any

from ottla._common.iso_times import parse_datetime
from ottla._schemas.logical import LOGICAL
from ottla._schemas.types import MS
from ottla.connect.api import DataError, Header, Setting
from ottla.connect.convert.logical import ms_of
from ottla.connect.schema import Schema, struct
from ottla.connect.transform import R, Transform
from ottla.connect.transform.inference import described
from ottla.connect.transform.regex import check_regex, compile_regex, expand

log = logging.getLogger("ottla.connect.transform")


def _check_placements(entries: tuple[str, ...]) -> str | None:
    is_valid = all([*entry.split(":"), ""][1] in ("header", "envelope", "partition") for entry in entries)
    return (
        None if is_valid else "Expected COLUMN:PLACE or COLUMN:PLACE:NAME, with header, envelope or partition as PLACE"
    )


@dataclass(frozen=True, kw_only=True)
class EventRouterConfig:
    reports_unknown = True
    table_field_event_id: Annotated[str, Setting("The column for the header id.")] = "id"
    table_field_event_key: Annotated[str, Setting("The column for the key.")] = "aggregateid"
    table_field_event_payload: Annotated[str, Setting("The column for the value.")] = "payload"
    table_field_event_timestamp: Annotated[str | None, Setting("The column for the record's timestamp.")] = None
    table_field_event_schema_version: Annotated[str | None, Setting("The column for the value schema's version.")] = (
        None
    )
    table_fields_additional_placement: Annotated[
        tuple[str, ...],
        Setting("More columns, as COLUMN:header|envelope|partition[:NAME].", check=_check_placements),
    ] = ()
    table_fields_additional_error_on_missing: Annotated[bool, Setting("Fail if such a column is missing.")] = True
    table_expand_json_payload: Annotated[bool, Setting("Parse a payload that is a JSON object into a struct.")] = False
    table_json_payload_null_behavior: Annotated[
        str, Setting("Whether a parsed payload keeps its null fields.", choices=("ignore", "optional_bytes"))
    ] = "ignore"
    table_op_invalid_behavior: Annotated[
        str, Setting("What an update of the outbox table causes.", choices=("warn", "error", "fatal"))
    ] = "warn"
    route_by_field: Annotated[str, Setting("The column that selects the topic.")] = "aggregatetype"
    route_topic_regex: Annotated[str, Setting("Matched against that column.", check=check_regex)] = (
        "(?<routedByValue>.*)"
    )
    route_topic_replacement: Annotated[str, Setting("The topic's name.")] = "outbox.event.${routedByValue}"
    route_tombstone_on_empty_payload: Annotated[bool, Setting("Write an empty payload as a tombstone.")] = False


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _without_nulls(part) for name, part in value.items() if part is not None and part != []}
    return list(map(_without_nulls, value)) if isinstance(value, list) else value


class EventRouter(Transform[EventRouterConfig]):
    """Routes the rows of an outbox table to topics by a column. Deletions, updates and tombstones are dropped."""

    config_type = EventRouterConfig

    def __init__(self, config: EventRouterConfig) -> None:
        super().__init__(config)
        self._regex = compile_regex(config.route_topic_regex)

    def apply(self, record: R) -> R | None:
        envelope, config = record.value, self.config
        if envelope is not None and not (isinstance(envelope, dict) and {"op", "after"} <= envelope.keys()):
            return record
        if envelope is not None and envelope["op"] == "u":
            problem = f"a row of the outbox table was updated, which is no event: {record.topic} {record.key}"
            if config.table_op_invalid_behavior == "fatal":
                raise DataError(problem)
            log.log(logging.WARNING if config.table_op_invalid_behavior == "warn" else logging.ERROR, problem)
        if envelope is None or envelope["op"] not in ("c", "r"):
            return None
        return self._event(
            record, envelope["after"], record.value_schema and record.value_schema.field_schemas["after"]
        )

    def _event(self, record: R, row: dict[str, Any], schema: Schema | None) -> R:
        def column(name: str) -> tuple[Schema | None, Any]:
            if name not in row:
                raise DataError(f"{record.topic} has no column {name}: check table.field.*, or add a predicate")
            return schema and schema.field_schemas[name], row[name]

        config, partition = self.config, None
        route = str(column(config.route_by_field)[1])
        headers = [*record.headers, Header("id", *column(config.table_field_event_id)[::-1])]
        fields = {"payload": self._payload(*column(config.table_field_event_payload))}
        for name, place, *alias in (entry.split(":") for entry in config.table_fields_additional_placement):
            if name in row or config.table_fields_additional_error_on_missing:
                shown, (part, value) = alias[0] if alias else name, column(name)
                headers += [Header(shown, value, part)] * (place == "header")
                fields |= {shown: (part, value)} if place == "envelope" else {}
                partition = value if place == "partition" else partition
        value_schema, value = fields["payload"]
        if value in (None, "") and config.route_tombstone_on_empty_payload:
            value_schema = value = None
        elif len(fields) > 1:
            schemas = {name: part for name, (part, _) in fields.items() if part is not None}
            name = f"{((schema and schema.name) or '').removesuffix('.Value')}.{route}.Value"
            value_schema = struct(schemas, name=name) if len(schemas) == len(fields) else None
            value = {name: part for name, (_, part) in fields.items()}
        if value_schema is not None and config.table_field_event_schema_version:
            value_schema = replace(value_schema, version=column(config.table_field_event_schema_version)[1])
        at_ms = record.value.get("ts_ms")
        if config.table_field_event_timestamp:
            at_ms = _timestamp_ms(*column(config.table_field_event_timestamp))
        key_schema, key = column(config.table_field_event_key)
        found = self._regex.fullmatch(route)
        return record.derive(
            topic=expand(found, config.route_topic_replacement) if found else route,
            partition=partition,
            key=key,
            key_schema=key_schema,
            value=value,
            value_schema=value_schema,
            timestamp_ms=at_ms,
            headers=tuple(headers),
        )

    def _payload(self, schema: Schema | None, value: Any) -> tuple[Schema | None, Any]:
        if not self.config.table_expand_json_payload or not isinstance(value, str):
            return schema, value
        try:
            parsed = json.loads(value)
        except ValueError as error:
            log.warning("an outbox payload stays a string, since it is not JSON: %s", error)
            return schema, value
        keeps_nulls = self.config.table_json_payload_null_behavior != "ignore"
        return described(parsed if keeps_nulls else _without_nulls(parsed), self.config.table_field_event_payload)


def _timestamp_ms(schema: Schema | None, value: Any) -> int | None:
    if isinstance(value, str | datetime):
        return ms_of(parse_datetime(value) if isinstance(value, str) else value)
    logical = LOGICAL.get(schema.name if schema else None)
    unit_ns = logical.unit_ns if logical and logical.kind == "local-timestamp" else MS
    return None if value is None else int(value) * unit_ns // MS
