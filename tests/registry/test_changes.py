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


def rejected(code: int, do: Callable[[], object]) -> str:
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
    assert "INT" in rejected(409, lambda: topic.register("a", INT)).upper()
    topic.apply(changes.set_config(topic.state, "a", {"compatibility": "forward"}))
    assert topic.register("a", INT) == (2, 2)
    rejected(42203, lambda: changes.set_config(topic.state, "a", {"compatibility": "sideways"}))


def test_deletion_takes_two_steps_and_versions_are_not_reused() -> None:
    topic = Topic()
    topic.register("a", INT)
    topic.register("a", LONG)
    rejected(40405, lambda: changes.delete_subject(topic.state, "a", permanent=True))
    assert topic.apply(changes.delete_subject(topic.state, "a")) == [1, 2]
    rejected(40404, lambda: changes.delete_subject(topic.state, "a"))
    assert topic.state.with_id(1)[0].schema == INT  # data written with this schema stays readable
    assert topic.register("a", TEXT) == (3, 3)
    assert topic.apply(changes.delete_version(topic.state, "a", 1, permanent=True)) == 1
    rejected(40403, lambda: topic.state.with_id(1))


@pytest.mark.parametrize("subject", ["a", ":.other:a"])
def test_the_id_of_a_deleted_schema_is_not_issued_again_after_a_compaction(subject: str) -> None:
    topic, restarted = Topic(), Topic()
    topic.register(subject, INT)
    for permanent in (False, True):
        topic.apply(changes.delete_subject(topic.state, subject, permanent=permanent))
    restarted.apply(Change(None, [(key, value) for key, value in topic.log.items() if value is not None]))
    assert restarted.register(subject, TEXT) == (2, 1)


def test_a_referenced_schema_cannot_be_deleted() -> None:
    topic = Topic()
    topic.register("n", '{"type": "record", "name": "N", "fields": []}')
    using = '{"type": "record", "name": "U", "fields": [{"name": "n", "type": "N"}]}'
    topic.register("u", using, references=(SchemaReference("N", "n", 1),))
    rejected(42206, lambda: changes.delete_subject(topic.state, "n"))
    rejected(42201, lambda: topic.register("v", using, references=(SchemaReference("N", "n", 2),)))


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
    rejected(42205, lambda: changes.register(again, "a", SchemaRequest(TEXT)))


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
    rejected(42206, lambda: changes.delete_version(topic.state, "a", 1))
    rejected(42201, lambda: topic.register("c", '["A"]', references=(SchemaReference("A", "missing", -1),)))


def test_numbers_that_no_client_can_write_are_rejected() -> None:
    for field in ("id", "version"):
        rejected(422, lambda field=field: SchemaRequest.from_dict({"schema": INT, field: 2**31}))  # type: ignore[misc]


