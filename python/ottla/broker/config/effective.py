"""Effective configuration values and their precedence (KIP-226).

A broker's value comes from the first of: its dynamic per-broker configuration, the dynamic cluster-wide default, its
file or command line, and the default. A topic's value comes from the first of: its override, the key's broker
synonyms, and the default.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import IntEnum
from typing import Any, Final

from msgspec import Struct

from ottla._config.definition import ConfigKey, InvalidConfig
from ottla.broker.config.keys import BROKER_KEYS
from ottla.broker.config.mirror import is_read_only
from ottla.broker.config.topic import DESCRIBED_TOPIC_KEYS, TOPIC_KEYS

_NOTHING: Final[Mapping[str, str]] = {}
AUTHORIZER_KEYS: Final = frozenset({"super.users", "allow.everyone.if.no.acl.found"})
"""The keys of Kafka's authorizer, which have no `ConfigKey` definition."""


class ConfigSource(IntEnum):
    """The origin of an effective value, numbered as in DescribeConfigs responses. Lower numbers take precedence."""

    TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT_BROKER = 3
    STATIC_BROKER = 4
    DEFAULT = 5
    BROKER_LOGGER = 6
    CLIENT_METRICS = 7
    GROUP = 8


class ResourceType(IntEnum):
    """The type of a configurable resource, numbered as in the protocol."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


def listener_key(name: str) -> ConfigKey | None:
    """Return the key named after the prefix `listener.name.LISTENER.[MECHANISM.]`, or None."""
    if not name.startswith("listener.name."):
        return None
    rest = name.removeprefix("listener.name.").partition(".")[2]
    return BROKER_KEYS.get(rest) or BROKER_KEYS.get(rest.partition(".")[2])


class Setting(Struct, frozen=True, kw_only=True):
    """A value in one source. `text` is as given there, in the unit of the key `name`."""

    name: str
    text: str
    source: ConfigSource


class BrokerConfig(Struct, frozen=True, kw_only=True):
    """A broker's configuration: three immutable layers of text over the defaults, with typed accessors.

    Unknown keys are kept, because plugins and clients may use them, but have no typed value.
    """

    static: Mapping[str, str] = {}
    dynamic_default: Mapping[str, str] = {}
    dynamic: Mapping[str, str] = {}

    @classmethod
    def load(cls, static: Mapping[str, str]) -> BrokerConfig:
        """Create a configuration from static settings. `node.id` and `broker.id` default to each other.

        Raises:
            InvalidConfig: A value is invalid.
        """
        for name, text in static.items():
            key = BROKER_KEYS.get(name) or listener_key(name)
            if key is not None:
                key.parse(text)
        own = dict(static)
        for name, other in (("node.id", "broker.id"), ("broker.id", "node.id")):
            if other in static:
                own.setdefault(name, static[other])
        return cls(static=own)

    def unknown(self) -> set[str]:
        """Return the static keys that are unknown, and probably misspelt."""
        return {
            name
            for name in self.static
            if name not in BROKER_KEYS
            and listener_key(name) is None
            and name not in AUTHORIZER_KEYS
            and not name.startswith("config.providers.")
        }

    def without_effect(self) -> set[str]:
        """Return the static keys that differ from their defaults but have no effect in Ottla."""
        return {
            name
            for name, text in self.static.items()
            if (key := BROKER_KEYS.get(name) or listener_key(name)) is not None
            and not key.honoured
            and not key.is_default(text)
        }

    def with_dynamic(
        self, *, default: Mapping[str, str] = _NOTHING, broker: Mapping[str, str] = _NOTHING
    ) -> BrokerConfig:
        """Return a copy with these cluster-wide and per-broker dynamic settings."""
        return BrokerConfig(static=self.static, dynamic_default=default, dynamic=broker)

    def layers(self) -> Iterator[tuple[ConfigSource, Mapping[str, str]]]:
        """Yield the layers, highest precedence first."""
        yield ConfigSource.DYNAMIC_BROKER, self.dynamic
        yield ConfigSource.DYNAMIC_DEFAULT_BROKER, self.dynamic_default
        yield ConfigSource.STATIC_BROKER, self.static

    def text(self, name: str) -> str | None:
        """Return the value as text, or None if the key is not set and has no default."""
        for _, layer in self.layers():
            if name in layer:
                return layer[name]
        return BROKER_KEYS[name].default

    def value(self, name: str) -> Any:
        """Return the typed value, or None if the key is not set and has no default."""
        text = self.text(name)
        return None if text is None else BROKER_KEYS[name].parse(text)

    def throttle(self, name: str) -> int | None:
        """Return a reassignment throttle in bytes per second, or None if it is not set."""
        text = next((layer[name].strip() for _, layer in self.layers() if name in layer), "")
        return int(text) if text.isdecimal() else None

    def integer(self, name: str) -> int:
        value = self.value(name)
        assert isinstance(value, int), name
        return value

    def boolean(self, name: str) -> bool:
        value = self.value(name)
        assert isinstance(value, bool), name
        return value

    def number(self, name: str) -> float:
        value = self.value(name)
        assert isinstance(value, float), name
        return value

    def string(self, name: str) -> str:
        value = self.value(name)
        assert isinstance(value, str), name
        return value

    def names(self, name: str) -> tuple[str, ...]:
        """Return the value of a list key."""
        value = self.value(name)
        assert isinstance(value, tuple), name
        return value

    def settings(self, key: ConfigKey) -> list[Setting]:
        """Return all values of a broker key and its synonyms, highest precedence first and defaults last.

        As in Kafka's responses, the list starts at the first value of the key itself, not of a synonym.
        """
        names = [name for name, _ in key.synonyms] or [key.name]
        found = [
            Setting(name=name, text=layer[name], source=source)
            for source, layer in self.layers()
            for name in names
            if name in layer
        ]
        for name in names:
            default = BROKER_KEYS[name].default
            if default is not None:
                found.append(Setting(name=name, text=default, source=ConfigSource.DEFAULT))
        while found and found[0].name != key.name:
            found.pop(0)
        return found


def topic_setting(key: ConfigKey, overrides: Mapping[str, str], config: BrokerConfig) -> tuple[Any, ConfigSource]:
    """Return the effective value of a topic key, and its source."""
    if key.name in overrides:
        return key.parse(overrides[key.name]), ConfigSource.TOPIC
    for source, layer in config.layers():
        for synonym, factor in key.synonyms:
            if synonym in layer:
                value = BROKER_KEYS[synonym].parse(layer[synonym])
                return (value * factor if factor != 1 and value >= 0 else value), source
    return (None if key.default is None else key.parse(key.default)), ConfigSource.DEFAULT


class LogConfig(Struct, frozen=True, kw_only=True):
    """The effective configuration of a topic's logs, with one field per key."""

    cleanup_policy: tuple[str, ...]
    compression_gzip_level: int
    compression_lz4_level: int
    compression_type: str
    compression_zstd_level: int
    delete_retention_ms: int
    errors_deadletterqueue_group_enable: bool
    file_delete_delay_ms: int
    flush_messages: int
    flush_ms: int
    follower_replication_throttled_replicas: tuple[str, ...]
    index_interval_bytes: int
    leader_replication_throttled_replicas: tuple[str, ...]
    local_retention_bytes: int
    local_retention_ms: int
    max_compaction_lag_ms: int
    max_decompressed_message_bytes: int
    max_message_bytes: int
    message_timestamp_after_max_ms: int
    message_timestamp_before_max_ms: int
    message_timestamp_type: str
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    min_insync_replicas: int
    preallocate: bool
    remote_copy_lag_bytes: int
    remote_copy_lag_ms: int
    remote_log_copy_disable: bool
    remote_log_delete_on_disable: bool
    remote_storage_enable: bool
    retention_bytes: int
    retention_ms: int
    segment_bytes: int
    segment_index_bytes: int
    segment_jitter_ms: int
    segment_ms: int
    unclean_leader_election_enable: bool

    @classmethod
    def resolve(cls, overrides: Mapping[str, str], config: BrokerConfig) -> LogConfig:
        """Resolve a topic's `overrides` against a broker's configuration.

        Raises:
            InvalidConfig: An override is invalid, which no validated request can cause.
        """
        values = {key.name.replace(".", "_"): topic_setting(key, overrides, config)[0] for key in DESCRIBED_TOPIC_KEYS}
        for_tests = overrides.get("internal.segment.bytes")
        if for_tests is not None:
            values["segment_bytes"] = TOPIC_KEYS["internal.segment.bytes"].parse(for_tests)
        if is_read_only(overrides):  # its log start offset follows the source's, and only local limits remain
            for unit in ("ms", "bytes"):
                if values[f"local_retention_{unit}"] == -2 and not values["remote_log_copy_disable"]:
                    values[f"local_retention_{unit}"] = values[f"retention_{unit}"]
                values[f"retention_{unit}"] = -1
        return cls(**values)

    def texts(self) -> dict[str, str]:
        """Return the effective value of every key, as text."""
        return {
            name.replace("_", "."): TOPIC_KEYS[name.replace("_", ".")].format(getattr(self, name)) or ""
            for name in self.__struct_fields__
        }


def check_broker_config(config: BrokerConfig) -> None:
    """Raise `InvalidConfig` if broker settings conflict with each other."""
    if config.integer("log.cleaner.min.compaction.lag.ms") > config.integer("log.cleaner.max.compaction.lag.ms"):
        raise InvalidConfig("log.cleaner.min.compaction.lag.ms must not exceed log.cleaner.max.compaction.lag.ms.")
    if config.integer("group.min.session.timeout.ms") > config.integer("group.max.session.timeout.ms"):
        raise InvalidConfig("group.min.session.timeout.ms must not exceed group.max.session.timeout.ms.")
    if not config.names("log.dirs" if config.text("log.dirs") else "log.dir"):
        raise InvalidConfig("log.dirs must name a directory.")
    if config.names("process.roles") and config.integer("node.id") < 0:
        raise InvalidConfig("node.id must be at least 0.")
