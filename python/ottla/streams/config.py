"""The settings of a Streams application, under Kafka's dotted names."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields, replace
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from ottla._config.definition import BOOLEAN, CLASS, LONG, STRING, ConfigKey, ConfigType, Valid, by_name, one_of
from ottla._config.reader import read
from ottla.client.lowlevel import Binder, Service
from ottla.streams import serdes
from ottla.streams.records import Headers, Record
from ottla.streams.serdes import Serde
from ottla.streams.timestamps import TimestampExtractor
from ottla.streams.topics import bound

if TYPE_CHECKING:
    from ottla._schemas.registry.lookup import Schemas
    from ottla._schemas.registry.memory import MemorySchemas

Verdict: TypeAlias = Literal["continue", "fail"]
_Process: TypeAlias = Callable[[Record[Any, Any]], None]
ProcessorWrapper: TypeAlias = Callable[[str, _Process], _Process]
"""Takes a node's name and its per-record function, and returns the function to call instead. See KIP-1112."""


@dataclass(frozen=True, slots=True)
class FailedRecord:
    """The context that an error handler receives. See Kafka's `ErrorHandlerContext` (KIP-1033).

    Attributes:
        node: The name of the node that failed.
        topic: The topic of the input record; None if there is no input record.
        partition: The partition of the input record.
        offset: The offset of the input record.
        timestamp: The timestamp of the record in process, in milliseconds since the Unix epoch.
        headers: The headers of the input record.
        key: The serialized key, as it was read.
        value: The serialized value, as it was read.
    """

    node: str
    topic: str | None
    partition: int
    offset: int
    timestamp: int
    headers: Headers
    key: bytes | None
    value: bytes | None


ErrorHandler: TypeAlias = Callable[[FailedRecord, Exception], Verdict]
"""Decides whether the application skips a failed record. An exception in the handler stops the application."""


def log_and_fail(failed: FailedRecord, error: Exception) -> Verdict:
    """Stop the application. This is the default error handler."""
    return "fail"


def log_and_continue(failed: FailedRecord, error: Exception) -> Verdict:
    """Skip the record. A running application counts it in `Streams.status`, and logs a summary once a minute."""
    return "continue"


_HANDLERS: Final[Mapping[str, ErrorHandler]] = {"log-and-fail": log_and_fail, "log-and-continue": log_and_continue}
_OPTIMIZATIONS: Final = frozenset({"reuse.ktable.source.topics", "merge.repartition.topics", "single.store.self.join"})


def setting(name: str, kind: ConfigType, default: Any, documentation: str, **options: Any) -> Any:
    """Define a dataclass field together with its key. `options` are other attributes of the `ConfigKey`."""
    # Numbers may be floats, text is not trimmed, and Python objects take the place of Java's classes.
    options.setdefault("parser", {LONG: int, STRING: str, CLASS: lambda value: value}.get(kind))
    key = ConfigKey(name, kind, documentation=documentation, strict=False, **options)
    if isinstance(default, str | int):
        key, default = key._replace(default=key.format(default)), key.parse(default)
    return field(default=default, metadata={"key": key})


def keys_of(settings_type: Any) -> dict[str, ConfigKey]:
    """Return the keys of the fields that were defined with `setting`."""
    return by_name(each.metadata["key"]._replace(field=each.name) for each in fields(settings_type) if each.metadata)


FUNCTION: Final = Valid(lambda value: None if callable(value) else "Value must be a function", "a function")
_SERDE: Final = Valid(lambda value: None if isinstance(value, Serde) else "Value must be a Serde", "a Serde")


def _handler(stage: str, *aliases: str) -> Any:
    def parse(value: Any) -> Any:
        if not callable(value) and value not in _HANDLERS:
            raise ValueError(f"Value must be a function or one of: {', '.join(_HANDLERS)}")
        return value if callable(value) else _HANDLERS[value]

    text = f"Handles {stage} errors: log-and-fail, log-and-continue or an ErrorHandler."
    return setting(f"{stage}.exception.handler", CLASS, "log-and-fail", text, parser=parse, aliases=aliases)


def _optimizations(value: object) -> frozenset[str]:
    names = frozenset(name.strip() for name in str(value).split(","))
    if names == {"all"}:
        return _OPTIMIZATIONS
    if names == {"none"}:
        return frozenset()
    if not names <= _OPTIMIZATIONS:
        raise ValueError(f"Value must be none, all or a list of: {', '.join(sorted(_OPTIMIZATIONS))}")
    return names


def switch(name: str, off: str, on: str, documentation: str, *, any_case: bool = True) -> Any:
    """Define a boolean field for a setting with two values, of which `off` is the default."""
    valid = one_of(off, on, any_case=any_case)
    return setting(name, STRING, off, documentation, valid=valid, convert=lambda text: text.lower() == on)


