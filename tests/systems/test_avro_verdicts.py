"""The registry judges generated pairs of Avro schemas as Avro for Java 1.12.1 does."""

from __future__ import annotations

import json
import random
import subprocess
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from ottla.registry.formats.avro import PRIMITIVES, AvroSchema
from ottla.registry.formats.base import SchemaError

pytestmark = pytest.mark.systems

ROOT = Path(__file__).parents[2]
PAIRS = 5_000
NAMES = ("A", "B", "C", "D", "E", "F", "G", "n.A", "n.B", "m.A", "m.C")
DEFAULTS: dict[str, Any] = {"null": None, "boolean": True, "int": 1, "long": 2**40, "double": 0.5, "string": "X"}


class Generator:
    """Two generators with the same seed make the same choices, except for the share `noise` of them."""

    def __init__(self, seed: int, noise: float) -> None:
        self._seed, self._noise, self._random = seed, noise, random.Random(f"{seed} {noise}")

    def pick(self, path: str, *options: Any) -> Any:
        source = self._random if self._random.random() < self._noise else random.Random(f"{self._seed} {path}")
        return source.choice(options)

    def schema(self, path: str = "") -> Any:
        kinds = ["record", "record", "error", "union", "array", "map"] if path.count("/") < 3 else []
        kind = self.pick(path, *kinds, *(["simple"] * 4 + ["enum", "fixed", "decimal"]) * bool(path))
        if kind == "simple":
            return self.pick(f"{path} type", *sorted(PRIMITIVES) * 2, "A", "n.B")
        unused = self.pick(f"{path} unused", {}, {}, {"name": "U", "doc": "d"}, {"size": 1, "namespace": "u", "x": 1})
        if kind == "decimal":
            scale = self.pick(f"{path} scale", 0, 2)
            return {"type": "bytes", "logicalType": kind, "precision": 9, "scale": scale} | unused
        if kind == "union":
            return [self.schema(f"{path}/{i}") for i in range(self.pick(f"{path} branches", 1, 2))]
        if kind in ("array", "map"):
            return {"type": kind, "items" if kind == "array" else "values": self.schema(f"{path}/item")} | unused
        named = {"type": kind, "name": self.pick(f"{path} name", *NAMES)}
        named |= self.pick(f"{path} alias", {}, {"aliases": self._random.sample(NAMES, 4)})
        if kind == "fixed":
            return named | {"size": self.pick(f"{path} size", 1, 2)}
        if kind == "enum":
            symbols = self.pick(f"{path} symbols", ["X"], ["X", "Y"], ["Y", "Z"])
            return named | {"symbols": symbols} | self.pick(f"{path} default", {}, {"default": symbols[0]})
        return named | {"fields": [self.field(f"{path}/{i}", i) for i in range(self.pick(f"{path} size", 0, 1, 2, 3))]}

    def field(self, path: str, index: int) -> dict[str, Any]:
        field = {"name": self.pick(f"{path} field", *[f"a{index}", f"b{index}"] * 20, "a-b"), "type": self.schema(path)}
        if self.pick(f"{path} has default", True, False) and str(field["type"]) in DEFAULTS:
            field["default"] = self.pick(f"{path} value", *[DEFAULTS[field["type"]]] * 30, *DEFAULTS.values())
        # Java's checker raises an error if a field has its own name as an alias.
        alias = self.pick(f"{path} aliases", field["name"], f"a{index}", "b0")
        return field if alias == field["name"] else field | {"aliases": [alias]}


def judge(reader_text: str, writer_text: str) -> str:
    try:
        reader, writer = AvroSchema(reader_text, {}), AvroSchema(writer_text, {})
        reader.validate()
        writer.validate()
    except SchemaError:
        return "INVALID\t"
    return f"{'IN' * bool(reader.cannot_read(writer))}COMPATIBLE\t{reader.canonical}"


def test_verdicts_and_canonical_texts_equal_those_of_java() -> None:
    subprocess.run([ROOT / "tests/systems/install.sh", "avro"], check=True)
    tools = ROOT / ".tools/systems/avro"
    pairs = [[json.dumps(Generator(seed, noise).schema()) for noise in (0.15, 0.0)] for seed in range(PAIRS)]
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{tools}/classes:{tools}/lib/*", "Verdicts"]
    lines = "".join(f"{reader}\t{writer}\n" for reader, writer in pairs)
    java = subprocess.run(command, input=lines, capture_output=True, text=True, check=True).stdout.splitlines()
    different = [(pair, verdict) for pair, verdict in zip(pairs, java, strict=True) if judge(*pair) != verdict]
    assert sorted(different, key=lambda case: len(str(case)))[:3] == []
    assert min(Counter(verdict.split("\t")[0] for verdict in java).values()) > PAIRS / 10
