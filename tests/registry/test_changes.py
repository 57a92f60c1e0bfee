"""Versions, ids, deletion and settings, through the records that a registry would write."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from ottla.registry import changes
from ottla.registry.changes import Change, SchemaRequest
from ottla.registry.errors import RegistryError
from ottla.registry.records import SchemaReference
from ottla.registry.subjects import Subjects

INT, LONG, TEXT = '"int"', '"long"', '"string"'


class Topic:
    """An in-memory model of a registry and its topic."""

    def __init__(self) -> None:
        self.state = Subjects()
        self.log: dict[bytes, bytes | None] = {}

    def apply(self, change: Change) -> Any:
        for key, value in change.records:
            self.state.replay(key, value)
            self.log.pop(key, None)
            self.log[key] = value
        return change.response

    def register(self, subject: str, schema: str, **how: Any) -> tuple[int, int]:
        record = self.apply(changes.register(self.state, subject, SchemaRequest(schema, **how)))
        return record.id, record.version


def refused(code: int, do: Callable[[], object]) -> str:
    with pytest.raises(RegistryError) as caught:
        do()
    assert caught.value.code == code
    return caught.value.message


def test_a_schema_has_one_id_and_each_subject_its_own_versions() -> None:
    topic = Topic()
    assert topic.register("a", INT) == (1, 1)
    assert topic.register("a", INT) == (1, 1)
    assert topic.register("a", LONG) == (2, 2)
    assert topic.register("b", LONG) == (2, 1)


def test_the_compatibility_level_restricts_new_versions() -> None:
    topic = Topic()
    topic.register("a", LONG)
    assert "INT" in refused(409, lambda: topic.register("a", INT)).upper()
    topic.apply(changes.set_config(topic.state, "a", {"compatibility": "forward"}))
    assert topic.register("a", INT) == (2, 2)
    refused(42203, lambda: changes.set_config(topic.state, "a", {"compatibility": "sideways"}))


def test_deletion_takes_two_steps_and_versions_are_not_reused() -> None:
    topic = Topic()
    topic.register("a", INT)
    topic.register("a", LONG)
    refused(40405, lambda: changes.delete_subject(topic.state, "a", permanent=True))
    assert topic.apply(changes.delete_subject(topic.state, "a")) == [1, 2]
    refused(40404, lambda: changes.delete_subject(topic.state, "a"))
    assert topic.state.with_id(1)[0].schema == INT  # data written with this schema stays readable
    assert topic.register("a", TEXT) == (3, 3)
    assert topic.apply(changes.delete_version(topic.state, "a", 1, permanent=True)) == 1
    refused(40403, lambda: topic.state.with_id(1))


def test_a_referenced_schema_cannot_be_deleted() -> None:
    topic = Topic()
    topic.register("n", '{"type": "record", "name": "N", "fields": []}')
    using = '{"type": "record", "name": "U", "fields": [{"name": "n", "type": "N"}]}'
    topic.register("u", using, references=(SchemaReference("N", "n", 1),))
    refused(42206, lambda: changes.delete_subject(topic.state, "n"))
    refused(42201, lambda: topic.register("v", using, references=(SchemaReference("N", "n", 2),)))


def test_a_compacted_topic_gives_the_same_registry() -> None:
    topic = Topic()
    for schema in (INT, LONG):
        topic.register("a", schema)
    topic.apply(changes.delete_version(topic.state, "a", 1))
    topic.apply(changes.set_mode(topic.state, None, {"mode": "readonly"}))
    again = Subjects()
    for key, value in topic.log.items():
        again.replay(key, value)
    assert again == topic.state
    refused(42205, lambda: changes.register(again, "a", SchemaRequest(TEXT)))


def test_records_of_confluents_registry_are_read() -> None:
    state = Subjects()
    key = {"keytype": "SCHEMA", "subject": "orders-value", "version": 1, "magic": 1}
    value = {"subject": "orders-value", "version": 1, "id": 7, "md5": "x", "schema": '"int"', "deleted": False}
    state.replay(json.dumps(key).encode(), json.dumps(value).encode())
    state.replay(b'{"keytype":"NOOP","magic":0}', None)
    state.replay(b'{"keytype":"CONTEXT","tenant":"default","context":".c","magic":0}', b"{}")
    state.replay(b"no json", b"")
    assert [r.id for r in state.of("orders-value")] == [7]
    assert len(state.warnings) == 1


def test_a_reference_to_the_latest_version_keeps_its_number() -> None:
    topic = Topic()
    topic.register("a", '{"type": "enum", "name": "A", "symbols": ["X"]}')
    latest = (SchemaReference("A", "a", -1),)
    assert topic.register("b", '["A"]', references=latest) == (2, 1)
    topic.register("a", '{"type": "enum", "name": "A", "symbols": ["X", "Y"]}')
    (record,) = topic.state.of("b")
    assert record.references == (SchemaReference("A", "a", 1),)
    refused(42206, lambda: changes.delete_version(topic.state, "a", 1))
    refused(42201, lambda: topic.register("c", '["A"]', references=(SchemaReference("A", "missing", -1),)))


def test_numbers_that_no_client_can_write_are_rejected() -> None:
    for field in ("id", "version"):
        refused(422, lambda field=field: SchemaRequest.from_dict({"schema": INT, field: 2**31}))  # type: ignore[misc]