def store(topic: Topic, subject: str, version: int, schema_id: int, schema: str, **more: object) -> None:
    """Replay a record that another registry wrote."""
    key = {"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1}
    value = {"subject": subject, "version": version, "id": schema_id, "schema": schema, **more}
    topic.apply(Change(None, [(json.dumps(key).encode(), json.dumps(value).encode())]))


def user(*fields: dict[str, object]) -> str:
    return json.dumps({"type": "record", "name": "U", "fields": fields})


def test_each_context_has_its_own_ids_settings_and_references() -> None:
    topic = Topic()
    store(topic, ":.eu:a", 1, 1, INT)
    rejected(40403, lambda: topic.state.with_id(1))
    assert topic.state.with_id(1, "a")[0].schema == INT  # a consumer knows only the topic's subject
    assert topic.register("z", TEXT) == (1, 1)
    assert [topic.state.with_id(1, subject)[0].schema for subject in ("", ":.eu:", ":.eu:a")] == [TEXT, INT, INT]

    topic.apply(changes.set_config(topic.state, ":.eu:", {"compatibility": "none"}))
    assert topic.register(":.eu:a", TEXT) == (2, 2)
    rejected(409, lambda: topic.register("z", INT))

    topic.register(":.us:n", '{"type": "fixed", "name": "N", "size": 1}')
    topic.register(":.us:u", '["N"]', references=(SchemaReference("N", "n", 1),))
    rejected(42206, lambda: changes.delete_subject(topic.state, ":.us:n"))
    rejected(42211, lambda: changes.delete_context(topic.state, ".us"))
    assert b'{"keytype":"CONTEXT","tenant":"default","context":".us","magic":0}' in topic.log


def test_a_read_only_subject_returns_registered_schemas_and_rejects_changes() -> None:
    topic = Topic()
    topic.register("a", INT)
    topic.apply(changes.set_mode(topic.state, "a", {"mode": "READONLY"}))
    assert topic.register("a", INT) == (1, 1)
    rejected(42205, lambda: topic.register("a", LONG))
    rejected(42205, lambda: changes.set_config(topic.state, "a", {"compatibility": "none"}))
    rejected(42205, lambda: changes.delete_config(topic.state, "a"))


def test_an_import_needs_an_id_and_overwrites_nothing() -> None:
    topic = Topic()
    topic.apply(changes.set_mode(topic.state, None, {"mode": "IMPORT"}))
    assert topic.register("a", INT, id=7, version=3) == (7, 3)
    rejected(42205, lambda: topic.register("a", TEXT))
    rejected(42205, lambda: topic.register("b", TEXT, id=7))
    rejected(42205, lambda: topic.register("a", TEXT, id=8, version=3))


@pytest.mark.parametrize("field", [{"name": "a", "type": "int", "default": "x"}, {"name": "a-b", "type": "int"}])
def test_rules_for_new_schemas_do_not_apply_to_stored_ones(field: dict[str, object]) -> None:
    topic = Topic()
    store(topic, "a", 1, 1, user(field))
    assert topic.register("a", user(field)) == (1, 1)
    assert topic.register("a", user()) == (2, 2)
    rejected(42201, lambda: topic.register("b", user(field)))
    topic.apply(changes.set_config(topic.state, "b", {"validateNewSchemas": False}))
    assert topic.register("b", user(field))[1] == 1


def test_a_check_against_a_version_of_an_unknown_subject_names_the_version() -> None:
    rejected(40402, lambda: changes.test_compatibility(Subjects(), "a", SchemaRequest(INT), "1"))


def test_an_unreadable_stored_schema_does_not_lock_its_subject() -> None:
    topic = Topic()
    store(topic, "a", 1, 1, '{"type": "nothing"}')
    assert "version 1 is invalid" in rejected(409, lambda: topic.register("a", INT))
    topic.apply(changes.set_config(topic.state, "a", {"compatibility": "none"}))
    assert topic.register("a", INT) == (2, 2)


def test_a_schema_with_references_is_found_by_its_inlined_form() -> None:
    topic = Topic()
    named = {"type": "fixed", "name": "N", "size": 1}
    topic.register("n", json.dumps(named))
    topic.register("u", user({"name": "n", "type": "N"}), references=(SchemaReference("N", "n", 1),))
    inlined = user({"name": "n", "type": named})
    record = changes.lookup(topic.state, "u", SchemaRequest(inlined))
    assert record.id == 2
    assert json.loads(topic.state.parsed_record(record).resolved) == json.loads(inlined)


def test_metadata_is_merged_inherited_and_groups_versions() -> None:
    topic = Topic()
    settings = {"compatibilityGroup": "major", "defaultMetadata": {"properties": {"major": "1", "owner": "ann"}}}
    topic.apply(changes.set_config(topic.state, "a", settings))
    topic.register("a", INT)
    rejected(409, lambda: topic.register("a", '"bytes"'))
    second = {"metadata": {"properties": {"major": "2"}}}
    assert topic.register("a", '"bytes"', extra=second) == topic.register("a", '"bytes"', extra=second) == (2, 2)
    assert topic.register("a", TEXT) == (3, 3)
    assert topic.state.version("a", 3).extra == {"metadata": {"properties": {"major": "2", "owner": "ann"}}}
    rejected(422, lambda: changes.set_config(topic.state, "a", {"defaultMetadata": "x"}))


def test_a_stored_guid_is_kept() -> None:
    topic, guid = Topic(), "11111111-2222-3333-4444-555555555555"
    store(topic, "a", 1, 1, INT, guid=guid)
    topic.apply(changes.delete_version(topic.state, "a", 1))
    topic.register("b", INT)
    assert [record.subject for record in topic.state.with_guid(guid)] == ["a", "b"]


def test_the_latest_version_can_be_deleted_repeatedly() -> None:
    topic = Topic()
    topic.register("a", INT)
    topic.register("a", LONG)
    assert [topic.apply(changes.delete_version(topic.state, "a", -1)) for _ in range(2)] == [2, 1]
    rejected(40401, lambda: changes.delete_version(topic.state, "a", -1))
