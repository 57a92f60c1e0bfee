"""Draws a topology together with its SQL, and its input.

Every table has the value `{"n": int, "ref": str | None}`, and in SQL the columns `k`, `w`, `n` and `ref`. `w` is the
window as "start-end", or empty.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import Any, NamedTuple, TypeAlias

from ottla.streams import (
    BufferConfig,
    KTable,
    Materialized,
    SessionWindows,
    SlidingWindows,
    StreamsBuilder,
    Suppressed,
    TimeWindows,
    Topology,
    Windowed,
    serdes,
)

PARTITIONS = 3
KEYS = "abfcdg"
"""Two of them fall into each partition."""
DISORDER_MS = 8
"""How far a record may lie before the earlier ones of its topic."""
ENOUGH_GRACE_MS = 10_000_000

_CUSTOM = serdes.Serde(lambda value: serdes.JSON.serialize(value), serdes.JSON.deserialize)  # noqa: PLW0108
"""Streams takes other paths for a serde that is not built in."""

Rows: TypeAlias = dict[tuple[str, str], tuple[int, str | None]]
"""(k, w) -> (n, ref)."""
Windows: TypeAlias = TimeWindows | SlidingWindows | SessionWindows | None


class Input(NamedTuple):
    topic: str
    key: str
    value: dict[str, Any] | None
    timestamp: int


@dataclass
class Relation:
    name: str
    text: str
    """What the step does, for the report of a failure."""
    table: KTable[Any, Any]
    sql: str
    windows: Windows = None
    holds_back: str | None = None
    """A table that emits only some rows: "final" or "updates". Later steps then read what it has emitted."""


@dataclass
class Case:
    seed: int
    topology: Topology
    settings: dict[str, Any]
    relations: list[Relation]
    observed: list[str]
    """The relations that are written to the topic of their name."""
    topics: list[str]
    inputs: list[Input] = field(default_factory=list)

    def describe(self) -> str:
        text = "\n".join(
            [
                f"seed {self.seed}, optimization {self.settings['topology.optimization']}",
                *(f"  {each.name} = {each.text}" for each in self.relations),
            ]
        )
        return re.sub(r" key_serde=None.*?ttl_ms=None,|, logging=True, log_config={}", "", text)


def _row(n: int, ref: str | None = None) -> dict[str, Any]:
    return {"n": n, "ref": ref}


def _joined(left: Any, right: Any) -> dict[str, Any]:
    left, right = left or _row(100), right or _row(1000)
    return _row((3 * left["n"] + right["n"]) % 10_007, right["ref"] or left["ref"])


_JOINED = "(3 * coalesce(l.n, 100) + coalesce(r.n, 1000)) % 10007 n, coalesce(r.ref, l.ref) ref"


def _append(key: Any, value: Any, items: list[int]) -> list[int]:
    items.append(value["n"])
    return items


def _remove(key: Any, value: Any, items: list[int]) -> list[int]:
    items.remove(value["n"])  # raises if a value is subtracted that was never added
    return items


def _extend(key: Any, one: list[int], two: list[int]) -> list[int]:
    one += two
    return one


def _window_key(key: Any, value: Any) -> str:
    return f"{key.key}/{key.window.start}-{key.window.end}" if isinstance(key, Windowed) else f"{key}/"


class _Drawing:
    def __init__(self, random: Random, prefix: str) -> None:
        self.random, self.prefix = random, prefix
        self.settings = {
            "default.value.serde": random.choice([serdes.JSON, serdes.JSON, _CUSTOM]),
            "topology.optimization": random.choice(["none", "none", "all"]),
        }
        self.builder = StreamsBuilder(self.settings)
        self.relations: list[Relation] = []
        self.tables: list[str] = []
        self.streams: dict[str, Any] = {}
        self._stores = 0
        size = random.choice([20, 50])
        self._shape = random.choice([(size, size), (size, size), (size, size // 2), (size, 0), None])
        """The size and advance of all windows. They slide if the advance is 0, and None stands for sessions."""

    def add(self, text: str, table: Any, sql: str, windows: Windows = None, holds_back: str | None = None) -> None:
        self.relations.append(Relation(f"t{len(self.relations)}", text, table, sql, windows, holds_back))

    def store(self, chance: float = 0.3) -> Materialized[Any, Any] | None:
        if self.random.random() >= chance:
            return None
        self._stores += 1
        return Materialized(
            name=f"store-{self._stores}", caching=self.random.random() < 0.6, in_memory=self.random.random() < 0.2
        )

    def pick(self, *, plain: bool = False) -> Relation | None:
        """Prefers the latest relations, which makes deep topologies."""
        found = [each for each in self.relations if not plain or each.windows is None]
        return self.random.choice(found[-2:] + found) if found else None

    def table(self) -> None:
        self.tables.append(topic := f"{self.prefix}table-{len(self.tables)}")
        store = self.store()
        table = (
            self.builder.table(topic, store)
            if self.random.random() < 0.8
            else self.builder.stream(topic).to_table(store)
        )
        last = f"SELECT * FROM input WHERE topic = '{topic}' QUALIFY number = max(number) OVER (PARTITION BY k)"
        self.add(f"table({topic}, {store})", table, f"SELECT k, '' w, n, ref FROM ({last}) WHERE n IS NOT NULL")

    def _grouped(self, *, rekeys: bool) -> tuple[Any, str]:
        topic = f"{self.prefix}stream-{self.random.randrange(2)}"
        if topic not in self.streams:
            self.streams[topic] = self.builder.stream(topic)
        stream, where = self.streams[topic], f"topic = '{topic}'"
        if self.random.random() < 0.3:
            stream, where = stream.filter(lambda _, value: value["n"] % 2 == 0), f"{where} AND n % 2 = 0"
        if rekeys:
            sql = f"SELECT ref k, n, time FROM input WHERE {where} AND ref IS NOT NULL"
            return stream.group_by(lambda _, value: value["ref"]), sql
        return stream.group_by_key(), f"SELECT k, n, time FROM input WHERE {where}"

    def _windowed(self, sql: str, grace_ms: int) -> tuple[Windows, str]:
        if self._shape is None:
            before = "lag(time, 1, time) OVER (PARTITION BY k ORDER BY time)"
            starts = f"SELECT *, (time - {before} > 10)::INT starts FROM ({sql})"
            numbered = f"SELECT *, sum(starts) OVER (PARTITION BY k ORDER BY time) number FROM ({starts})"
            bounds = "min(time) OVER session || '-' || max(time) OVER session"
            sql = f"SELECT k, {bounds} w, n FROM ({numbered}) WINDOW session AS (PARTITION BY k, number)"
            return SessionWindows(inactivity_gap_ms=10, grace_ms=grace_ms), sql
        size, advance = self._shape
        if not advance:
            starts = f"SELECT k, greatest(time - {size}, 0) AS first FROM ({sql}) UNION SELECT k, time + 1 FROM ({sql})"
            within = f"({starts}) JOIN ({sql}) USING (k) WHERE time BETWEEN first AND first + {size}"
            sql = f"SELECT k, first || '-' || (first + {size}) w, n FROM {within}"
            return SlidingWindows(time_difference_ms=size, grace_ms=grace_ms), sql
        first = f"(time // {advance} - back) * {advance}"
        starts = f"SELECT k, n, {first} AS first FROM ({sql}), range({size // advance}) r(back)"
        sql = f"SELECT k, first || '-' || (first + {size}) w, n FROM ({starts}) WHERE first >= 0"
        return TimeWindows(size_ms=size, advance_ms=advance, grace_ms=grace_ms), sql

    def aggregate(self) -> None:
        """The records of a repartition topic come from all partitions, so only a long grace period is enough there."""
        random = self.random
        rekeys, store = random.random() < 0.25, self.store(0.5)
        kind = random.choice(["count", "sum", "list", "cogroup"])
        grouped, sql = self._grouped(rekeys=rekeys)
        if kind == "cogroup":
            other, other_sql = self._grouped(rekeys=rekeys)
            grouped, sql = grouped.cogroup(_append).cogroup(other, _append), f"{sql} UNION ALL {other_sql}"
        windows, holds_back = None, None
        if random.random() < 0.5:
            windows, sql = self._windowed(sql, ENOUGH_GRACE_MS if rekeys else DISORDER_MS + random.choice([1, 30]))
            grouped = grouped.windowed_by(windows)
            if kind != "cogroup" and not rekeys and random.random() < 0.3:
                grouped, holds_back = grouped.emit_strategy("on-window-close"), "final"
        else:
            sql = f"SELECT k, '' w, n FROM ({sql})"
        if kind == "count":
            table, total = grouped.count(store).map_values(_row), "count(*)"
        elif kind == "sum":
            table, total = grouped.reduce(lambda one, two: _row(one["n"] + two["n"]), store), "sum(n)"
            table = table.map_values(lambda value: _row(value["n"]))
        else:
            functions: list[Any] = [list] if kind == "cogroup" else [list, _append]
            functions += [_extend] if isinstance(windows, SessionWindows) else []
            table = grouped.aggregate(*functions, store).map_values(lambda items: _row(sum(items) + len(items)))
            total = "sum(n) + count(*)"
        text = f"{kind}({rekeys=}, {windows}, {holds_back}, {store})"
        sql = f"SELECT k, w, ({total})::BIGINT n, NULL::TEXT ref FROM ({sql}) GROUP BY k, w"
        self.add(text, table, sql, windows, holds_back)

    def filter(self) -> None:
        parent, store = self.pick(), self.store()
        assert parent is not None
        table = parent.table.filter(lambda _, value: value["n"] % 3 != 0, store)
        self.add(f"filter({parent.name}, {store})", table, f"FROM {parent.name} WHERE n % 3 != 0", parent.windows)

    def map(self) -> None:
        parent, store = self.pick(), self.store()
        assert parent is not None
        table = parent.table.map_values(lambda value: _row(value["n"] + 1, KEYS[value["n"] % len(KEYS)]), store)
        sql = f"SELECT k, w, n + 1 n, '{KEYS}'[n % {len(KEYS)} + 1] ref FROM {parent.name}"
        self.add(f"map_values({parent.name}, {store})", table, sql, parent.windows)

    def join(self) -> None:
        left, store, kind = self.pick(), self.store(), self.random.choice(["inner", "left", "outer"])
        assert left is not None
        fitting = [each for each in self.relations if (each.windows is None) == (left.windows is None)]
        right = self.random.choice([each for each in fitting if each is not left] * 4 + [left])
        join = {"inner": left.table.join, "left": left.table.left_join, "outer": left.table.outer_join}[kind]
        how = kind.replace("outer", "full")
        sql = f"SELECT k, w, {_JOINED} FROM {left.name} l {how} JOIN {right.name} r USING (k, w)"
        table = join(right.table, _joined, materialized=store)  # type: ignore[operator]
        self.add(f"{kind} join({left.name}, {right.name}, {store})", table, sql, left.windows)

    def foreign_key_join(self) -> None:
        left, right, store = self.pick(), self.pick(plain=True), self.store()
        if left is None or right is None:
            return
        kind = self.random.choice(["inner", "inner", "left"])
        join: Any = left.table.join if kind == "inner" else left.table.left_join
        table = join(right.table, _joined, materialized=store, foreign_key=lambda value: value["ref"])
        sql = f"SELECT l.k, l.w, {_JOINED} FROM {left.name} l {kind} JOIN {right.name} r ON l.ref = r.k"
        self.add(f"{kind} foreign-key join({left.name}, {right.name}, {store})", table, sql, left.windows)

    def regroup(self) -> None:
        """An emptied group keeps its zero, so a filter removes it."""
        parent, store, kind = self.pick(), self.store(0.5), self.random.choice(["count", "sum", "list"])
        assert parent is not None
        selector, key = self.random.choice(
            [
                (lambda _, value: ("a", value), "'a'"),
                (lambda _, value: (value["ref"] or "b", value), "coalesce(ref, 'b')"),
                (lambda _, value: (KEYS[value["n"] % 3], value), f"'{KEYS}'[n % 3 + 1]"),
            ]
        )
        grouped: Any = parent.table.group_by(selector, key_serde=serdes.STRING, value_serde=serdes.JSON)
        if kind == "count":
            table, total = grouped.count(store), "count(*)"
        elif kind == "sum":
            add, subtract = (
                lambda _, value, total: total + value["n"] + 1,
                lambda _, value, total: total - value["n"] - 1,
            )
            table, total = grouped.aggregate(int, add, subtract, store), "sum(n + 1)"
        else:
            table = grouped.aggregate(list, _append, _remove, store).map_values(lambda items: sum(items) + len(items))
            total = "sum(n + 1)"
        table = table.filter(lambda _, total: total != 0).map_values(_row)
        sql = f"SELECT {key} k, '' w, ({total})::BIGINT n, NULL::TEXT ref FROM {parent.name} GROUP BY 1"
        self.add(f"regroup {kind}({parent.name}, by {key}, {store})", table, sql)

    def suppress(self) -> None:
        parent = self.pick()
        assert parent is not None
        if parent.windows is not None and parent.text.startswith(("count", "sum", "list")):
            suppressed, holds_back = Suppressed.until_window_closes(), "final"
        else:
            limits = BufferConfig(max_records=self.random.choice([1, 3, None]), emit_early=True)
            suppressed, holds_back = Suppressed.until_time_limit(self.random.choice([5, 40]), limits), "updates"
        table = parent.table.suppress(suppressed)
        self.add(f"suppress({parent.name}, {suppressed})", table, f"FROM {parent.name}", parent.windows, holds_back)


def draw(seed: int, prefix: str = "", *, records: int = 120) -> Case:
    """`prefix` precedes the names of all topics. `records` is the most input records."""
    random = Random(seed)
    drawing = _Drawing(random, prefix)
    sources = random.choice([[drawing.table], [drawing.aggregate], [drawing.table, drawing.table, drawing.aggregate]])
    for _ in range(random.randint(1, 3)):
        random.choice(sources)()
    steps = [drawing.join] * 3 + [drawing.foreign_key_join, drawing.regroup] * 2 + [drawing.filter, drawing.map]
    for _ in range(random.randint(1, 5)):
        random.choice([*steps, drawing.suppress] if seed % 4 == 0 else steps)()
    relations = drawing.relations
    observed = [each for each in relations if each is relations[-1] or each.holds_back or random.random() < 0.7]
    for each in observed:
        each.table.to_stream(_window_key).to(prefix + each.name, key_serde=serdes.STRING, value_serde=serdes.JSON)
    topics = [*drawing.tables, *drawing.streams]
    case = Case(seed, drawing.builder.build(), drawing.settings, relations, [each.name for each in observed], topics)

    keys, largest = KEYS[: random.choice([1, 2, 4, 6])], random.choice([2, 9])
    now_ms, deletes = 0, random.choice([0.1, 0.4])
    for _ in range(random.randint(3, records)):
        topic, now_ms = random.choice(topics), now_ms + random.choice([0, 1, 2, 5, 30])
        value = _row(random.randint(1, largest), random.choice([*keys, "missing", "unknown", None]))
        is_deleted = topic in drawing.tables and random.random() < deletes
        timestamp = max(0, now_ms - random.choice([0, 0, DISORDER_MS]))
        case.inputs.append(Input(topic, random.choice(keys), None if is_deleted else value, timestamp))
    return case


def rows_of(records: list[tuple[bytes | None, bytes | None]]) -> Rows:
    """The table that the keys and values of an output topic leave."""
    last = {tuple((key or b"").decode().split("/")): value and serdes.JSON.deserialize(value) for key, value in records}
    return {(key, window): (value["n"], value["ref"]) for (key, window), value in last.items() if value}


def _values(rows: list[tuple[Any, ...]], columns: str) -> str:
    """A query for these rows. `columns` has names and types."""
    named = [column.split() for column in columns.split(", ")]
    texts = [", ".join("NULL" if each is None else repr(each) for each in row) for row in rows or [[None] * len(named)]]
    casts = ", ".join(f"col{number}::{kind} AS {name}" for number, (name, kind) in enumerate(named))
    return f"SELECT {casts} FROM (VALUES ({'), ('.join(texts)})) LIMIT {len(rows)}"


@cache
def _database() -> Any:
    import duckdb  # the instances of `processes` do not need it

    return duckdb.connect(config={"threads": 1})


def differences(case: Case, results: dict[str, Rows]) -> list[str]:
    """One line for each observed table that differs from its query."""
    inputs = [
        (number, topic, key, value and value["n"], value and value["ref"], timestamp)
        for number, (topic, key, value, timestamp) in enumerate(case.inputs)
    ]
    found = []
    with _database().cursor() as cursor:
        columns = "number INT, topic TEXT, k TEXT, n BIGINT, ref TEXT, time BIGINT"
        cursor.execute(f"CREATE TEMP TABLE input AS {_values(inputs, columns)}")
        for each in case.relations:
            cursor.execute(f"CREATE TEMP TABLE {each.name} AS {each.sql}")
            if each.name not in results:
                continue
            rows = cursor.execute(f"SELECT k, w, n, ref FROM {each.name}").fetchall()
            expected, result = {(key, window): (n, ref) for key, window, n, ref in rows}, results[each.name]
            if each.holds_back is not None:
                emitted = _values(
                    [(*key, *value) for key, value in result.items()], "k TEXT, w TEXT, n BIGINT, ref TEXT"
                )
                cursor.execute(f"CREATE OR REPLACE TEMP TABLE {each.name} AS {emitted}")
                expected = result if each.holds_back == "updates" else {key: expected.get(key) for key in result}
            if wrong := sorted(key for key in expected | result if expected.get(key) != result.get(key)):
                shown = ", ".join(f"{key}: {result.get(key)} instead of {expected.get(key)}" for key in wrong[:4])
                found.append(f"{each.name} has {len(wrong)} wrong row(s): {shown}")
    return found
