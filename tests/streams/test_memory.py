"""Time to live, and the memory budget: what keeps state small."""

from __future__ import annotations

import gc
import tracemalloc
from pathlib import Path

import pytest

from ottla.streams import (
    Materialized,
    Processor,
    Record,
    StreamsBuilder,
    StreamsConfig,
    TimeWindows,
    Topology,
    TopologyTestDriver,
    serdes,
    stores,
)
from ottla.streams.records import InputRecord
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.layout import plan_layout
from ottla.streams.runtime.settings import RuntimeSettings
from ottla.streams.runtime.stream_task import StreamTask
from ottla.streams.stores.cache import CacheBudget
from tests.streams.lab import TEXT


@pytest.mark.parametrize("caching", [True, False])
def test_a_row_that_expires_leaves_the_table_and_its_aggregates(caching: bool) -> None:
    builder = StreamsBuilder()
    table = builder.table("teams", Materialized(name="teams", ttl_ms=100, caching=caching), **TEXT)
    table.to_stream().to("rows")
    table.group_by(lambda _, team: (team, team), **TEXT).count().to_stream().to("sizes")
    with TopologyTestDriver(builder.build()) as driver:
        teams, rows = driver.create_input_topic("teams", **TEXT), driver.create_output_topic("rows", **TEXT)
        for key, timestamp in (("ada", 0), ("bob", 10), ("ada", 99), ("cy", 109)):
            teams.pipe_input(key, "red", timestamp)
        assert None not in rows.read_values_to_list()
        teams.pipe_input("dan", "blue", 110)
        assert rows.read_records_to_list() == [Record("bob", None, 110), Record("dan", "blue", 110)]
        teams.pipe_input("cy", None, 111)
        teams.pipe_input("eve", "blue", 209)
        assert rows.read_key_values_to_list() == [("cy", None), ("ada", None), ("eve", "blue")]
        assert driver.create_output_topic("sizes", None, serdes.LONG).read_key_values_to_map() == {"red": 0, "blue": 2}


def test_a_processor_expires_old_entries() -> None:
    class Distinct(Processor[str, int, str, int]):
        def process(self, record: Record[str, int]) -> None:
            if self.context.get_state_store("seen").put_if_absent(record.key, True) is None:
                self.context.forward(record)

    builder = StreamsBuilder().add_state_store(stores.key_value_store("seen", ttl_ms=10))
    builder.stream("in").process(Distinct, "seen").to("out")
    with TopologyTestDriver(builder.build()) as driver:
        for timestamp in range(25):
            driver.create_input_topic("in").pipe_input("a", timestamp, timestamp)
        assert driver.create_output_topic("out").read_values_to_list() == [0, 10, 20]


def test_a_time_to_live_that_would_have_no_effect_is_rejected() -> None:
    with pytest.raises(ValueError, match="needs a store with a name"):
        Materialized(ttl_ms=1)
    with pytest.raises(ValueError, match="at least 1"):
        stores.key_value_store("s", ttl_ms=0)
    windows = StreamsBuilder().stream("in").group_by_key().windowed_by(TimeWindows(size_ms=1))
    with pytest.raises(ValueError, match="windows take retention_ms"):
        windows.count(Materialized(name="s", ttl_ms=1))


@pytest.fixture(autouse=True)
def no_other_instances(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.streams.runtime.environment._memory_limits", {})


def test_the_instances_of_a_process_share_the_lowest_budget(tmp_path: Path) -> None:
    def instance(size: int) -> Environment:
        settings = RuntimeSettings(
            application_id="a", bootstrap_servers="-", state_dir=tmp_path, state_memory_bytes=size
        )
        return Environment(Topology(), StreamsConfig(), settings, on_restored=print, on_remote_shutdown=print)

    def parts(environment: Environment) -> tuple[int, int]:
        environment.size_caches(caches := CacheBudget(0))
        return environment.database_bytes(), caches.max_bytes

    one, two = instance(16_000), instance(8_000)
    assert parts(one) == parts(two) == (2_000, 500)
    two.close()
    assert parts(one) == (8_000, 2_000)
    one.close()


def test_all_tasks_and_stores_stay_in_one_budget(tmp_path: Path) -> None:
    builder = StreamsBuilder()
    grouped = builder.stream("in", **TEXT).group_by_key()
    grouped.count(Materialized(name="cached"))
    grouped.count(Materialized(name="uncached", caching=False))
    topology = builder.build()

    def memory_bytes(budget_bytes: int) -> int:
        """Return Python's memory use after 1800 keys in three tasks, plus the row buffers and SQLite's limit."""
        given = {"application.id": "a", "bootstrap.servers": "-", "state.dir": tmp_path / str(budget_bytes)}
        settings = RuntimeSettings.parse(given | {"state.memory.max.bytes": budget_bytes})
        environment = Environment(topology, StreamsConfig(), settings, on_restored=print, on_remote_shutdown=print)
        environment.layout = plan_layout(topology, environment.config, {"in": 3})
        environment.size_caches(caches := CacheBudget(0))
        tasks = [StreamTask(task_id, environment, "test", {}, caches, len) for task_id in environment.layout.inputs]
        for task in tasks:
            task.run()
        tracemalloc.start()
        try:
            for first in range(0, 600, 100):
                for task in tasks:
                    task.task.inputs.add_records(
                        "in", [InputRecord(n, n, b"%d" % n, bytes(200)) for n in range(first, first + 100)]
                    )
                    task.task.process_many(100)
                    task.task.collector.take_rows()
            gc.collect()
            own = [tracemalloc.Filter(True, "*/streams/*")]
            held = sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces(own).traces)
        finally:
            tracemalloc.stop()
        for task in tasks:
            held -= 1024 * task._database.execute("PRAGMA cache_size", one=True)[0]
            held += sum(engine._rows.size_bytes for engine in task._database._buffered)
            assert [len(list(store.all())) for store in task.task.state.stores.values()] == [600, 600]
            task.close()
        environment.close()
        return held

    assert memory_bytes(300_000) < 300_000 < memory_bytes(1_200_000) < 1_200_000