def _memory_registry() -> Callable[[], Schemas]:
    @cache
    def first() -> MemorySchemas:
        from ottla._schemas.registry.memory import MemorySchemas

        return MemorySchemas()

    return lambda: first().sibling()


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsConfig:
    """The settings that affect a topology and its tasks. See Kafka's `StreamsConfig`.

    Create it with `StreamsConfig.parse({"application.id": "orders", ...})`. Each field's definition gives the name
    and the meaning of its setting.
    """

    application_id: str = setting("application.id", STRING, "streams-app", "The group id and internal topic prefix.")
    default_key_serde: Serde[Any] = setting(
        "default.key.serde", CLASS, serdes.STRING, "The default serde for keys.", valid=_SERDE
    )
    default_value_serde: Serde[Any] = setting(
        "default.value.serde", CLASS, serdes.JSON, "The default serde for values.", valid=_SERDE
    )
    registry_url: str | None = setting(
        "schema.registry.url", STRING, None, "The schema registry of typed topics; by default the connection file's."
    )
    default_timestamp_extractor: TimestampExtractor | None = setting(
        "default.timestamp.extractor", CLASS, None, "Returns the event time of a record.", valid=FUNCTION
    )
    cache_max_bytes: int = setting(
        "statestore.cache.max.bytes", LONG, 10 << 20, "Size of a thread's record caches; 0 forwards every update."
    )
    in_memory: bool = switch("dsl.store.suppliers.class", "rocksdb", "in-memory", "Where DSL stores keep their data.")
    store_headers: bool = switch("dsl.store.format", "default", "headers", "Whether DSL stores keep record headers.")
    optimizations: frozenset[str] = setting(
        "topology.optimization",
        STRING,
        "none",
        "The optimizations to apply: none, all or a list.",
        parser=_optimizations,
    )
    explicit_names: bool = setting(
        "ensure.explicit.internal.resource.naming", BOOLEAN, False, "Whether to reject generated store and topic names."
    )
    dead_letter_topic: str | None = setting(
        "errors.dead.letter.queue.topic.name", STRING, None, "The topic that receives failed records."
    )
    deserialization_handler: ErrorHandler = _handler("deserialization", "default.deserialization.exception.handler")
    processing_handler: ErrorHandler = _handler("processing")
    production_handler: ErrorHandler = _handler("production", "default.production.exception.handler")
    processor_wrapper: ProcessorWrapper | None = setting(
        "processor.wrapper.class", CLASS, None, "Wraps the function of every node (KIP-1112).", valid=FUNCTION
    )
    max_task_idle_ms: int = setting("max.task.idle.ms", LONG, 0, "Time a task waits for input on empty partitions.")
    window_changelog_additional_retention_ms: int = setting(
        "windowstore.changelog.additional.retention.ms", LONG, 86_400_000, "Extra retention of window changelogs."
    )
    emit_aggregates_ms: int = setting(
        "__emit.interval.ms.kstreams.windowed.aggregation__", LONG, 1000, "", internal=True
    )
    """Wall-clock interval at which closed windows are emitted. Only used with `_kafka_exact`."""
    emit_joins_ms: int = setting(
        "__emit.interval.ms.kstreams.outer.join.spurious.results.fix__", LONG, 1000, "", internal=True
    )
    """Interval at which unmatched records of outer joins are emitted. Only used with `_kafka_exact`."""
    _kafka_exact: frozenset[str] = frozenset()
    """For tests: the documented differences from Kafka Streams 4.3 to undo, as named in tests/streams/neutral.py."""
    _binder: Binder = field(default_factory=lambda: Binder(_memory_registry()), compare=False, repr=False)

    def key_serde(self, serde: Serde[Any] | None) -> Serde[Any]:
        """Return the given serde, or else `default.key.serde`, with the application's registry. For internal use."""
        return bound(serde or self.default_key_serde, self._binder)

    def value_serde(self, serde: Serde[Any] | None) -> Serde[Any]:
        """Like `key_serde`, with `default.value.serde`."""
        return bound(serde or self.default_value_serde, self._binder)

    def with_registry(self, find: Callable[[], Service]) -> StreamsConfig:
        """Return a copy whose typed topics use a real registry, instead of one in memory. For internal use."""
        return replace(self, _binder=Binder.of(find))

    @property
    def keeps_headers(self) -> bool:
        """Whether DSL stores keep record headers. Kafka's in-memory stores never do."""
        return self.store_headers and not ("store-headers" in self._kafka_exact and self.in_memory)

    @classmethod
    def parse(cls, settings: Mapping[str, Any]) -> StreamsConfig:
        """Read the topology's settings, and ignore those of the runtime and the clients.

        Args:
            settings: Values by Kafka's dotted names, as text or as Python objects.

        Returns:
            The configuration, with defaults for the settings that were not given.

        Raises:
            ValueError: A value is invalid. The message names its key.
        """
        return cls(**read(KEYS, settings))


KEYS: Final = keys_of(StreamsConfig)
