"""One high-volume producer, then one consumer: Kafka's own perf tools at full speed."""

from __future__ import annotations

import signal
from dataclasses import dataclass, replace

from bench.load import Tools
from bench.scenarios.model import GB, Goal, Scenario, no_worse
from bench.servers import Server

PRODUCED = "produce MiB/s"
PARTITIONS = 6


@dataclass(frozen=True, slots=True, kw_only=True)
class _Records:
    """What one producer writes."""

    count: int
    size_bytes: int
    batch_bytes: int
    compression: str = "none"

    def produce(self, server: Server, tools: Tools, topic: str) -> dict[str, float]:
        properties = ["acks=all", f"batch.size={self.batch_bytes}", "linger.ms=5"]
        properties.append(f"compression.type={self.compression}")
        before = server.cpu_seconds()
        rate = tools.produce(
            server.bootstrap, topic, records=self.count, record_bytes=self.size_bytes, properties=properties
        )
        cpu = server.cpu_seconds() - before
        return {
            PRODUCED: rate * self.size_bytes / 2**20,
            "produce CPU s/GB": cpu / (self.count * self.size_bytes / GB),
        }


def _first_load(name: str, records: _Records, goals: tuple[Goal, ...]) -> Scenario:
    """Measure the first load on a freshly started broker.

    The produce goals were derived from Apache Kafka figures measured this way. The loads of the same names apply the
    same goals to a broker whose JIT has warmed up.
    """

    def run(server: Server, tools: Tools) -> dict[str, float]:
        server.kill(signal.SIGTERM)
        server.start()
        topic = server.fresh(name.replace(" ", "-"))
        tools.create_topic(server.bootstrap, topic, PARTITIONS)
        return records.produce(server, tools, topic)

    def unhindered(server: Server, tools: Tools) -> dict[str, float]:
        return {PRODUCED: run(server, tools)[PRODUCED]}

    return Scenario(f"{name}, first load", run, goals, rounds=3, unhindered=unhindered)


def _produce_and_consume(name: str, records: _Records, goals: tuple[Goal, ...]) -> Scenario:
    def produce(server: Server, tools: Tools, topic: str) -> dict[str, float]:
        tools.create_topic(server.bootstrap, topic, PARTITIONS)
        # Warm-up: a fresh broker's JIT compiles during the first load, which would inflate its cost.
        replace(records, count=records.count // 5).produce(server, tools, topic)
        return records.produce(server, tools, topic)

    def run(server: Server, tools: Tools) -> dict[str, float]:
        topic = server.fresh(name.replace(" ", "-"))
        figures = produce(server, tools, topic)
        before = server.cpu_seconds()
        total = records.count + records.count // 5
        figures["consume MiB/s"] = tools.consume(server.bootstrap, topic, records=total)
        figures["consume CPU s/GB"] = (server.cpu_seconds() - before) / (total * records.size_bytes / GB)
        return figures

    def unhindered(server: Server, tools: Tools) -> dict[str, float]:
        return {PRODUCED: produce(server, tools, server.fresh(name.replace(" ", "-")))[PRODUCED]}

    return Scenario(name, run, goals, rounds=3, unhindered=unhindered)


def _producing(cpu_max: float) -> tuple[Goal, ...]:
    return Goal(PRODUCED, ratio_min=1.8), Goal("produce CPU s/GB", ratio_max=cpu_max)


_CONSUMING = (Goal("consume MiB/s", ratio_min=1.0), Goal("consume CPU s/GB", ratio_max=0.6))
_COMPRESSED = (
    Goal(PRODUCED, ratio_min=1.0),
    Goal("consume MiB/s", ratio_min=1.0),
    *no_worse("produce CPU s/GB", "consume CPU s/GB"),
)
_SMALL = _Records(count=5_000_000, size_bytes=100, batch_bytes=65_536)
_LARGE = _Records(count=1_000_000, size_bytes=1_000, batch_bytes=131_072)

SCENARIOS = (
    _first_load("100 B records", _SMALL, _producing(0.12)),
    _first_load("1000 B records", _LARGE, _producing(0.22)),
    _produce_and_consume("100 B records", _SMALL, (*_producing(0.12), *_CONSUMING)),
    _produce_and_consume("1000 B records", _LARGE, (*_producing(0.22), *_CONSUMING)),
    *(
        _produce_and_consume(f"1000 B records {codec}", replace(_LARGE, count=count, compression=codec), _COMPRESSED)
        for codec, count in (("lz4", 500_000), ("gzip", 150_000), ("zstd", 300_000))
    ),
)
