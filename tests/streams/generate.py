"""Makes random cases in the neutral form, for the real Kafka Streams to judge.

    python -m tests.streams.generate COUNT SEED > cases.jsonl

Put them through Kafka's TopologyTestDriver, and give the directory of its results to test_golden.py in
OTTLA_STREAMS_GOLDEN. Half of the cases are the golden topologies with new input and settings, so every operator has its
turn. The other half are new topologies.
"""

from __future__ import annotations

import json
import random
import sys
from typing import Any

from tests.streams.neutral import Case
from tests.streams.test_golden import cases

JOINS = ("join", "leftJoin", "outerJoin")


class RandomTopology:
    """The methods add steps, and return the id of the last one."""

    def __init__(self, chance: random.Random) -> None:
        self.pick = lambda *choices: chance.choice(choices)
        self.steps: list[Case] = []
        last = self.stream(3) if self.pick(0, 1) else self.add("toStream", on=self.pick(self.table, self.windows)(2))
        self.add("to", on=last, topic="OUT")

    def add(self, op: str, other: str | None = None, **parameters: Any) -> str:
        step = {"op": op, "id": f"x{len(self.steps)}", "with": other, **parameters}
        self.steps.append({name: value for name, value in step.items() if value is not None})
        return str(step["id"])

    def source(self, op: str, **parameters: Any) -> str:
        return self.add(op, topic=f"T{len(self.steps)}", **parameters)

    def store(self) -> Case | None:
        name = f"S{len(self.steps)}"
        return self.pick(None, None, {"name": name}, {"name": name}, {"name": name, "versioned": self.pick(10, 100)})

    def stream(self, depth: int) -> str:
        if depth <= 0:
            return self.source("stream")
        if self.pick(0, 0, 0, 1):
            return self.add("toStream", on=self.table(depth - 1))
        pick, add, on = self.pick, self.add, self.stream(depth - 1)
        windows = {"difference": pick(0, 3, 10), "grace": pick(0, 5, 20)}
        return pick(
            lambda: add(pick("filter", "filterNot"), on=on, test="last<5"),
            lambda: add("map", on=on, key="first", value="mark"),
            lambda: add("mapValues", on=on, value="mark-or-null"),
            lambda: add("selectKey", on=on, key="first"),
            lambda: add("repartition", on=on),
            lambda: add(pick("process", "processValues"), on=on, does="mark"),
            lambda: add("merge", self.stream(depth - 2), on=on),
            lambda: add(pick(*JOINS), self.stream(depth - 2), on=on, windows=windows),
            lambda: add(pick(*JOINS[:2]), self.table(depth - 2), on=on),
            lambda: add(pick(*JOINS[:2]), self.source("globalTable"), on=on, selector="first"),
        )()

    def grouped(self, depth: int) -> str:
        on = self.stream(depth)
        return self.add("groupByKey", on=on) if self.pick(0, 1) else self.add("groupBy", on=on, key="first")

    def aggregated(self, on: str, **parameters: Any) -> str:
        op, how = self.pick(("count", {}), ("reduce", {"reducer": "max"}), ("aggregate", {"adder": "*del"}))
        return self.add(op, on=on, **how, **parameters)

    def table(self, depth: int) -> str:
        pick, add, table, store = self.pick, self.add, lambda: self.table(depth - 1), self.store
        if depth <= 0:
            return self.source("table", store=store())
        return pick(
            lambda: add("toTable", on=self.stream(depth - 1), store=store()),
            lambda: self.aggregated(self.grouped(depth - 1), store=store()),
            lambda: add(pick("filter", "filterNot"), on=table(), test="last<5", store=store()),
            lambda: add("mapValues", on=table(), value="mark", store=store()),
            lambda: add(pick(*JOINS), table(), on=table(), store=store()),
            lambda: add(pick(*JOINS[:2]), table(), on=table(), foreignKey="first", store=store()),
            lambda: add("aggregate", on=add("groupBy", on=table(), key="first"), adder="+", subtractor="-"),
            lambda: add("suppress", on=table(), timeLimit=pick(0, 10), maxRecords=pick(None, 2)),
        )()

    def windows(self, depth: int) -> str:
        pick, add = self.pick, self.add
        windows = pick({"size": 10}, {"size": 10, "advance": 4}, {"difference": pick(1, 7)}, {"gap": pick(2, 8)})
        on = add("windowedBy", on=self.grouped(depth - 1), windows=windows | {"grace": pick(0, 3, 20)})
        final = pick(None, "emitOnWindowClose", "suppress")
        on = self.aggregated(add(final, on=on) if final == "emitOnWindowClose" else on)
        return add(final, on=on) if final == "suppress" else on


def random_input(chance: random.Random, case: Case) -> list[Case]:
    """Out of order, with equal timestamps, gaps, null keys, tombstones and headers."""
    given = [event for event in case.get("input", ()) if "topic" in event]
    sources = [step for step in case["topology"] if step["op"] in ("stream", "table", "globalTable")]
    step_ms = max(4, max((event.get("ts", 0) for event in given), default=0) // 20)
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
        odd = chance.choice(
            [{}] * 14 + [{"key": None}, {"value": None}, {"value": None}, {"headers": [["h", str(now)]]}]
        )
        events.append(event if "timestamps" in source else event | odd)
        if chance.random() < 0.1:
            events.append({"wall": chance.choice((10, 500, 1000))})
    return events


def main(count: int, seed: int) -> None:
    golden = [case for case in cases() if case.get("error", {}).get("after") != -1]
    for number in range(count):
        chance = random.Random(f"{seed}-{number}")
        case = golden[number // 2 % len(golden)] if number % 2 else {"topology": RandomTopology(chance).steps}
        config = {
            "statestore.cache.max.bytes": chance.choice(("0", "10485760")),
            "topology.optimization": chance.choice(("none", "none", "all")),
        }
        if chance.random() < 0.7:
            config["dsl.store.suppliers.class"] = "in-memory"
        made = {"case": f"g{seed}-{number}", "area": "random", "set": "public", "topology": case["topology"]}
        print(json.dumps(made | {"config": config | case.get("config", {}), "input": random_input(chance, case)}))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
