"""Makes random cases in the neutral form, for the real Kafka Streams to judge.

    python -m tests.streams.generate COUNT SEED > cases.jsonl

Put them through Kafka's TopologyTestDriver, and give the directory of its results to test_golden.py in
OTTLA_STREAMS_GOLDEN. A quarter of the cases are the golden topologies with new input and settings. The others are new
topologies, with every operator, parameter and function of the form.
"""

from __future__ import annotations

import json
import random
import sys
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from tests.streams.compare import cases
from tests.streams.neutral import Case

JOINS = ("join", "leftJoin", "outerJoin")
KEYS = ("first", "first", "first", "first", "key", "value", "value-or-null", "mark-or-null")
VALUES = ("mark", "mark-or-null", "mark-or-null", "value", "value-or-null", "key", "first", "boom")
TESTS = ("last<5", "last<5", "not:x", "not:a1")
REDUCERS = ("concat", "max", "concat-x-null")
ADDERS = ("+", "*", "*del")
SETTINGS = {
    "statestore.cache.max.bytes": ("10485760", None),
    "topology.optimization": ("all", "all", "merge.repartition.topics", "reuse.ktable.source.topics", *[None] * 8),
    "dsl.store.suppliers.class": ("in-memory", "in-memory", None),
    "dsl.store.format": ("HEADERS", *[None] * 7),
    "deserialization.exception.handler": ("log-and-continue-deserialization", None, None),
    "processing.exception.handler": ("log-and-continue-processing", None, None),
    "errors.dead.letter.queue.topic.name": ("DLQ", None, None),
    "ensure.explicit.internal.resource.naming": ("true", *[None] * 60),
    "__emit.interval.ms.kstreams.windowed.aggregation__": ("1000", *[None] * 5),
    "__emit.interval.ms.kstreams.outer.join.spurious.results.fix__": ("1000", *[None] * 5),
}


