"""PURE. The settings that every connector has, as Kafka Connect 4.3 names, groups and orders them."""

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
    """Makes keys of one group."""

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
    text = "Which version of the connector: one, or a range like [1.0,2.0)."
    yield key("connector.plugin.version", STRING, None, "MEDIUM", "MEDIUM", "Connector version", text)
    text = "At most so many tasks share the work."
    yield key("tasks.max", INT, 1, "HIGH", "SHORT", "Tasks max", text, valid=at_least(1))
    text = "Whether a connector that makes more tasks fails."
    yield key("tasks.max.enforce", BOOLEAN, True, "LOW", "SHORT", "Enforce tasks max", text)
    for part in ("Key", "Value", "Header"):
        name = f"{part.lower()}.converter"
        text = f"Between {part.lower()}s and bytes; the worker's where it is not set."
        yield key(name, CLASS, None, "LOW", "SHORT", f"{part} converter class", text)
        text = "Which version of that converter."
        yield key(f"{name}.plugin.version", STRING, None, "LOW", "SHORT", f"{part} converter version", text)
    text = "Aliases of the transforms that each record goes through, in this order."
    yield _Group("Transforms", first=12)("transforms", LIST, (), "LOW", "LONG", "Transforms", text, valid=_UNIQUE)
    text = "Aliases of the predicates that transforms may name."
    yield _Group("Predicates", first=13)("predicates", LIST, (), "LOW", "LONG", "Predicates", text, valid=_UNIQUE)
    text = "What happens when a value of a config provider changes."
    valid = one_of("none", "restart")
    yield key("config.action.reload", STRING, "restart", "LOW", "MEDIUM", "Reload Action", text, valid=valid, order=14)


def _errors(kind: ConnectorKind) -> Iterator[ConfigKey]:
    key = _Group("Error Handling")
    text = "So long (ms) something that may work later is tried again; -1: for ever."
    yield key("errors.retry.timeout", LONG, 0, "MEDIUM", "MEDIUM", "Retry Timeout for Errors", text)
    text = "The longest pause (ms) between two attempts."
    shown = "Maximum Delay Between Retries for Errors"
    yield key("errors.retry.delay.max.ms", LONG, 60_000, "MEDIUM", "MEDIUM", shown, text)
    text = "none: a record that fails fails the task. all: it is left out."
    valid = one_of("none", "all")
    yield key("errors.tolerance", STRING, "none", "MEDIUM", "SHORT", "Error Tolerance", text, valid=valid)
    text = "Whether records that fail are logged."
    yield key("errors.log.enable", BOOLEAN, False, "MEDIUM", "SHORT", "Log Errors", text)
    text = "Whether their keys and values are logged too."
    yield key("errors.log.include.messages", BOOLEAN, False, "MEDIUM", "SHORT", "Log Error Details", text)
    if kind == "sink":
        yield from _dead_letters(key)


def _dead_letters(key: _Group) -> Iterator[ConfigKey]:
    prefix, shown = "errors.deadletterqueue.", "Dead Letter Queue Topic"
    text = "Where records go that fail; nowhere if it is empty."
    yield key(prefix + "topic.name", STRING, "", "MEDIUM", "MEDIUM", f"{shown} Name", text)
    text = "How many replicas that topic gets when it is made."
    yield key(prefix + "topic.replication.factor", SHORT, 3, "MEDIUM", "MEDIUM", f"{shown} Replication Factor", text)
    text = "Whether headers say what happened."
    name = prefix + "context.headers.enable"
    yield key(name, BOOLEAN, False, "MEDIUM", "MEDIUM", "Enable Error Context Headers", text)


def _source() -> Iterator[ConfigKey]:
    key = _Group("Topic Creation")
    text = "Aliases of groups of topics, for settings of topics that the worker makes."
    yield key("topic.creation.groups", LIST, (), "LOW", "LONG", "Topic Creation Groups", text, valid=_UNIQUE)
    key = _Group("Exactly Once Support", first=2)
    text = "required: the connector is refused where it cannot write each record exactly once."
    valid = one_of("required", "requested", any_case=True)
    name = "exactly.once.support"
    yield key(name, STRING, "requested", "MEDIUM", "SHORT", "Exactly once support", text, valid=valid)
    text = "What is one transaction: what one call of the task returns, an interval, or as the connector says."
    valid = one_of("poll", "interval", "connector", any_case=True)
    yield key("transaction.boundary", STRING, "poll", "MEDIUM", "SHORT", "Transaction Boundary", text, valid=valid)
    text = "How long (ms) a transaction by interval is."
    name, shown = "transaction.boundary.interval.ms", "Transaction boundary interval"
    yield key(name, LONG, None, "LOW", "SHORT", shown, text, valid=at_least(0))
    text = "A topic of the connector's own for its offsets; the worker's where it is not set."
    yield _Group("offsets.topic")("offsets.storage.topic", STRING, None, "LOW", "LONG", "Offsets topic", text)


def _sink() -> Iterator[ConfigKey]:
    key = _Group("Common", first=4)
    text = "The topics to read, separated by commas; or topics.regex."
    yield key("topics", LIST, (), "HIGH", "LONG", "Topics", text)
    text = "A regular expression: topics whose whole names match are read."
    yield key("topics.regex", STRING, "", "HIGH", "LONG", "Topics regex", text, valid=Valid(check_regex), order=4)


def connector_keys(kind: ConnectorKind) -> tuple[ConfigKey, ...]:
    """All keys that a source or a sink has besides its own."""
    if kind == "source":
        return (*_common(kind), *_errors(kind), *_source())
    common, errors = tuple(_common(kind)), tuple(_errors("source"))
    return (*common, *errors, *_sink(), *tuple(_errors(kind))[len(errors) :])


SOURCE_DEAD_LETTERS: Final = tuple(_dead_letters(_Group("Error Handling", first=6)))
"""Kafka has dead letters for sinks alone; sources take the same settings here."""


def read_common(kind: ConnectorKind, texts: Mapping[str, str]) -> tuple[dict[str, Any], list[ConfigError]]:
    """Parse the common settings: values by key, and what is wrong."""
    keys = by_name((*connector_keys(kind), *(SOURCE_DEAD_LETTERS if kind == "source" else ())))
    given = {name: text for name, key in keys.items() if (text := texts.get(name, key.default)) is not None}
    errors: list[ConfigError] = []
    unset = {name: None for name, key in keys.items() if name not in given and not key.required}
    return unset | read(keys, given, errors=errors), errors
