"""Internal topics have Kafka's bytes, and a task that is restored from them goes on as if nothing had happened."""

from __future__ import annotations

import gzip
import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from ottla.streams import Processor, Record, StreamsBuilder, TopologyTestDriver, stores
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord, SourceRecord
from tests.streams.compare import CHANGED_BY_KAFKAS_CACHE, cases
from tests.streams.neutral import Case, run

RECORDED = Path(__file__).with_name("internal-topics.json.gz")
"""Golden case -> topic -> keys and values in hex, as Kafka Streams 4.3.1 wrote them in its TopologyTestDriver."""


def by_topic(output: list[Case]) -> dict[str, list[Any]]:
    found = defaultdict(list)
    for record in output:
        found[record["topic"]].append([record["key"], record["value"]])
    for topic, records in found.items():
        if "SUPPRESS" in topic:  # Kafka writes the keys of one commit in the order of a hash set
            records.sort(key=lambda record: record[0])
    return found


def test_changelogs_and_repartition_topics_have_the_bytes_of_kafka_streams() -> None:
    recorded = json.loads(gzip.decompress(RECORDED.read_bytes()))
    golden = {case["case"]: case for case in cases(RECORDED.parent)}
    for name, topics in recorded.items():
        if name not in CHANGED_BY_KAFKAS_CACHE:
            assert by_topic(run(golden[name], internal=True)["output"]) == topics, name


class MovingDriver(TopologyTestDriver):
    """Before each record the task moves: a new one has only the changelogs and the committed times."""

    def pipe_record(self, *record: Any) -> None:
        before = self._task
        if not before.inputs.ready:
            self._task = Task(
                self.topology,
                self.config,
                now_ms=self._now_ms,
                global_stores=before.context.global_stores,
                opened=False,
            )
            for topic in self._task.state.changelogs:
                logged = [InputRecord(0, r.timestamp, r.key, r.value, r.headers) for r in self._records_of(topic)]
                self._task.state.restore(topic, [SourceRecord(topic, 0, each) for each in logged])
            self._task.open()
            self._task.restore_times(before.times())
        super().pipe_record(*record)


def moves_freely(case: Case) -> bool:
    """Schedules and waits restart in a new task, and the driver keeps no source topics."""
    config = case.get("config", {})
    return (
        "punctuate" not in str(case["topology"])
        and "error" not in case
        and "max.task.idle.ms" not in config
        and config.get("topology.optimization", "none") == "none"
    )


@pytest.mark.slow
def test_results_are_the_same_however_often_a_task_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    staying = [(case, run(case, undone=())["output"]) for case in cases() if moves_freely(case)]
    monkeypatch.setattr("tests.streams.neutral.TopologyTestDriver", MovingDriver)
    assert [case["case"] for case, output in staying if run(case, undone=())["output"] != output] == []


def test_a_commit_logs_what_a_later_cache_writes_to_an_earlier_store() -> None:
    class Keep(Processor[str, int, str, int]):
        def process(self, record: Record[str, int]) -> None:
            self.context.get_state_store("last").put(record.key, record.value)

    builder = StreamsBuilder().add_state_store(stores.key_value_store("last", caching=True))
    builder.stream("corrections").process(Keep, "last")
    builder.stream("in").group_by_key().count().to_stream().process(Keep, "last")
    with TopologyTestDriver(builder.build(), {"application.id": "app"}) as driver:
        driver.create_input_topic("in").pipe_input("a", 7)
        assert driver.create_output_topic("app-last-changelog").read_key_values_to_list() == [("a", 1)]