class RandomTopology:
    """A random topology builder. Methods add steps and return the last step's id, which may be an existing one."""

    def __init__(self, chance: random.Random) -> None:
        self.pick = lambda *choices: chance.choice(choices)
        self.steps: list[Case] = []
        self.made: defaultdict[str, list[str]] = defaultdict(list)
        for number in range(self.pick(1, 1, 2)):
            depth = self.pick(1, 2, 2, 3)
            make = self.pick(self.stream, self.stream, self.table, self.table, self.windows)
            last = make(depth) if make == self.stream else self.add("toStream", on=make(depth))
            self.add("to", on=last, topic=f"OUT{number}", name=self.name())

    def add(self, op: str, other: str | None = None, **parameters: Any) -> str:
        step = {"op": op, "id": f"x{len(self.steps)}", "with": other, **parameters}
        self.steps.append({name: value for name, value in step.items() if value is not None})
        return str(step["id"])

    def one_of(self, kind: str, *makers: Callable[[], str]) -> str:
        if not (self.made[kind] and self.pick(0, 0, 0, 1)):
            self.made[kind].append(self.pick(*makers)())
            return self.made[kind][-1]
        return str(self.pick(*self.made[kind]))

    def source(self, op: str, **parameters: Any) -> str:
        is_shared = op == "stream" and self.pick(0, 0, 0, 1)
        return self.add(op, topic="T" if is_shared else f"T{len(self.steps)}", **parameters)

    def name(self, prefix: str = "n") -> str | None:
        return f"{prefix}{len(self.steps)}" if self.pick(0, 0, 0, 1) else None

    def store(self) -> Case | None:
        name = f"S{len(self.steps)}"
        return self.pick(
            None, None, None, {}, *[{"name": name}] * 2, {"name": name, "versioned": self.pick(0, 10, 100)}
        )

    def stream(self, depth: int) -> str:
        pick, add, name = self.pick, self.add, self.name
        if depth <= 0:
            odd = pick({"timestamps": "value"}, {"values": "long"}, *[{}] * 30)
            return self.one_of("stream", lambda: self.source("stream", name=name(), **odd))

        def stream() -> str:
            return self.stream(depth - 1)

        def side() -> str:
            return self.stream(depth - 2)

        def lookup() -> str:
            read = [lambda: self.source("globalTable", store=pick(None, None, self.store()))] * 4
            return self.one_of("global", *read, lambda: self.through(side(), "globalTable"))

        return self.one_of(
            "stream",
            *[lambda: add("toStream", on=self.table(depth - 1))] * 3,
            lambda: add("selectKey", on=add("toStream", on=self.windows(depth - 1)), key=pick("first", "mark")),
            lambda: add(pick("filter", "filterNot"), on=stream(), test=pick(*TESTS), name=name()),
            lambda: add("map", on=stream(), key=pick(*KEYS), value=pick(*VALUES)),
            lambda: add("mapValues", on=stream(), value=pick(*VALUES)),
            lambda: add("selectKey", on=stream(), key=pick(*KEYS), name=name()),
            lambda: add(pick("flatMap", "flatMapValues"), on=stream()),
            lambda: add("repartition", on=stream(), name=name()),
            lambda: self.branch(stream()),
            lambda: self.through(stream(), "stream"),
            *[lambda: self.processed(stream())] * 2,
            lambda: add("merge", side(), on=stream()),
            *[lambda: self.windowed_join(stream(), side())] * 3,
            lambda: add(pick(*JOINS[:2]), self.table(depth - 2), on=stream(), name=name()),
            lambda: add(pick(*JOINS[:2]), self.versioned(), on=stream(), grace=pick(None, 0, 5, 20), name=name()),
            lambda: add(pick(*JOINS[:2]), lookup(), on=stream(), selector=pick(*KEYS)),
        )

    def through(self, on: str, op: str) -> str:
        topic = f"M{len(self.steps)}"
        self.add("to", on=on, topic=topic)
        return self.add(op, topic=topic)

    def versioned(self) -> str:
        store = {"name": f"V{len(self.steps)}", "versioned": self.pick(10, 20, 100, 100)}
        on = self.source("table", store=store)
        return str(self.pick(lambda: on, lambda: on, lambda: self.add("filter", on=on, test="last<5"))())

    def branch(self, on: str) -> str:
        prefix, names = f"p{len(self.steps)}-", self.pick("a", "ab")
        self.add("split", on=on, prefix=prefix, branches=[{"name": n, "test": self.pick(*TESTS)} for n in names])
        self.made["stream"] += [prefix + name for name in (*names, "rest")]
        return self.made["stream"][-self.pick(1, 2)]

    def processed(self, on: str) -> str:
        pick, add, name = self.pick, self.add, f"P{len(self.steps)}"
        does = pick(
            "mark", "values", "punctuate", "punctuate", "stream-time", "versioned-put", "headers-put", "negative"
        )
        if does == "values":
            return add("processValues", on=on, does="mark")
        if does == "punctuate":
            time, interval = pick(("stream", 1), ("stream", 7), ("stream", 30), ("wall", 10), ("wall", 700))
            start, metadata = pick(None, None, 0, 3, 50, 1200), pick(None, None, True)
            return add("process", on=on, does=does, time=time, interval=interval, start=start, metadata=metadata)
        if does == "versioned-put":
            add("addStore", store={"name": name, "versioned": pick(0, 10, 100)})
            put = add("process", on=on, does=does, stores=name)
            return add("merge", put, on=add("process", on=self.stream(0), does="versioned-get", stores=name))
        if does == "headers-put":
            add("addStore", store={"name": name, "headers": True})
            return add("process", on=on, does=does, stores=name)
        return add("process", on=on, does=does)

    def windowed_join(self, on: str, other: str) -> str:
        pick = self.pick
        windows = {"difference": pick(0, 3, 10, 10), "grace": pick(0, 5, 20)}
        windows |= pick(
            {}, {}, {}, {"before": pick(0, 2, 15, -2)}, {"after": pick(0, 2, 15, -2)}, {"before": 1, "after": 6}
        )
        names = {"name": self.name(), "storeName": self.name("s"), "storeNameOnly": self.name("o")}
        return self.add(pick(*JOINS), other, on=on, windows=windows, **names)

    def grouped(self, depth: int) -> str:
        return self.one_of(
            "grouped",
            lambda: self.add("groupByKey", on=self.stream(depth), name=self.name()),
            lambda: self.add("groupBy", on=self.stream(depth), key=self.pick(*KEYS), name=self.name()),
        )

    def cogrouped(self, depth: int) -> str:
        on = self.add("cogroup", on=self.grouped(depth), adder=self.pick(*ADDERS))
        for _ in range(self.pick(0, 1, 1, 2)):
            on = self.add("cogroup", self.grouped(depth - 1), on=on, adder=self.pick("-", *ADDERS))
        return on

    def aggregated(self, on: str, store: Case | None, *, of_table: bool = False) -> str:
        pick = self.pick
        op, how, undo = pick(
            ("count", {}, None),
            ("reduce", {"reducer": pick(*REDUCERS)}, pick(*REDUCERS)),
            ("aggregate", {"adder": pick(*ADDERS)}, pick("-", "-", "*del")),
        )
        return self.add(op, on=on, store=store, subtractor=undo if of_table else None, **how)

    def table(self, depth: int) -> str:
        pick, add, store = self.pick, self.add, self.store
        if depth <= 0:
            return self.one_of("table", lambda: self.source("table", store=store()))

        def table() -> str:
            return self.table(depth - 1)

        def regrouped(on: str, key: str) -> str:
            return self.aggregated(add("groupBy", on=on, key=key, name=self.name()), store(), of_table=True)

        return self.one_of(
            "table",
            lambda: add("toTable", on=self.stream(depth - 1), store=store()),
            lambda: self.through(self.stream(depth - 1), "table"),
            lambda: self.aggregated(self.grouped(depth - 1), store()),
            lambda: add("aggregate", on=self.cogrouped(depth - 1), store=store()),
            lambda: add(pick("filter", "filterNot"), on=table(), test=pick(*TESTS), store=store()),
            lambda: add("mapValues", on=table(), value=pick(*VALUES), store=store()),
            *[lambda: add(pick(*JOINS), table(), on=table(), store=store())] * 2,
            *[lambda: add(pick(*JOINS[:2]), table(), on=table(), foreignKey=pick(*KEYS), store=store())] * 2,
            lambda: regrouped(table(), pick(*KEYS)),
            lambda: regrouped(pick(self.table, self.windows)(depth - 1), "first"),
            lambda: add("suppress", on=table(), timeLimit=pick(*[0, 10, 30] * 6, None), maxRecords=pick(None, 1, 2)),
        )

    def windows(self, depth: int) -> str:
        pick, add = self.pick, self.add
        windows = pick(
            {"size": 10},
            {"size": 10, "advance": pick(1, 4, 5)},
            {"difference": pick(0, 1, 7, 10)},
            {"gap": pick(0, 2, 8)},
        )
        windows |= {"grace": pick(0, 3, 20)}

        def aggregate() -> str:
            is_cogroup = pick(0, 0, 0, 1)
            on = add("windowedBy", on=(self.cogrouped if is_cogroup else self.grouped)(depth - 1), windows=windows)
            name = f"W{len(self.steps)}"
            store = pick(None, None, {"name": name}, {"name": name, "retention": pick(30, 40, 100_000)})
            if is_cogroup:
                return add("aggregate", on=on, store=store)
            return self.aggregated(add("emitOnWindowClose", on=on) if pick(0, 0, 1) else on, store)

        on = self.one_of("windows", aggregate)
        for _ in range(pick(0, 1, 1, 2)):
            on = pick(
                *[lambda on: add("suppress", on=on)] * 3,
                lambda on: add("suppress", on=on, timeLimit=pick(0, 10), maxRecords=pick(None, 2)),
                lambda on: add(pick("filter", "filterNot"), on=on, test=pick(*TESTS)),
                lambda on: add("mapValues", on=on, value=pick(*VALUES), store=pick(*[None] * 5, self.store())),
                lambda on: add(pick(*JOINS), aggregate(), on=on),
            )(on)
        return on


