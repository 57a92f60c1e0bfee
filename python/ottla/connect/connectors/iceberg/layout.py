"""The type of a table's rows, which holds the values of all schemas that have written to it.

Iceberg's schema cannot say it all: it has no field numbers, aliases or defaults. So a table property has the type.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterator
from functools import reduce
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import UNSET, Struct
from msgspec.structs import replace

from ottla._columns.arrow import arrow_type, resolved, resolved_fields, struct_of, type_of_arrow
from ottla._columns.cells import Budget
from ottla._schemas.registry.framing import SchemaId
from ottla._schemas.resolution import BRANCH, counterparts, merged, short_name, unnumbered
from ottla._schemas.types import Field, Type
from ottla.connect.connectors.iceberg.columns import KAFKA_NAMES, Footprint, check_names, conformed, slices
from ottla.connect.connectors.iceberg.fitting import keeps_types
from ottla.connect.connectors.values import UNKNOWN

KINDS_MAX: Final = 100
GUIDS_MAX: Final = 1000
_EMPTY: Final = Type("record", fields=(UNKNOWN,))


class Layout(Struct, frozen=True):
    """The value columns of a table.

    Attributes:
        row: The record with the columns.
        kinds: Each kind of record in the topic, merged over its versions. With one kind, it is `row`.
        ranks: By kind, the rank of its newest schema. By GUID, the rank of that schema.
    """

    row: Type = _EMPTY
    kinds: dict[str, Type] = {}
    ranks: dict[str, int] = {}

    @property
    def columns(self) -> Any:
        return arrow_type(self.row)

    def with_writer(self, writer: Type, schema_id: SchemaId | None = None, timestamp_ms: int = 0) -> Layout:
        """Return a layout that also holds the records of a writer. It has the same `row` object if that suffices.

        Partitions are read in any order, so an older schema can follow a newer one, whose names and types must stay.
        Schemas rank by their ids. One with a GUID ranks by the timestamp of its first record.

        Raises:
            ValueError: A field does not fit its column.
            DataError: The columns would be invalid.
        """
        name, ranks = _kind_of(writer), dict(self.ranks)
        rank = ranks.setdefault(schema_id, timestamp_ms) if isinstance(schema_id, str) else schema_id
        if len(ranks.keys() - self.kinds.keys() - {name}) > GUIDS_MAX:
            raise ValueError(f"the topic has more than {GUIDS_MAX} schemas by GUID: write them with ids")
        old = self.kinds.get(name, writer)
        if rank is not None and rank < ranks.get(name, rank):
            writer = merged(writer, old, strict=True)
        elif rank is not None:
            ranks[name] = rank
        if (new := merged(old, writer, strict=True)) is self.kinds.get(name):
            return self if ranks == self.ranks else replace(self, ranks=ranks)
        if not keeps_types(old, new):
            raise ValueError("a column with a type would become JSON text")
        if len(kinds := self.kinds | {name: _with_earlier_names(new, old)}) > KINDS_MAX:
            raise ValueError(f"the topic has more than {KINDS_MAX} kinds of records")
        found = Layout(_row_of(kinds), kinds, ranks)
        check_names(found.columns)
        return found

    def columns_for(self, writer: Type) -> Type:
        """Return the record whose fields a writer's must fit. Kinds with schemas share a column in any case."""
        name = _kind_of(writer)
        if "" in (name, *self.kinds) and self.kinds.keys() != {name}:
            return unnumbered(self.row)
        return self.kinds.get(name, _EMPTY)

    def rows(self, array: Any, writer: Type) -> Any:
        """Convert a struct column of a writer that this layout holds to `columns`, or raise `ValueError`."""
        kind, budget = self.kinds[_kind_of(writer)], Budget()
        array = resolved(array, writer, kind, budget)
        if len(self.kinds) == 1:
            return array
        label = Field(BRANCH, Type("string"), _name_of(kind) or None)
        fields = (label if field.name == BRANCH else field for field in self.row.fields)
        return resolved(array, kind, replace(self.row, fields=tuple(fields)), budget)

    def names_of(self, writer: Type) -> dict[str, str]:
        """Return the column for each field of a writer."""
        fields = self.kinds[_kind_of(writer)].fields
        return {own.name: field.name for field, own in zip(fields, counterparts(fields, writer), strict=True) if own}

    def part(self, names: Collection[str]) -> Layout:
        """Return a layout with only these columns, for `upgraded` and `sources`."""
        return Layout(replace(self.row, fields=tuple(f for f in self.row.fields if f.name in names) or (UNKNOWN,)))

    def sources(self, old: Layout) -> list[str]:
        """Return the columns of an earlier layout that hold the values of this one's."""
        return [field.name for field in counterparts(self.row.fields, old.row) if field]

    def changed(self, old: Layout) -> list[str]:
        """Return the columns whose values need a conversion from those of an earlier layout."""
        pairs = zip(self.row.fields, counterparts(self.row.fields, old.row), strict=True)
        return [new.name for new, before in pairs if before and arrow_type(before.type) != arrow_type(new.type)]

    def new_defaults(self, old: Layout) -> Iterator[tuple[str, Field]]:
        """Yield the `_type` and the field for each default that a kind has gained, which only its own rows get."""
        if not any(field.name == BRANCH and field.default is not UNSET for field in self.row.fields):
            return
        for name in self.kinds.keys() & old.kinds.keys():
            fields = self.kinds[name].fields
            for field, before in zip(fields, counterparts(fields, old.kinds[name]), strict=True):
                if before is None and field.default not in (UNSET, None):
                    yield _name_of(self.kinds[name]), field

    def upgraded(self, batch: Any, old: Layout, *, has_tombstones: bool = False) -> Iterator[Any]:
        """Convert rows of an earlier layout, buffered or stored. Yield them in parts of bounded size.

        Args:
            batch: The rows, with any of Kafka's columns.
            old: Their layout.
            has_tombstones: A row with only nulls is a tombstone, which gets no defaults.

        Raises:
            ValueError: A value would change.
            DataError: A row would be too large.
        """
        if old.row is self.row:
            yield batch
            return
        defaults, types = list(self.new_defaults(old)), {field.name: field.type for field in self.row.fields}
        old = old if has_tombstones else old.part(self.sources(old))
        for part in slices(batch, Footprint(self.columns)):
            values = conformed(part, pa.schema(old.columns))
            nulls = reduce(pc.and_, (c.is_null() for c in values.columns), pa.repeat(has_tombstones, len(part)))
            array = resolved(
                struct_of(dict(zip(values.schema.names, values.columns, strict=True)), nulls), old.row, self.row
            )
            columns = dict(zip(array.type.names, array.flatten(), strict=True))
            for label, field in defaults:
                default = resolved_fields(array, _EMPTY, (field,), Budget())[field.name]
                default = resolved(default, field.type, types[field.name])
                is_own = pc.equal(columns[BRANCH].fill_null(""), label)
                columns[field.name] = pc.if_else(is_own, default, columns[field.name])
            yield pa.record_batch(columns | {name: part[name] for name in KAFKA_NAMES if name in part.schema.names})

    def note(self, stored: Any) -> dict[str, Any]:
        """Return the table property, given the fields of the table."""
        return {"kinds": msgspec.to_builtins(self.kinds), "ranks": self.ranks, "columns": _checksums(stored)}


