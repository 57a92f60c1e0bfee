"""Every iterator of every store is a snapshot, and one over a file does not hold its rows in memory."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.streams import StreamsConfig, TopologyError, ValueAndTimestamp, Window, Windowed, serdes, stores
from ottla.streams.records import NO_SOURCE
from ottla.streams.runtime.disk import TaskDatabase
from ottla.streams.stores.builders import StoreBuilder, StoreSetup
from ottla.streams.stores.cache import CacheBudget
from ottla.streams.stores.memory import MemoryEngines

ROWS = 600
LATE = 1 << 40
Write = Callable[[Any, int, Any], object]


def key(number: int) -> str:
    return f"\0{number:06}"


def timed(value: Any) -> Any:
    return None if value is None else ValueAndTimestamp(value, 0)


RANGES: list[Callable[[Any], Iterator[Any]]] = [
    lambda store: store.all(),
    lambda store: store.reverse_all(),
    lambda store: store.range(key(0), key(9_999)),
    lambda store: store.reverse_range("", None),
]
FETCHES: list[Callable[[Any], Iterator[Any]]] = [
    lambda store: store.fetch_all(),
    lambda store: store.fetch("k", 0, LATE),
    lambda store: store.fetch("k", 0, LATE, reverse=True),
]
KINDS: dict[str, tuple[StoreBuilder, Write, list[Callable[[Any], Iterator[Any]]]]] = {
    "key-value": (stores.key_value_store("s"), lambda store, n, value: store.put(key(n), value), RANGES),
    "timestamped": (stores.timestamped_key_value_store("s"), lambda s, n, value: s.put(key(n), timed(value)), RANGES),
    "window": (stores.window_store("s", LATE, 1), lambda s, n, value: s.put("k", timed(value), n), FETCHES),
    "aligned": (stores.window_store("s", LATE, 1, aligned=True), lambda s, n, v: s.put("k", timed(v), n), FETCHES),
    "duplicates": (
        stores.window_store("s", LATE, 1, duplicates=True),
        lambda s, n, v: s.put("k", timed(v), n),
        FETCHES,
    ),
    "session": (
        stores.session_store("s", LATE),
        lambda store, n, value: store.put(Windowed("k", Window(n, n)), value),
        [lambda store: store.find_ended(0, LATE), lambda store: store.fetch("k")],
    ),
    "versioned": (stores.versioned_key_value_store("s", LATE), lambda s, n, value: s.put(key(n), value, 1), RANGES[:1]),
    "versions": (
        stores.versioned_key_value_store("s", LATE),
        lambda store, n, value: store.put("k", value, n),
        [lambda store: store.versions("k", 0, LATE)],
    ),
}


def build(builder: StoreBuilder, engines: Any, *, cached: bool) -> Any:
    context = SimpleNamespace(timestamp=0, headers=(), source=NO_SOURCE)
    config = StreamsConfig.parse({"default.value.serde": serdes.STRING})
    return builder.build(StoreSetup(config, context, None, CacheBudget(5_000) if cached else None, engines, "log"))


@pytest.mark.parametrize("place", ["memory", "disk", "cached disk"])
@pytest.mark.parametrize("kind", KINDS)
def test_an_iterator_does_not_see_later_writes(tmp_path: Path, kind: str, place: str) -> None:
    builder, write, scans = KINDS[kind]
    with closing(TaskDatabase(tmp_path)) as database:
        database.resize(100_000)
        engines = MemoryEngines() if place == "memory" else database
        store, model = build(builder, engines, cached="cached" in place), build(builder, MemoryEngines(), cached=False)
        for number in [*range(0, 2 * ROWS, 2), 5, 3]:
            for each in (store, model):
                write(each, number, f"old {number}")
        unread, started = [scan(store) for scan in scans], [scan(store) for scan in scans]
        firsts = [next(each) for each in started]
        for number in range(2 * ROWS + 50):
            write(store, number, "new" if number % 4 else None)
            if number == ROWS:
                database.commit({})
        store.flush()
        database.commit({})
        for scan, one, first, other in zip(scans, unread, firsts, started, strict=True):
            assert list(one) == [first, *other] == list(scan(model))


@pytest.mark.parametrize("kind", ["key-value", "window", "session", "versioned"])
def test_a_scan_of_a_file_holds_a_page_at_a_time(tmp_path: Path, kind: str) -> None:
    builder, write, (scan, *_) = KINDS[kind]
    with closing(TaskDatabase(tmp_path)) as database:
        store = build(builder, database, cached=True)
        for number in range(1_000):
            write(store, number, "x" * 20_000)
        database.commit({})
        write(store, 0, "in the cache")
        tracemalloc.start()
        try:
            count = 0
            for count, _row in enumerate(scan(store), 1):
                if count == 300:
                    write(store, 5_000, "later")
                    store.flush()
                    database.commit({})
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert count == 1_000
    assert peak_bytes < 8 << 20, "the rows have 20 MB"


def test_stores_whose_names_differ_in_case_are_separate(tmp_path: Path) -> None:
    names = ["counts", "Counts", "COUNTS"]
    with closing(TaskDatabase(tmp_path)) as database:
        for name in names:
            database.key_values(name).put(b"", name.encode())
            database.windows(f"{name}-windows", 10).put(b"", 1, name.encode())
        database.commit({})
    with closing(TaskDatabase(tmp_path)) as database:
        for name in reversed(names):
            assert list(database.key_values(name).range(None, None)) == [(b"", name.encode())]
            assert database.windows(f"{name}-windows", 10).get(b"", 1) == name.encode()
        assert len(database.key_values("couNts")) == 0


@pytest.mark.parametrize("name", ["s/expiry", "s by key", "s number", "s+", "nul\0"])
def test_a_store_cannot_take_the_name_of_a_part_of_another(name: str) -> None:
    with pytest.raises(TopologyError, match="cannot be a name"):
        stores.key_value_store(name, logging=False)
