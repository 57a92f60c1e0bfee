"""Builds topologies from a language-neutral form with our DSL, runs them, and reports the output.

The form is that of `golden.jsonl.gz`, which the real Kafka Streams ran: a list of steps, each an operator with its
parameters, and named functions.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ottla.streams import (
    BufferConfig,
    FixedKeyProcessor,
    GlobalKTable,
    JoinWindows,
    KGroupedStream,
    KGroupedTable,
    KStream,
    KTable,
    Materialized,
    Processor,
    Record,
    Serde,
    SessionWindowedKStream,
    SessionWindows,
    SlidingWindows,
    StreamJoined,
    StreamsBuilder,
    StreamsConfig,
    StreamsError,
    Suppressed,
    TimeWindows,
    TopologyError,
    TopologyTestDriver,
    UnknownTopicError,
    ValueAndTimestamp,
    Windowed,
    serdes,
    stores,
)
from ottla.streams.dsl.api import (
    CogroupedKStream,
    SessionWindowedCogroupedKStream,
    TimeWindowedCogroupedKStream,
    TimeWindowedKStream,
)
from ottla.streams.errors import ProcessorStateError, SerializationError
from ottla.streams.stores.typed import TimestampedKeyValueStore

Case = dict[str, Any]
Step = Mapping[str, Any]


class IllegalStateException(RuntimeError):
    """What the function "boom" throws. Dead letters name the class as Java does."""


IllegalStateException.__module__ = "java.lang"


# ---- values: text, numbers, and windowed keys, all as JSON ----


def tree(value: Any) -> Any:
    if isinstance(value, Windowed):
        return {"key": tree(value.key), "start": value.window.start, "end": value.window.end}
    return value


def to_json(value: Any) -> bytes:
    return json.dumps(tree(value), separators=(",", ":"), ensure_ascii=False).encode()


JSON = json.JSONDecoder(parse_constant=int)  # NaN and Infinity raise ValueError, so they are treated as text


def parse(data: bytes | None) -> Any:
    if data is None:
        return None
    text = data.decode(errors="replace")
    with suppress(ValueError):
        value, end = JSON.raw_decode(bare := text.lstrip(" \t\r\n"))
        # Jackson ignores trailing text, unless it directly follows a number or a literal such as `true`.
        after = bare[end : end + 1].strip()
        if not after or isinstance(value, str | list | dict) or (bare[0] in "tfn" and not after.isalnum()):
            return value
    return text


def from_json(data: bytes) -> Any:
    value = parse(data)
    return value if isinstance(value, str | int) and not isinstance(value, bool) else to_json(value).decode()


def key_bytes(key: Any) -> bytes:
    """Encode a key. As in Java, null raises a different exception than a wrong type."""
    if key is None:
        raise AttributeError("null, as in Java")
    return str.encode(key)


ANY: Serde[Any] = Serde(to_json, from_json)
KEYS: Serde[Any] = Serde(key_bytes, bytes.decode)


def as_text(value: Any) -> str:
    """Convert a field of a case to text, as Jackson does."""
    return value if isinstance(value, str) else json.dumps(value)


def text(value: Any) -> str:
    """Convert a value to text, as Java does."""
    if value is None:
        return "null"
    if isinstance(value, Windowed):
        return f"[{text(value.key)}@{value.window.start}/{value.window.end}]"
    return str(value)


# ---- the functions that topologies name ----


def function(name: str) -> Callable[[Any, Any], Any]:
    def boom(_: Any, value: Any) -> Any:
        if value == "bad":
            raise IllegalStateException("boom")
        return value

    functions: dict[str, Callable[[Any, Any], Any]] = {
        "key": lambda key, _: key,
        "value": lambda _, value: value,
        "value-or-null": lambda _, value: None if value == "none" else value,
        "first": lambda _, value: None if value is None else text(value)[0],
        "mark": lambda _, value: "m" + text(value),
        "mark-or-null": lambda _, value: None if value is None else "m" + text(value),
        "boom": boom,
    }
    return functions[name]


def predicate(name: str) -> Callable[[Any, Any], bool]:
    kind, wanted = name[:4], name[4:]
    if kind == "not:":
        return lambda _, value: value != wanted
    return lambda _, value: value is not None and text(value)[-1] < name[5]


def larger(old: Any, new: Any) -> Any:
    if old is None or new is None:
        raise AttributeError("null, as in Java")
    return old if text(old) >= text(new) else new


def reducer(name: str) -> Callable[[Any, Any], Any]:
    reducers: dict[str, Callable[[Any, Any], Any]] = {
        "concat": lambda old, new: text(old) + text(new),
        "concat-x-null": lambda old, new: None if new == "x" else text(old) + text(new),
        "max": larger,
    }
    return reducers[name]


def aggregator(name: str) -> Callable[[Any, Any, Any], Any]:
    if name == "*del":
        return lambda _, value, so_far: None if value == "del" else f"{text(so_far)}*{text(value)}"
    return lambda _, value, so_far: f"{text(so_far)}{name}{text(value)}"


def plus(one: Any, other: Any) -> str:
    return f"{text(one)}+{text(other)}"


class Acting(Processor[Any, Any, Any, Any]):
    """The processors that "process" steps name with "does"."""

    def __init__(self, step: Step) -> None:
        self._step = step

    def init(self, context: Any) -> None:
        self.context = context
        step = self._step
        if step["does"] == "punctuate":
            kind = "stream" if step["time"] == "stream" else "wall-clock"
            context.schedule(step["interval"], kind, self._punctuate, start_ms=step.get("start"))

    def _punctuate(self, time: int) -> None:
        value = str(time)
        if "metadata" in self._step:
            topic, partition, offset = self.context.record_metadata
            value += f" Optional[{text(topic)}/{partition}/{offset}]"
        self.context.forward(Record("p", value, time))

    def process(self, record: Record[Any, Any]) -> None:
        context, step = self.context, self._step
        match step["does"]:
            case "punctuate":
                context.forward(record)
            case "mark":
                context.forward(record.with_value("m" + text(record.value)))
            case "negative":
                context.forward(record.with_timestamp(-1))
            case "stream-time":
                times = f"{context.current_stream_time_ms}/{context.current_system_time_ms}"
                context.forward(record.with_value(f"{text(record.value)} at {times}"))
            case "versioned-put":
                valid_to = context.get_state_store(step["stores"]).put(record.key, record.value, record.timestamp)
                context.forward(record.with_value(-(1 << 63) if valid_to is None else valid_to))
            case "versioned-get":
                found = context.get_state_store(step["stores"]).get_as_of(record.key, record.timestamp)
                until = "?" if found is None or found.valid_to is None else found.valid_to
                shown = "none" if found is None else f"{text(found.value)}@{found.timestamp}..{until}"
                context.forward(record.with_value(shown))
            case "headers-put":
                store = context.get_state_store(step["stores"])
                old = store.get(record.key)
                new = (
                    None if record.value is None else ValueAndTimestamp(record.value, record.timestamp, record.headers)
                )
                store.put(record.key, new)
                shown = "none" if old is None else f"{text(old.value)}@{old.timestamp}{shown_headers(old.headers)}"
                context.forward(record.with_value(shown))
            case unknown:
                raise AssertionError(f"unknown processor {unknown}")


class Marking(FixedKeyProcessor[Any, Any, Any]):
    """What "processValues" steps do."""

    def process(self, record: Record[Any, Any]) -> None:
        self.context.forward(record.with_value("m" + text(record.value)))


def shown_headers(headers: Iterable[tuple[str, bytes | None]]) -> str:
    return json.dumps(header_list(headers), separators=(",", ":"), ensure_ascii=False)


def header_list(headers: Iterable[tuple[str, bytes | None]]) -> list[list[str | None]]:
    return [[name, None if content is None else content.decode()] for name, content in headers]


# ---- steps ----


class Building:
    """A topology under construction, with the result of each step so far."""

    def __init__(self, config: StreamsConfig) -> None:
        self.builder = StreamsBuilder(config)
        self.made: dict[str, Any] = {}
        self.last: Any = None

    def take(self, step: Step) -> None:
        on = self.made[step["on"]] if "on" in step else self.last
        self.last = getattr(self, "_" + step["op"])(on, step)
        if "id" in step:
            self.made[step["id"]] = self.last

    def _store(self, step: Step) -> Materialized[Any, Any] | None:
        if "store" not in step:
            return None
        store = step["store"]
        return Materialized(
            name=store.get("name"), history_retention_ms=store.get("versioned"), retention_ms=store.get("retention")
        )

    def _stream(self, _: Any, step: Step) -> Any:
        extractor = (lambda record, _: int(record.value)) if step.get("timestamps") == "value" else None
        values = serdes.LONG if step.get("values") == "long" else None
        return self.builder.stream(
            step["topic"], value_serde=values, timestamp_extractor=extractor, name=step.get("name")
        )

    def _table(self, _: Any, step: Step) -> Any:
        return self.builder.table(step["topic"], self._store(step))

    def _globalTable(self, _: Any, step: Step) -> Any:
        return self.builder.global_table(step["topic"], self._store(step))

    def _addStore(self, _: Any, step: Step) -> Any:
        store = step["store"]
        if "versioned" in store:
            made = stores.versioned_key_value_store(store["name"], store["versioned"], KEYS, ANY)
        else:
            made = stores.timestamped_key_value_store(store["name"], KEYS, ANY, headers="headers" in store)
        self.builder.add_state_store(made)
        return self.last

    def _filter(self, on: Any, step: Step) -> Any:
        store = () if isinstance(on, KStream) else (self._store(step),)
        return on.filter(predicate(step["test"]), *store, name=step.get("name") if isinstance(on, KStream) else None)

    def _filterNot(self, on: Any, step: Step) -> Any:
        store = () if isinstance(on, KStream) else (self._store(step),)
        return on.filter_not(
            predicate(step["test"]), *store, name=step.get("name") if isinstance(on, KStream) else None
        )

    def _map(self, on: Any, step: Step) -> Any:
        key_of, value_of = function(step["key"]), function(step["value"])
        return on.map(lambda key, value: (key_of(key, value), value_of(key, value)))

    def _selectKey(self, on: Any, step: Step) -> Any:
        return on.select_key(function(step["key"]), name=step.get("name"))

    def _mapValues(self, on: Any, step: Step) -> Any:
        store = () if isinstance(on, KStream) else (self._store(step),)
        return on.map_values(function(step["value"]), *store, with_key=True)

    def _flatMapValues(self, on: Any, _: Step) -> Any:
        return on.flat_map_values(lambda value: [] if value is None else list(text(value)))

    def _flatMap(self, on: Any, _: Step) -> Any:
        return on.flat_map(lambda key, value: [] if value is None else [(key, value), (value, key)])

    def _merge(self, on: Any, step: Step) -> Any:
        return on.merge(self.made[step["with"]])

    def _split(self, on: Any, step: Step) -> Any:
        branches = on.split(name=step["prefix"])
        for branch in step["branches"]:
            branches = branches.branch(predicate(branch["test"]), name=branch["name"])
        self.made |= branches.default_branch(name="rest")
        return on

    def _repartition(self, on: Any, step: Step) -> Any:
        return on.repartition(name=step.get("name"))

    def _toTable(self, on: Any, step: Step) -> Any:
        return on.to_table(self._store(step))

    def _toStream(self, on: Any, _: Step) -> Any:
        return on.to_stream()

    def _groupByKey(self, on: Any, step: Step) -> Any:
        return on.group_by_key(key_serde=KEYS, value_serde=ANY, name=step.get("name"))

    def _groupBy(self, on: Any, step: Step) -> Any:
        key_of = function(step["key"])
        selector = key_of if isinstance(on, KStream) else lambda key, value: (key_of(key, value), value)
        return on.group_by(selector, key_serde=KEYS, value_serde=ANY, name=step.get("name"))

    def _cogroup(self, on: Any, step: Step) -> Any:
        if isinstance(on, CogroupedKStream):
            return on.cogroup(self.made[step["with"]], aggregator(step["adder"]))
        return on.cogroup(aggregator(step["adder"]))

    def _windowedBy(self, on: Any, step: Step) -> Any:
        windows, grace = step["windows"], step["windows"].get("grace", 0)
        if "gap" in windows:
            return on.windowed_by(SessionWindows(windows["gap"], grace))
        if "difference" in windows:
            return on.windowed_by(SlidingWindows(windows["difference"], grace))
        return on.windowed_by(TimeWindows(windows["size"], windows.get("advance", windows["size"]), grace))

    def _emitOnWindowClose(self, on: Any, _: Step) -> Any:
        return on.emit_strategy("on-window-close")

    def _count(self, on: Any, step: Step) -> Any:
        return on.count(self._store(step))

    def _reduce(self, on: Any, step: Step) -> Any:
        functions = [reducer(step["reducer"])]
        if isinstance(on, KGroupedTable):
            functions.append(reducer(step["subtractor"]))
        return on.reduce(*functions, self._store(step))

    def _aggregate(self, on: Any, step: Step) -> Any:
        functions: list[Any] = [str]
        if isinstance(on, KGroupedStream | KGroupedTable | TimeWindowedKStream | SessionWindowedKStream):
            functions.append(aggregator(step["adder"]))
        if isinstance(on, KGroupedTable):
            functions.append(aggregator(step["subtractor"]))
        if isinstance(on, SessionWindowedKStream | SessionWindowedCogroupedKStream):
            functions.append(lambda _, one, other: f"{text(one)}|{text(other)}")
        assert len(functions) > 1 or isinstance(on, CogroupedKStream | TimeWindowedCogroupedKStream)
        return on.aggregate(*functions, self._store(step))

    def _join(self, on: Any, step: Step) -> Any:
        return self._joined(on.join, on, step)

    def _leftJoin(self, on: Any, step: Step) -> Any:
        return self._joined(on.left_join, on, step)

    def _outerJoin(self, on: Any, step: Step) -> Any:
        has_outer = type(on) is type(self.made[step["with"]]) and "foreignKey" not in step
        return self._joined(on.outer_join if has_outer else on.left_join, on, step)

    def _joined(self, join: Callable[..., Any], on: Any, step: Step) -> Any:
        other = self.made[step["with"]]
        if isinstance(on, KTable):
            options = {"foreign_key": function_of_value(step["foreignKey"])} if "foreignKey" in step else {}
            return join(other, plus, self._store(step), **options)
        if isinstance(other, KStream):
            windows = step["windows"]
            chosen = JoinWindows(
                windows.get("difference", 0), windows.get("grace", 0), windows.get("before"), windows.get("after")
            )
            name = step.get("name", step.get("storeNameOnly"))
            store_name = step.get("storeName", step.get("storeNameOnly"))
            return join(
                other,
                plus,
                chosen,
                joined=StreamJoined(name=step.get("name"), store_name=store_name) if name or store_name else None,
            )
        if isinstance(other, GlobalKTable):
            return join(other, plus, selector=function(step["selector"]))
        return join(other, plus, grace_ms=step.get("grace"), name=step.get("name"))

    def _suppress(self, on: Any, step: Step) -> Any:
        if "timeLimit" not in step:
            return on.suppress(Suppressed.until_window_closes())
        limit = {"max_records": step["maxRecords"], "emit_early": True} if "maxRecords" in step else {}
        return on.suppress(Suppressed.until_time_limit(step["timeLimit"], BufferConfig(**limit)))

    def _process(self, on: Any, step: Step) -> Any:
        return on.process(lambda: Acting(step), *([step["stores"]] if "stores" in step else []))

    def _processValues(self, on: Any, step: Step) -> Any:
        return on.process_values(Marking, *([step["stores"]] if "stores" in step else []))

    def _to(self, on: Any, step: Step) -> Any:
        on.to(step["topic"], key_serde=ANY, value_serde=ANY, name=step.get("name"))
        return on


def function_of_value(name: str) -> Callable[[Any], Any]:
    chosen = function(name)
    return lambda value: chosen(None, value)


# ---- running ----

VALUES = {
    "log-and-continue-deserialization": "log-and-continue",
    "log-and-continue-processing": "log-and-continue",
    "LogAndContinueExceptionHandler": "log-and-continue",
    "LogAndContinueProcessingExceptionHandler": "log-and-continue",
    "LogAndFailExceptionHandler": "log-and-fail",
    "LogAndFailProcessingExceptionHandler": "log-and-fail",
}
"""The values of settings by their words in cases, or by the names of Kafka's classes."""


