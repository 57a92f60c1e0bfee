"""A flat class skips its validator if its values have their types already. The result must be the validator's."""

import dataclasses
import math
import pickle
from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal, Self
from uuid import UUID

import msgspec
import pydantic
import pytest

from ottla._native import InstanceBuilder
from ottla._schemas.classes.models import Model

VALUES: dict[str, Any] = {"n": 1, "x": 0.5, "flag": True, "text": " A ", "data": b"a", "day": date(2026, 1, 2)}
VALUES |= {"at": datetime(2026, 1, 2, tzinfo=UTC), "id": UUID(int=7), "note": None}


class Flat(pydantic.BaseModel):
    n: int
    x: float
    flag: bool
    text: str
    data: bytes
    day: date
    at: datetime
    id: UUID
    note: str | None = "none given"


class Frozen(Flat, frozen=True, extra="forbid", strict=True):
    pass


FIELDS = [(name, field.annotation) for name, field in Flat.model_fields.items()]
KINDS = [
    Flat,
    Frozen,
    dataclasses.make_dataclass("Plain", FIELDS),
    dataclasses.make_dataclass("Slots", FIELDS, frozen=True, slots=True),
    msgspec.defstruct("Struct", FIELDS),
    msgspec.defstruct("Keywords", FIELDS, kw_only=True, frozen=True),
]


def outcome(convert: Any, values: dict[str, Any]) -> Any:
    try:
        made = convert(dict(values))
    except (pydantic.ValidationError, msgspec.ValidationError):
        return "invalid"
    return type(made), repr(made), made.__getstate__() if isinstance(made, pydantic.BaseModel) else None


def validator(kind: Any) -> Any:
    if issubclass(kind, pydantic.BaseModel):
        return lambda values: kind.model_validate(values, strict=False)
    return lambda values: msgspec.convert(values, kind)


@pytest.mark.parametrize("kind", KINDS)
def test_any_value_in_any_field_gives_what_the_validator_gives(kind: Any) -> None:
    build = Model(kind).from_plain
    assert isinstance(build, InstanceBuilder)
    cases = [VALUES | {name: value} for name in [*VALUES, "other"] for value in [*VALUES.values(), "1", math.inf]]
    cases += [{name: value for name, value in VALUES.items() if name != absent} for absent in VALUES]
    for values in [VALUES, dict(reversed(VALUES.items())), *cases]:
        assert outcome(build, values) == outcome(validator(kind), values), values


def test_instances_share_no_state_and_behave_as_validated_ones() -> None:
    build = Model(Flat).from_plain
    first, second = build(dict(VALUES)), build(dict(VALUES))
    first.n = 2
    first.model_fields_set.clear()
    assert second == Flat(**VALUES) == pickle.loads(pickle.dumps(second)) == second.model_copy(deep=True)
    assert second.model_dump(exclude_unset=True) == VALUES


class Checked(Flat):
    @pydantic.model_validator(mode="after")
    def double(self) -> Self:
        self.n *= 2
        return self


class Private(Flat):
    _seen: int = 3


class Initialized(Flat):
    def __init__(self, **values: Any) -> None:
        super().__init__(**values | {"n": 5})


def changed(name: str, type_: Any) -> list[Any]:
    return [(own, type_ if own == name else usual) for own, usual in FIELDS]


def reject(_: object) -> None:
    raise ValueError("no")


CONSTRAINED = [
    ("n", Annotated[int, pydantic.Field(lt=0)]),
    ("n", Annotated[int, pydantic.AfterValidator(str)]),
    ("n", Literal[2]),
    ("x", pydantic.FiniteFloat),
    ("at", pydantic.NaiveDatetime),
    ("id", pydantic.UUID4),
    ("note", Annotated[str | None, pydantic.BeforeValidator(str)]),
]
CONFIGS: list[Any] = [{"str_strip_whitespace": True}, {"str_to_lower": True}, {"allow_inf_nan": False}]


@pytest.mark.parametrize(
    "kind",
    [
        Checked,
        Private,
        Initialized,
        *(pydantic.create_model("Field", **dict(changed(*pair))) for pair in CONSTRAINED),
        *(pydantic.create_model("Config", __config__=one, **dict(changed("", 0))) for one in CONFIGS),
        pydantic.create_model("Open", __config__={"extra": "allow"}, **dict(changed("", 0))),
        msgspec.defstruct("Meta", changed("n", Annotated[int, msgspec.Meta(lt=0)])),
        msgspec.defstruct("Renamed", FIELDS, rename={"n": "text", "text": "n"}),
        msgspec.defstruct("After", FIELDS, namespace={"__post_init__": reject}),
        dataclasses.make_dataclass("After", FIELDS, namespace={"__post_init__": reject}),
    ],
)
def test_a_class_with_rules_of_its_own_is_always_validated(kind: Any) -> None:
    values = VALUES | {"x": math.inf}
    assert outcome(Model(kind).from_plain, values) == outcome(validator(kind), values)
