"""Measure the registry serdes: `python -m bench.serdes [--calls N] [--runs N]`.

It prints the CPU time to write and to read one instance, and its ratio to pydantic's own `model_dump_json` and
`model_validate_json` for the same model. All sides alternate within each run, and medians are shown.
"""

import argparse
import enum
import statistics
import time
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from itertools import repeat
from typing import Any
from uuid import UUID

import msgspec
import pydantic

import ottla
from ottla.client import serializers

BASES = ("pydantic", "dataclass", "msgspec")


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


def instances(base: str) -> dict[str, Any]:
    """Return a flat event and a nested order, as instances of one kind of class."""

    def define(class_name: str, /, **fields: Any) -> Any:
        bases = {"pydantic": (pydantic.BaseModel,), "msgspec": (msgspec.Struct,)}.get(base, ())
        kind = type(class_name, bases, {"__annotations__": fields, "__module__": __name__})
        return dataclass(kind) if base == "dataclass" else kind

    event = define("Event", user=str, page=str, amount=int, price=float, paid=bool)
    customer, item = define("Customer", name=str, country=str), define("Item", sku=str, count=int, price=Decimal)
    items = list[item]  # type: ignore[valid-type]
    order = define("Order", id=UUID, at=datetime, customer=customer, items=items, status=Status, note=str | None)
    return {
        "flat": event(user="user-12345", page="/products/tea", amount=1234, price=12.5, paid=True),
        "nested": order(
            id=UUID("0f8fad5b-d9cb-469f-a165-70867728950e"),
            at=datetime(2026, 1, 2, 3, 4, 5, 678_000, UTC),
            customer=customer(name="Ann Smith", country="DE"),
            items=[item(sku=f"sku-{n}", count=n, price=Decimal("12.50") * n) for n in range(1, 6)],
            status=Status.PAID,
            note=None,
        ),
    }


def loads(url: str) -> dict[tuple[str, str, str], list[tuple[Callable[[Any], Any], Any]]]:
    """Return the function and the argument for writing and for reading, by model, format and kind of class."""
    found = {}
    for base in BASES:
        for model, value in instances(base).items():
            kind = type(value)
            if base == "pydantic":
                text = value.model_dump_json()
                found[model, "own JSON", base] = [(kind.model_dump_json, value), (kind.model_validate_json, text)]
            for format_ in ("avro", "protobuf", "json_schema"):
                serde = getattr(serializers, format_)(url, kind)
                write = serde.serializer_for(f"{model}-{format_}-{base}")
                assert serde.deserialize(write(value)) == value
                found[model, format_, base] = [(write, value), (serde.deserialize, write(value))]
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=5000)
    parser.add_argument("--runs", type=int, default=15)
    options = parser.parse_args()
    with ottla.embedded(registry=True) as broker:
        sides = loads(broker.registry_url)
    costs_us: dict[Any, list[float]] = defaultdict(list)
    for _ in range(options.runs):
        for side, calls in sides.items():
            for direction, (function, argument) in enumerate(calls):
                began_s = time.thread_time()
                deque(map(function, repeat(argument, options.calls)), maxlen=0)
                costs_us[side, direction].append((time.thread_time() - began_s) * 1e6 / options.calls)
    print("| model | format | class | write, µs | ratio | read, µs | ratio |\n|---|---|---|--:|--:|--:|--:|")
    for side in sorted(sides, key=lambda side: side[:2]):
        cells = list(side)
        for direction in (0, 1):
            cost_us, own_us = (
                statistics.median(costs_us[one, direction]) for one in (side, (side[0], "own JSON", "pydantic"))
            )
            cells += f"{cost_us:.2f}", f"{cost_us / own_us:.2f}"
        print("|", " | ".join(cells), "|")


if __name__ == "__main__":
    main()