DIFFERENCES = {
    "window-close": "Results on window close",
    "late-session": "Late records of a session",
    "old-aggregate": "The old value of an aggregate, without a cache",
    "final-once": "Final results of sessions and sliding windows",
    "late-sliding": "Out-of-order records in sliding windows",
    "unmatched": "Unmatched records in left and outer joins",
    "subscription-hash": "Foreign-key joins with a serde that is not built in",
    "join-edge": "Stream-stream joins without a grace period",
    "triggered-headers": "Headers of results that are triggered by time",
    "store-headers": "`dsl.store.format=HEADERS`",
    "valid-to": "`VersionedRecord.valid_to`",
    "versioned-delete": "A delete with the timestamp of a key's only version",
    "versioned-changelog": "The changelog of a versioned store",
    "unnamed-materialized": "`filter` and `map_values` of a versioned table, with an unnamed `Materialized`",
    "dead-letters": "Dead letters",
    "default-serdes": "Serdes that were not given",
    "unnamed-cogroup": "An unnamed cogroup of several re-keyed streams",
    "table-join": "A join of two tables that both change before a commit",
    "foreign-key-removal": "An inner foreign-key join whose row changes again before its response",
    "window-expiry": "Joins of windowed tables, and windowed cogroups",
    "suppressed-old": "Regrouping after `suppress`",
    "former-value": "The valid update after a skipped update of a table",
    "one-flush": "A cache that is written while another is flushed",
    "failures": "Valid topologies and records",
}
"""The names in `StreamsConfig._kafka_exact`, with their rows under "Differences from Kafka Streams" in the docs."""


