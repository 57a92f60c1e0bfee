"""The settings common to all connectors, with the names, groups and order of Kafka Connect 4.3."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal

from ottla._config.definition import (
    ANYTHING,
    BOOLEAN,
    CLASS,
    INT,
    LIST,
    LONG,
    SHORT,
    STRING,
    ConfigError,
    ConfigKey,
    ConfigType,
    Importance,
    Valid,
    Width,
    at_least,
    by_name,
    one_of,
)
from ottla._config.reader import read
from ottla.connect.transform.regex import check_regex

ConnectorKind = Literal["source", "sink"]
_REQUIRED: Final = object()
_UNIQUE: Final = Valid(lambda aliases: None if len(set(aliases)) == len(aliases) else "Duplicate alias provided")


def _name(value: Any) -> str | None:
    if not value.strip():
        return "String may not be empty"
    return None if value.isprintable() else "String may not contain control characters"


class _Group:
    """A factory for the keys of one configuration group."""

    def __init__(self, name: str, *, first: int = 1) -> None:
        self._name, self._order = name, first

    def __call__(
        self,
        name: str,
        kind: ConfigType,
        default: Any,
        importance: Importance,
        width: Width,
        display_name: str,
        documentation: str,
        *,
        valid: Valid = ANYTHING,
        order: int | None = None,
    ) -> ConfigKey:
        if order is not None:
            self._order = order
        self._order += 1
        key = ConfigKey(
            name=name,
            type=kind,
            required=default is _REQUIRED,
            strict=False,
            importance=importance,
            documentation=documentation,
            group=self._name,
            order_in_group=self._order - 1,
            width=width,
            display_name=display_name,
            valid=valid,
        )
        return key if key.required else key._replace(default=key.format(default))


def _common(kind: ConnectorKind) -> Iterator[ConfigKey]:
    key = _Group("Common")
    yield key(
        "name", STRING, _REQUIRED, "HIGH", "MEDIUM", "Connector name", "The connector's name.", valid=Valid(_name)
    )
    text = "The connector: the full name of its class, or the short one."
    yield key("connector.class", STRING, _REQUIRED, "HIGH", "LONG", "Connector class", text)
    text = "The connector version, or a range like [1.0,2.0)."
    yield key("connector.plugin.version", STRING, None, "MEDIUM", "MEDIUM", "Connector version", text)
    text = "The maximum number of tasks."
    yield key("tasks.max", INT, 1, "HIGH", "SHORT", "Tasks max", text, valid=at_least(1))
    text = "Whether a connector that generates more than tasks.max tasks fails."
    yield key("tasks.max.enforce", BOOLEAN, True, "LOW", "SHORT", "Enforce tasks max", text)
    for part in ("Key", "Value", "Header"):
        name = f"{part.lower()}.converter"
        text = f"The converter for record {part.lower()}s. Defaults to the worker's."
        yield key(name, CLASS, None, "LOW", "SHORT", f"{part} converter class", text)
        text = "The version of the converter."
        yield key(f"{name}.plugin.version", STRING, None, "LOW", "SHORT", f"{part} converter version", text)
    text = "Aliases of the transforms that each record goes through, in this order."
    yield _Group("Transforms", first=12)("transforms", LIST, (), "LOW", "LONG", "Transforms", text, valid=_UNIQUE)
    text = "Aliases of the predicates that transforms may name."
    yield _Group("Predicates", first=13)("predicates", LIST, (), "LOW", "LONG", "Predicates", text, valid=_UNIQUE)
    text = "The action to take when a value from a config provider changes."
    valid = one_of("none", "restart")
    yield key("config.action.reload", STRING, "restart", "LOW", "MEDIUM", "Reload Action", text, valid=valid, order=14)


def _errors(kind: ConnectorKind) -> Iterator[ConfigKey]:
    key = _Group("Error Handling")
    text = "The maximum time (ms) to retry a retriable error; -1 for no limit."
    yield key("errors.retry.timeout", LONG, 0, "MEDIUM", "MEDIUM", "Retry Timeout for Errors", text)
    text = "The maximum delay (ms) between retries."
    shown = "Maximum Delay Between Retries for Errors"
    yield key("errors.retry.delay.max.ms", LONG, 60_000, "MEDIUM", "MEDIUM", shown, text)
    text = "none: a failed record fails the task. all: failed records are skipped."
    valid = one_of("none", "all")
    yield key("errors.tolerance", STRING, "none", "MEDIUM", "SHORT", "Error Tolerance", text, valid=valid)
    text = "Whether records that fail are logged."
    yield key("errors.log.enable", BOOLEAN, False, "MEDIUM", "SHORT", "Log Errors", text)
    text = "Whether the keys and values of failed records are logged too."
    yield key("errors.log.include.messages", BOOLEAN, False, "MEDIUM", "SHORT", "Log Error Details", text)
    if kind == "sink":
        yield from _dead_letters(key)


def _dead_letters(key: _Group) -> Iterator[ConfigKey]:
    prefix, shown = "errors.deadletterqueue.", "Dead Letter Queue Topic"
    text = "The dead letter queue topic for failed records. Empty disables it."
    yield key(prefix + "topic.name", STRING, "", "MEDIUM", "MEDIUM", f"{shown} Name", text)
    text = "The replication factor with which the dead letter queue topic is created."
    yield key(prefix + "topic.replication.factor", SHORT, 3, "MEDIUM", "MEDIUM", f"{shown} Replication Factor", text)
    text = "Whether dead letters get headers with the error context."
    name = prefix + "context.headers.enable"
    yield key(name, BOOLEAN, False, "MEDIUM", "MEDIUM", "Enable Error Context Headers", text)


def _source() -> Iterator[ConfigKey]:
    key = _Group("Topic Creation")
    text = "Aliases of the groups of settings for the topics that the worker creates."
    yield key("topic.creation.groups", LIST, (), "LOW", "LONG", "Topic Creation Groups", text, valid=_UNIQUE)
    key = _Group("Exactly Once Support", first=2)
    text = "required: the connector is rejected if it cannot provide exactly-once delivery."
    valid = one_of("required", "requested", any_case=True)
    name = "exactly.once.support"
    yield key(name, STRING, "requested", "MEDIUM", "SHORT", "Exactly once support", text, valid=valid)
    text = "The scope of a transaction: one poll, an interval, or connector-defined."
    valid = one_of("poll", "interval", "connector", any_case=True)
    yield key("transaction.boundary", STRING, "poll", "MEDIUM", "SHORT", "Transaction Boundary", text, valid=valid)
    text = "The duration (ms) of a transaction with transaction.boundary=interval."
    name, shown = "transaction.boundary.interval.ms", "Transaction boundary interval"
    yield key(name, LONG, None, "LOW", "SHORT", shown, text, valid=at_least(0))
    text = "A separate topic for this connector's offsets. Defaults to the worker's."
    yield _Group("offsets.topic")("offsets.storage.topic", STRING, None, "LOW", "LONG", "Offsets topic", text)


def _sink() -> Iterator[ConfigKey]:
    key = _Group("Common", first=4)
    text = "The topics to read, separated by commas; or topics.regex."
    yield key("topics", LIST, (), "HIGH", "LONG", "Topics", text)
    text = "A regular expression: topics whose whole names match are read."
    yield key("topics.regex", STRING, "", "HIGH", "LONG", "Topics regex", text, valid=Valid(check_regex), order=4)


def connector_keys(kind: ConnectorKind) -> tuple[ConfigKey, ...]:
    """Return the keys common to all sources or to all sinks."""
    if kind == "source":
        return (*_common(kind), *_errors(kind), *_source())
    common, errors = tuple(_common(kind)), tuple(_errors("source"))
    return (*common, *errors, *_sink(), *tuple(_errors(kind))[len(errors) :])


SOURCE_DEAD_LETTERS: Final = tuple(_dead_letters(_Group("Error Handling", first=6)))
"""Kafka has a dead letter queue only for sinks. Ottla accepts the same settings for sources."""


def read_common(kind: ConnectorKind, texts: Mapping[str, str]) -> tuple[dict[str, Any], list[ConfigError]]:
    """Parse the common settings, and return the values by key and the errors."""
    keys = by_name((*connector_keys(kind), *(SOURCE_DEAD_LETTERS if kind == "source" else ())))
    given = {name: text for name, key in keys.items() if (text := texts.get(name, key.default)) is not None}
    errors: list[ConfigError] = []
    unset = {name: None for name, key in keys.items() if name not in given and not key.required}
    return unset | read(keys, given, errors=errors), errors