def layout_of(note: dict[str, Any], stored: Any) -> Layout:
    """Return the layout of a table. A column that another engine has added or changed has Iceberg's type."""
    now, noted = _checksums(stored), note.get("columns", {})
    foreign = {name for name in now.keys() | noted.keys() if now.get(name) != noted.get(name)}
    kinds = {
        name: replace(kind, fields=tuple(field for field in kind.fields if field.name not in foreign) or (UNKNOWN,))
        for name, kind in msgspec.convert(note.get("kinds", {}), dict[str, Type]).items()
    }
    if added := tuple(
        Field(field.name, type_of_arrow(field.type)) for field in stored if field.name in foreign & now.keys()
    ):
        name = next(iter(kinds)) if len(kinds) == 1 else ""
        kind = kinds.get(name, Type("record"))
        kinds[name] = replace(kind, fields=kind.fields + added)
    return Layout(_row_of(kinds), kinds, note.get("ranks", {})) if kinds else Layout()


def _checksums(stored: Any) -> dict[str, int]:
    return {field.name: zlib.crc32(str(field.type).encode()) for field in stored if field.name not in KAFKA_NAMES}


def _name_of(record: Type) -> str:
    """The root of a JSON Schema has its title as `connect_name`, and a made-up `name`."""
    return short_name(record.name if record.wire else record.connect_name)


def _kind_of(writer: Type) -> str:
    """Fields are matched by name or by number, so a message is never a version of a record."""
    return _name_of(writer) + "#" * any(field.number for field in writer.fields)


def _with_earlier_names(new: Type, old: Type) -> Type:
    """Give each renamed field an alias, by which its column is found if the topic has several kinds of records."""
    pairs = zip(new.fields, counterparts(new.fields, old), strict=True)
    fields = (
        replace(field, aliases=(*field.aliases, before.name))
        if before and before.name not in (field.name, *field.aliases)
        else field
        for field, before in pairs
    )
    return replace(new, fields=tuple(fields))


def _row_of(kinds: dict[str, Type]) -> Type:
    if len(kinds) == 1:
        return next(iter(kinds.values()))
    names = {field.name for kind in kinds.values() for field in kind.fields}

    def shared(kind: Type) -> Type:
        fields = (Field(f.name, f.type, aliases=tuple(n for n in f.aliases if n not in names)) for f in kind.fields)
        return Type("record", fields=tuple(fields))

    row = reduce(lambda old, new: merged(old, new, strict="" in kinds), map(shared, kinds.values()))
    named = list(dict.fromkeys(filter(None, map(_name_of, kinds.values()))))
    if len(named) > 1 and BRANCH not in names:  # the earlier rows are of the first kind
        row = replace(row, fields=(*row.fields, Field(BRANCH, Type("string"), None if "" in kinds else named[0])))
    return row
