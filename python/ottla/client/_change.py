"""`Change`, the value of a captured table's topic, and its serdes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

if TYPE_CHECKING:
    from ottla._schemas.classes.models import Model
    from ottla._schemas.registry.lookup import Schemas
    from ottla._schemas.types import Type

Row = TypeVar("Row")
Functions = tuple[Callable[[Any], bytes], Callable[[bytes], Any]]


@dataclass(frozen=True, kw_only=True)
class Change(Generic[Row]):
    """A change to a row of a captured table, in Debezium's envelope: `Topic("shop.public.orders", Change[OrderRow])`.

    `Row` is a class with the columns that you need, or `dict`. A deletion is followed by a tombstone, a record whose
    value is `None`. `Topic.rows` reads only the rows. Changes are equal if `op` and the rows are. See docs/schemas.md.

    Attributes:
        op: `"r"` for a row that a snapshot has read, `"c"` for an insertion, `"u"` for an update, `"d"` for a deletion,
            and `"t"` for the truncation of the table, which has no key and no rows.
        before: The row before an update or a deletion. PostgreSQL logs it only with `REPLICA IDENTITY FULL`. Otherwise
            an update has `None`. So has a deletion, unless its key with nulls or zeros in the other columns fits `Row`.
        after: The row after the change. `None` for a deletion and a truncation.
        source: The origin, such as `table`, `lsn`, `snapshot`, and `ts_ms` for the time of the change in the database.
        ts_ms: When the connector processed the change, in Unix milliseconds.
    """

    op: Literal["r", "c", "u", "d", "t"]
    before: Row | None = None
    after: Row | None = None
    source: Mapping[str, Any] = field(default_factory=dict[str, Any], compare=False)
    ts_ms: int | None = field(default=None, compare=False)


def change_functions(model: Model, schemas: Callable[[], Schemas], *, only_rows: bool) -> Functions:
    """Return the serializer, which writes the envelope as JSON without schemas, and the deserializer."""
    from ottla._schemas.classes.captured import reader
    from ottla._schemas.keys import fields_of
    from ottla._schemas.values import to_json

    def plain(row: Any) -> Any:
        if row is not None:
            model.check(row)
        return fields_of(row)

    def write(change: Any) -> bytes:
        if only_rows:
            return to_json({"after": plain(change), "op": "r"})
        if not isinstance(change, Change):
            raise TypeError(f"Change[{model.name}] expected, got {type(change).__name__}")
        rows = {"before": plain(change.before), "after": plain(change.after)}
        return to_json(rows | {"source": dict(change.source), "op": change.op, "ts_ms": change.ts_ms})

    return write, reader(schemas, partial(_plan, model, only_rows))


def _plan(model: Model, only_rows: bool, written: Type | None) -> Callable[[Any], Any]:
    from ottla._schemas.classes.captured import converter, is_unavailable, part_of

    convert = converter(part_of(written, "after"), model)

    def omitted(row: Mapping[str, Any]) -> list[str]:
        return [name for name, value in row.items() if is_unavailable(value) and model.reads(name)]

    def after_of(event: Any) -> Any:
        if type(event) is not dict or event.get("op") not in ("r", "c", "u", "d", "t"):
            raise ValueError(f"the value is no change event. Read flattened rows as Topic(name, {model.name})")
        if (row := event.get("after")) is None:
            if event["op"] not in "dt":
                raise ValueError(f"the change event with op={event['op']!r} has no row in `after`")
            return None
        if type(row) is not dict:
            raise ValueError("the change event's `after` is no row of columns")
        if names := omitted(row):
            raise ValueError(
                f"the column {names[0]!r} has the placeholder for a large value that the database's log omits. Run "
                f"ALTER TABLE ... REPLICA IDENTITY FULL, or remove the column from {model.name}. Ottla's connector "
                "writes it if the row was deleted before the update was read: the record can then be skipped"
            )
        return convert(row)

    def before_of(row: Any, op: str) -> Any:
        if type(row) is not dict or omitted(row):
            return None
        is_partial = op == "d" or None in row.values()  # a log may have only the key, and nulls or zeros for the rest
        try:
            return convert(row)
        except ValueError:
            if is_partial:
                return None
            raise

    def row_of(event: Any) -> Any:
        if (row := after_of(event)) is None and event["op"] == "t":
            raise ValueError(
                "the table was truncated, and the event does not name the deleted rows. Use DELETE on this table, or "
                "read the topic as Change"
            )
        return row

    def change_of(event: Any) -> Change[Any]:
        after, before, source = after_of(event), before_of(event.get("before"), event["op"]), event.get("source") or {}
        return Change(op=event["op"], before=before, after=after, source=source, ts_ms=event.get("ts_ms"))

    return row_of if only_rows else change_of


def key_functions(model: Model, schemas: Callable[[], Schemas]) -> Functions:
    """Return the functions for a captured table's keys. Equal keys are written as equal JSON objects."""
    from ottla._schemas.classes.captured import key_plan, reader
    from ottla._schemas.keys import identity

    is_column = model.kind is not dict and model.type.kind != "record"

    def write(key: Any) -> bytes:
        model.check(key)
        return identity({"id": key} if is_column else key)

    return write, reader(schemas, partial(key_plan, model))