def random_input(chance: random.Random, case: Case) -> list[Case]:
    """Out of order, with equal timestamps, gaps, null keys, tombstones, headers, and the values that functions know."""
    given = [event for event in case.get("input", ()) if "topic" in event]
    sources = [step for step in case["topology"] if step["op"] in ("stream", "table", "globalTable")]
    step_ms = max(4, max((event.get("ts", 0) for event in given), default=0) // 20) * chance.choice((*[1] * 9, 9000))
    rare = [{"value": value} for value in ("x", "del", "none", "bad", "", "é", 7)] + [{"key": ""}, {"key": "ab"}]
    odds = [{}] * 14 + [{"key": None}, {"value": None}, {"value": None}, *chance.sample(rare, 2)]
    events: list[Case] = []
    now = 0
    for _ in range(chance.randint(15, 45)):
        source = chance.choice(sources)
        like = [event for event in given if event["topic"] == source["topic"]]
        now += chance.randint(0, step_ms * chance.choice((1, 1, 1, 1, 8)))
        event = {
            "topic": source["topic"],
            "key": chance.choice(like).get("key") if like else chance.choice("abc"),
            "value": chance.choice(like).get("value") if like else chance.choice("abc") + chance.choice("1379"),
            "ts": max(0, now - chance.choice((0, 0, chance.randint(0, 6 * step_ms)))),
        }
        if "timestamps" in source:
            event["value"] = chance.choice((event["ts"], str(event["ts"]), now, now + 3, -1) * 30 + (None, "a"))
        elif "values" in source:
            event["bytes"] = chance.choice(("12345678", "abcdefgh", "abcdefg1", "short"))
        else:
            event |= chance.choice(odds)
        events.append(event | ({"headers": [["h", str(now)]]} if chance.random() < 0.15 else {}))
        if chance.random() < 0.1:
            events.append({"wall": chance.choice((10, 500, 1000))})
    return events


def main(count: int, seed: int) -> None:
    golden = [case for case in cases() if case.get("error", {}).get("after") != -1]
    for number in range(count):
        chance = random.Random(f"{seed}-{number}")
        case = {"topology": RandomTopology(chance).steps} if number % 4 else golden[number // 4 % len(golden)]
        config = {key: value for key, values in SETTINGS.items() if (value := chance.choice(values))}
        made = {"case": f"g{seed}-{number}", "area": "random", "set": "public", "topology": case["topology"]}
        made |= chance.choice([{}] * 6 + [{"wall": 400}, {"wall": 1001}])
        print(json.dumps(made | {"config": config | case.get("config", {}), "input": random_input(chance, case)}))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