def config_of(case: Case, *, undone: Collection[str] = DIFFERENCES) -> StreamsConfig:
    settings = {"application.id": "app", "statestore.cache.max.bytes": 0, "default.key.serde": KEYS}
    settings |= {"default.value.serde": ANY}
    settings |= {"__emit.interval.ms.kstreams.windowed.aggregation__": 0}
    settings |= {"__emit.interval.ms.kstreams.outer.join.spurious.results.fix__": 0}
    for key, value in case.get("config", {}).items():
        settings[key] = VALUES.get(as_text(value).rpartition(".")[2], as_text(value))
    return replace(StreamsConfig.parse(settings), _kafka_exact=frozenset(undone))


def run(case: Case, *, undone: Collection[str] = DIFFERENCES, internal: bool = False) -> Case:
    """Run a case and return its result with Kafka's fields. With `internal`, return the internal topics' bytes.

    `undone` are the differences from Kafka Streams to switch off. With none, it is the code that users run.
    """
    config = config_of(case, undone=undone)
    output: list[Case] = []
    result: Case = {"output": output, "internalTopics": [], "stores": [], "storeContents": {}, "describe": None}
    driver, topology, after = None, None, -1
    try:
        building = Building(config)
        for step in case["topology"]:
            building.take(step)
        topology = building.builder.build()
        driver = TopologyTestDriver(topology, config)
        for after, event in enumerate(case["input"]):
            feed(driver, case, event)
            drain(driver, after, output, internal)
    except Exception as error:
        if driver is not None:
            with suppress(StreamsError):  # only the output written before the failure matters
                driver.advance_wall_clock_time(0)
            drain(driver, after, output, internal)
        result["error"] = {"after": after, "thrown": error, "cause": root(error)}
    if driver is not None and topology is not None:
        result["internalTopics"] = [
            {"name": topic.name, "config": topic.config} for topic in topology.internal_topics(config)
        ]
        result["stores"] = sorted(driver.get_all_state_stores())
        result["storeContents"] = contents(driver)
    if topology is not None:
        result["describe"] = topology.describe()
    return result


