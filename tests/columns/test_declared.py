"""The forms that `schema=` takes."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, TypedDict

import msgspec
import polars as pl
import pydantic
import pytest

import ottla
from ottla.client.sync import Producer


class Place(TypedDict):
    city: str


@dataclasses.dataclass
class Plain:
    item: str
    price: float | None
    tags: list[str]
    place: Place
    at: datetime


class Model(pydantic.BaseModel):
    name: str = pydantic.Field(alias="item")
    price: float | None
    tags: list[str]
    place: dict[str, str] | None = None


class Packed(msgspec.Struct, rename={"name": "item"}):
    name: str
    price: float | None


class Aliased(pydantic.BaseModel):
    name: str = pydantic.Field(alias="item")


@pytest.fixture
def broker() -> Iterator[Any]:
    """Not `ottla_broker`, which would be the default cluster of all later tests."""
    with ottla.embedded() as embedded:
        yield embedded


def test_every_form_gives_the_same_columns(broker: Any) -> None:
    row = {"item": "tea", "price": 2.0, "tags": ["hot"], "place": {"city": "Prague"}}
    row["at"] = datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC)
    with Producer(broker.bootstrap_servers) as producer:
        producer.send("rows", msgspec.json.encode(row))
    forms = [
        (Plain, 5),
        (pl.DataFrame([row]).schema, 5),
        ({"item": pl.String, "price": pl.Float64}, 2),
        ({"item": str, "price": float}, 2),
        (Packed, 2),
        (Aliased, 1),
    ]
    for schema, columns in forms:
        table = ottla.scan("rows", servers=broker.bootstrap_servers, schema=schema).to_arrow()
        assert table.to_pylist() == [dict(list(row.items())[:columns])], schema


def test_a_dict_field_is_a_map(broker: Any) -> None:
    with Producer(broker.bootstrap_servers) as producer:
        producer.send("rows", b'{"item": "tea", "price": null, "tags": [], "place": {"city": "Prague"}}')
    table = ottla.scan("rows", servers=broker.bootstrap_servers, schema=Model).to_arrow()
    assert table["place"].to_pylist() == [[("city", "Prague")]]


@pytest.mark.parametrize(
    ("schema", "text"), [({"place": object()}, "field 'place'"), ("item", "pass a pyarrow or Polars schema")]
)
def test_an_unsupported_schema_is_rejected_at_once(schema: Any, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        ottla.scan("topic", schema=schema)
