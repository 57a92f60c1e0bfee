from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest

from ottla._schemas.keys import identity, key_change, shape_of
from ottla._schemas.registry.subjects import subject_for, topic_of
from ottla._schemas.types import Field, Type


@dataclass
class Plain:
    id: int
    region: str | None = None


class Renamed(msgspec.Struct, rename={"number": "id"}):
    number: int


class Aliased(pydantic.BaseModel):
    number: int = pydantic.Field(alias="id")


SAME: list[tuple[bytes, list[Any]]] = [
    (b'{"id":1}', [{"id": 1}, {"region": None, "id": 1.0}, {"id": Decimal("1.00")}, Plain(1), Renamed(1)]),
    (b'{"id":2}', [Aliased(id=2)]),
    (b'{"id":1,"region":"eu"}', [{"region": "eu", "id": 1}, Plain(1, "eu")]),
    (b'{"id":"1"}', [{"id": "1"}]),
    (b'{"id":9007199254740993}', [{"id": 2**53 + 1}]),
    (b'["12.5",null]', [[Decimal("12.50"), None], (Decimal("12.5"), None)]),
    (b"\xc3\xa9", ["é", "é".encode()]),
    (str(UUID(int=1)).encode(), [UUID(int=1), str(UUID(int=1))]),
    (
        b"2026-01-01T00:00:00+00:00",
        [datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, 1, tzinfo=timezone(timedelta(hours=1)))],
    ),
]


@pytest.mark.parametrize(("expected", "keys"), SAME)
def test_identities_are_stable_because_they_are_stored(expected: bytes, keys: list[Any]) -> None:
    assert set(map(identity, keys)) == {expected}


def record(*fields: Field) -> Type:
    return Type("record", fields=fields)


ID, TEXT = Field("id", Type("int")), Type("string", nullable=True)


@pytest.mark.parametrize(
    ("new", "named"),
    [
        (record(Field("id", Type("long", nullable=True), 0)), None),
        (record(Field("region", TEXT, None), ID), None),
        (record(ID, Field("region", TEXT, "eu")), "'region' was added"),
        (record(ID, Field("region", Type("string"))), "'region' was added"),
        (record(Field("order_id", Type("int"), aliases=("id",))), "'id' was replaced by 'order_id'"),
        (record(Field("id", TEXT)), "'id' changed from number to text"),
        (record(), "'id' was removed"),
        (Type("int"), "between a single value and a record"),
    ],
)
def test_changes_of_the_identity_are_named(new: Type, named: str | None) -> None:
    change = key_change(shape_of(record(ID)), shape_of(new))
    assert change is None if named is None else named in str(change)


def test_subjects() -> None:
    assert [subject_for("a-b"), subject_for("a-b", is_key=True)] == ["a-b-value", "a-b-key"]
    assert list(map(topic_of, ["a-b-value", "a-key", "value", "a-b"])) == ["a-b", "a", None, None]