def feed(driver: TopologyTestDriver, case: Case, event: Case) -> None:
    if "wall" in event:
        driver.advance_wall_clock_time(event["wall"])
        return
    if "wall" in case:
        driver.advance_wall_clock_time(case["wall"])
    headers = tuple((name, as_text(content).encode()) for name, content in event.get("headers", []))
    topic = driver.create_input_topic(event["topic"], serdes.STRING, serdes.BYTES)
    if "bytes" in event:
        value = event["bytes"].encode()
    else:
        value = None if event["value"] is None else to_json(event["value"])
    key = event.get("key")
    topic.pipe_input(None if key is None else as_text(key), value, event["ts"], headers)


def drain(driver: TopologyTestDriver, after: int, output: list[Case], internal: bool) -> None:
    raw: Serde[Any] = serdes.BYTES
    for topic in sorted(driver.produced_topic_names()):
        if topic.startswith("app-") != internal:
            continue
        for record in driver.create_output_topic(topic, raw, raw).read_records_to_list():
            if internal:
                key, value = (None if data is None else data.hex() for data in record[:2])
                output.append({"topic": topic, "key": key, "value": value})
                continue
            one = {"after": after, "topic": topic, "key": parse(record.key), "value": parse(record.value)}
            one["ts"] = record.timestamp
            if record.headers:
                one["headers"] = header_list(record.headers)
            output.append(one)


def contents(driver: TopologyTestDriver) -> Case:
    found = {}
    for name, store in sorted(driver.get_all_state_stores().items()):
        if isinstance(store, TimestampedKeyValueStore) and not name.startswith("KTABLE-"):
            found[name] = [
                [
                    tree(key),
                    tree(entry.value),
                    entry.timestamp,
                    *([header_list(entry.headers)] if store.keeps_headers else []),
                ]
                for key, entry in store.all()
            ]
    return found


def root(error: BaseException) -> BaseException:
    while error.__cause__ is not None:
        error = error.__cause__
    return error


KINDS: dict[str, tuple[type[BaseException], ...]] = {
    "StreamsException": (StreamsError,),
    "TopologyException": (TopologyError,),
    "ProcessorStateException": (ProcessorStateError,),
    "IllegalArgumentException": (ValueError, UnknownTopicError),
    "IllegalStateException": (IllegalStateException,),
    "InvalidStateStoreException": (StreamsError,),
    "SerializationException": (SerializationError, ValueError),
    "ClassCastException": (TypeError, AttributeError),
    "NullPointerException": (TypeError, AttributeError),
    "StringIndexOutOfBoundsException": (IndexError,),
    "NumberFormatException": (ValueError,),
}
