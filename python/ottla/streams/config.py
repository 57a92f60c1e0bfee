"""The settings of a Streams application, under Kafka's dotted names."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias

from ottla.streams import serdes
from ottla.streams.records import Headers, Record
from ottla.streams.serdes import Serde
from ottla.streams.timestamps import TimestampExtractor

Verdict: TypeAlias = Literal["continue", "fail"]
_Process: TypeAlias = Callable[[Record[Any, Any]], None]
ProcessorWrapper: TypeAlias = Callable[[str, _Process], _Process]
"""Takes a node's name and its function for a record. Returns the function to call instead. After KIP-1112."""


@dataclass(frozen=True, slots=True)
class FailedRecord:
    """What an error handler is told: where it failed, and the record as it was read."""

    node: str
    topic: str | None
    partition: int
    offset: int
    timestamp: int
    headers: Headers
    key: bytes | None
    value: bytes | None


ErrorHandler: TypeAlias = Callable[[FailedRecord, Exception], Verdict]
"""Says whether the application goes on without the record. What it raises ends the application."""


def log_and_fail(failed: FailedRecord, error: Exception) -> Verdict:
    """The application stops."""
    return "fail"


def log_and_continue(failed: FailedRecord, error: Exception) -> Verdict:
    """The record is left out, and counted in `Task.dropped`."""
    return "continue"


_HANDLERS: Final[Mapping[str, ErrorHandler]] = {"log-and-fail": log_and_fail, "log-and-continue": log_and_continue}
_OPTIMIZATIONS: Final = frozenset({"reuse.ktable.source.topics", "merge.repartition.topics", "single.store.self.join"})
_EMIT_AGGREGATES: Final = "__emit.interval.ms.kstreams.windowed.aggregation__"
_EMIT_JOINS: Final = "__emit.interval.ms.kstreams.outer.join.spurious.results.fix__"


def _handler(value: Any) -> ErrorHandler:
    if callable(value):
        return value  # type: ignore[no-any-return]
    if value not in _HANDLERS:
        raise ValueError(f"a function or one of {', '.join(_HANDLERS)} expected, got {value!r}")
    return _HANDLERS[value]


def _optimizations(value: str) -> frozenset[str]:
    names = frozenset(name.strip() for name in value.split(","))
    if names == {"all"}:
        return _OPTIMIZATIONS
    if names == {"none"}:
        return frozenset()
    if not names <= _OPTIMIZATIONS:
        raise ValueError(f"none, all or some of {sorted(_OPTIMIZATIONS)} expected, got {value!r}")
    return names


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsConfig:
    """Read with `StreamsConfig.parse({"application.id": "orders", ...})`."""

    application_id: str = "streams-app"
    default_key_serde: Serde[Any] = serdes.STRING
    default_value_serde: Serde[Any] = serdes.JSON
    default_timestamp_extractor: TimestampExtractor | None = None
    cache_max_bytes: int = 10 * 1024 * 1024
    """What the record caches of a thread may hold; 0 turns them off, so that each update is forwarded."""
    in_memory: bool = False
    """`dsl.store.suppliers.class`: stores that the DSL makes are kept in memory instead of on disk."""
    store_headers: bool = False
    """`dsl.store.format=HEADERS`: stores that the DSL makes keep the headers of records too."""
    optimizations: frozenset[str] = frozenset()
    explicit_names: bool = False
    """`ensure.explicit.internal.resource.naming`: a topology with generated names of stores or topics is refused."""
    dead_letter_topic: str | None = None
    deserialization_handler: ErrorHandler = log_and_fail
    processing_handler: ErrorHandler = log_and_fail
    production_handler: ErrorHandler = log_and_fail
    processor_wrapper: ProcessorWrapper | None = None
    max_task_idle_ms: int = 0
    window_changelog_additional_retention_ms: int = 24 * 60 * 60 * 1000
    emit_aggregates_ms: int = 1000
    """How often Kafka looks for windows that have closed, in wall-clock time. Only with `kafka_exact`."""
    emit_joins_ms: int = 1000
    """How often Kafka looks for records that found no partner. Only with `kafka_exact`."""
    kafka_exact: bool = False
    """Do as Kafka Streams 4.3 does where that loses results: see "Differences" in docs/streams.md."""

    @property
    def keeps_headers(self) -> bool:
        """Whether stores of the DSL do. In Kafka those in memory never do."""
        return self.store_headers and not (self.kafka_exact and self.in_memory)

    @classmethod
    def parse(cls, settings: Mapping[str, Any], *, kafka_exact: bool = False) -> StreamsConfig:
        """Take what concerns Streams; other keys belong to the clients. Raises ValueError, which names the key."""
        values: dict[str, Any] = {"kafka_exact": kafka_exact}
        for key, value in settings.items():
            if key in _READERS:
                name, read = _READERS[key]
                try:
                    values[name] = read(value)
                except (TypeError, ValueError) as error:
                    raise ValueError(f"{key}: {error}") from error
        return cls(**values)


def _flag(value: Any) -> bool:
    text = str(value).lower()
    if text not in ("true", "false"):
        raise ValueError(f"true or false expected, got {value!r}")
    return text == "true"


def _one_of(*names: str) -> Callable[[Any], bool]:
    def read(value: Any) -> bool:
        if str(value).lower() not in names:
            raise ValueError(f"{' or '.join(names)} expected, got {value!r}")
        return str(value).lower() == names[0]

    return read


def read_function(value: Any) -> Callable[..., Any]:
    if not callable(value):
        raise TypeError(f"a function expected, got {value!r}")
    return value  # type: ignore[no-any-return]


def _serde(value: Any) -> Serde[Any]:
    if not isinstance(value, Serde):
        raise TypeError(f"a Serde expected, got {value!r}")
    return value


_READERS: Final[Mapping[str, tuple[str, Callable[[Any], Any]]]] = {
    "application.id": ("application_id", str),
    "default.key.serde": ("default_key_serde", _serde),
    "default.value.serde": ("default_value_serde", _serde),
    "default.timestamp.extractor": ("default_timestamp_extractor", read_function),
    "windowstore.changelog.additional.retention.ms": ("window_changelog_additional_retention_ms", int),
    "statestore.cache.max.bytes": ("cache_max_bytes", int),
    "dsl.store.suppliers.class": ("in_memory", _one_of("in-memory", "rocksdb")),
    "dsl.store.format": ("store_headers", _one_of("headers", "default")),
    "topology.optimization": ("optimizations", _optimizations),
    "ensure.explicit.internal.resource.naming": ("explicit_names", _flag),
    "errors.dead.letter.queue.topic.name": ("dead_letter_topic", str),
    "deserialization.exception.handler": ("deserialization_handler", _handler),
    "processing.exception.handler": ("processing_handler", _handler),
    "production.exception.handler": ("production_handler", _handler),
    "processor.wrapper.class": ("processor_wrapper", read_function),
    "max.task.idle.ms": ("max_task_idle_ms", int),
    "default.deserialization.exception.handler": ("deserialization_handler", _handler),  # Kafka's older names
    "default.production.exception.handler": ("production_handler", _handler),
    _EMIT_AGGREGATES: ("emit_aggregates_ms", int),
    _EMIT_JOINS: ("emit_joins_ms", int),
}

KEYS: Final = frozenset(_READERS)
"""All settings that `StreamsConfig.parse` takes."""
