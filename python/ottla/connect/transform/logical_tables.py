"""Debezium's ByLogicalTableRouter, which sends the changes of several tables with equal columns to one topic."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Annotated

from ottla.connect.api import ConfigError, Setting
from ottla.connect.schema import STRING, Field, PerSchema, Schema
from ottla.connect.transform import R, Transform
from ottla.connect.transform.regex import check_regex, compile_regex, expand


@dataclass(frozen=True, kw_only=True)
class ByLogicalTableRouterConfig:
    reports_unknown = True
    topic_regex: Annotated[str, Setting("A regular expression for the whole topic name.", check=check_regex)]
    topic_replacement: Annotated[str, Setting("The new topic name. `$1` is the first capture group.")]
    key_enforce_uniqueness: Annotated[bool, Setting("Add the original topic's name to the key.")] = True
    key_field_name: Annotated[str, Setting("The name of that field.")] = "__dbz__physicalTableIdentifier"
    key_field_regex: Annotated[str | None, Setting("Matched against the original topic.", check=check_regex)] = None
    key_field_replacement: Annotated[str | None, Setting("The field's value where key.field.regex matches.")] = None

    def __post_init__(self) -> None:
        if self.key_field_regex and not self.key_field_replacement:
            raise ConfigError("key.field.replacement", "key.field.regex needs key.field.replacement")


class _Route:
    """What happens to the records of one topic."""

    def __init__(self, config: ByLogicalTableRouterConfig, topic: str, new_topic: str) -> None:
        self._config, self.topic = config, new_topic
        found = config.key_field_regex and compile_regex(config.key_field_regex).fullmatch(topic)
        self.identifier = expand(found, config.key_field_replacement or "") if found else topic
        self.key_schema, self.value_schema = PerSchema(self._key_schema), PerSchema(self._value_schema)

    def _key_schema(self, schema: Schema) -> Schema:
        added = (Field(self._config.key_field_name, STRING),) * self._config.key_enforce_uniqueness
        return replace(schema, name=self.topic + ".Key", fields=schema.fields + added)

    def _value_schema(self, schema: Schema) -> Schema:
        if "after" not in schema.field_schemas:
            return schema
        fields = (
            Field(f.name, replace(f.schema, name=self.topic + ".Value"))
            if f.name in ("before", "after") and f.schema.fields
            else f
            for f in schema.fields
        )
        return replace(schema, name=self.topic + ".Envelope", fields=tuple(fields))


class ByLogicalTableRouter(Transform[ByLogicalTableRouterConfig]):
    """Renames topics and their schemas, and adds the original topic to the key so that keys stay unique."""

    config_type = ByLogicalTableRouterConfig

    def __init__(self, config: ByLogicalTableRouterConfig) -> None:
        super().__init__(config)
        self._route = lru_cache(maxsize=10_000)(self._route_of)

    def _route_of(self, topic: str) -> _Route | None:
        found = compile_regex(self.config.topic_regex).fullmatch(topic)
        return _Route(self.config, topic, expand(found, self.config.topic_replacement)) if found else None

    def apply(self, record: R) -> R | None:
        if (route := self._route(record.topic)) is None:
            return record
        made = record.derive(topic=route.topic)
        made.value_schema = record.value_schema and route.value_schema(record.value_schema)
        if isinstance(record.key, dict):
            made.key_schema = record.key_schema and route.key_schema(record.key_schema)
            if self.config.key_enforce_uniqueness:
                made.key = {**record.key, self.config.key_field_name: route.identifier}
        return made
