"""The settings of a running application that are not the topology's: brokers, threads, commits, state."""

from __future__ import annotations

import difflib
import logging
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ottla.streams import config as topology_config
from ottla.streams.runtime.assignment import TaskAssignor

_MIB: Final = 1024 * 1024
_CLIENT_PREFIXES: Final = ("security.", "sasl.", "ssl.", "retry.backoff.", "reconnect.backoff.", "connections.")
"""Settings that begin so go to all clients."""
_PREFIXES: Final = ("producer.", "consumer.", "topic.", "client.tag.")
_OF_GROUP: Final = (
    "session.timeout.ms",
    "heartbeat.interval.ms",
    "max.poll.interval.ms",
    "group.instance.id",
    "auto.offset.reset",
)
"""Kafka Streams takes these with `consumer.` or `main.consumer.` in front too."""
_FIXED: Final = ("consumer.group.id", "consumer.enable.auto.commit", "producer.transactional.id")

logger = logging.getLogger("ottla.streams")


@dataclass(frozen=True, slots=True, kw_only=True)
class RuntimeSettings:
    """Kafka's settings of the same names, and a few of our own. Read with `parse`."""

    application_id: str
    bootstrap_servers: str
    client_id: str = ""
    application_server: str = ""
    """`application.server`: host:port at which others reach this instance's queries."""
    state_dir: Path = field(default_factory=lambda: Path(tempfile.gettempdir()) / "ottla-streams")
    threads: int = 1
    exactly_once: bool = False
    commit_interval_ms: int = 30_000
    poll_ms: int = 100
    buffered_records: int = 1_000
    """`buffered.records.per.partition`: a partition with so many records waiting is not read."""
    standby_replicas: int = 0
    acceptable_recovery_lag: int = 10_000
    max_warmup_replicas: int = 2
    replication_factor: int = -1
    purge_interval_ms: int = 30_000
    session_timeout_ms: int = 6_000
    heartbeat_interval_ms: int = 500
    max_poll_interval_ms: int = 300_000
    request_timeout_ms: int = 30_000
    transaction_timeout_ms: int = 10_000
    auto_offset_reset: str = "earliest"
    group_instance_id: str | None = None
    rack_aware_tags: tuple[str, ...] = ()
    task_assignor: TaskAssignor | None = None
    snapshot_dir: str = ""
    """`state.snapshot.dir`: where copies of stores are kept for machines that never had them."""
    snapshot_interval_ms: int = 600_000
    cleanup_delay_ms: int = 600_000
    """`state.cleanup.delay.ms`: the state of a task that runs elsewhere is deleted after so long."""
    state_memory_bytes: int = 256 * _MIB
    """`state.memory.max.bytes`: what record caches and stores on disk keep in memory, in the whole process."""
    group_protocol: str = "classic"
    metadata_max_age_ms: int = 30_000
    """How often the instance looks for new partitions, and for new topics of a pattern."""
    tags: Mapping[str, str] = field(default_factory=dict)
    topic_configs: Mapping[str, str] = field(default_factory=dict)
    producer: Mapping[str, object] = field(default_factory=dict)
    consumer: Mapping[str, object] = field(default_factory=dict)

    @property
    def max_request_bytes(self) -> int:
        """`producer.max.request.size`, with Kafka's default."""
        return int(str(self.producer.get("max.request.size", _MIB)))

    @classmethod
    def parse(cls, settings: Mapping[str, Any]) -> RuntimeSettings:
        """Raises ValueError, which names the key: for one that is missing, unknown, or has no such value."""
        values: dict[str, Any] = {}
        parts: dict[str, dict[str, Any]] = {prefix: {} for prefix in _PREFIXES}
        common = {key: value for key, value in settings.items() if key.startswith(_CLIENT_PREFIXES)}
        for key, value in settings.items():
            if key in _FIXED:
                raise ValueError(f"{key}: Streams sets this itself")
            if (own := key.removeprefix("main.").removeprefix("consumer.")) in _OF_GROUP or key in _READERS:
                name, read = _READERS[own]
                try:
                    values[name] = read(value)
                except (TypeError, ValueError) as error:
                    raise ValueError(f"{key}: {error}") from error
            elif prefix := next((each for each in _PREFIXES if key.startswith(each)), None):
                parts[prefix][key.removeprefix(prefix)] = value
            elif key not in common and key not in topology_config.KEYS:
                near = difflib.get_close_matches(key, [*_READERS, *topology_config.KEYS], n=1)
                raise ValueError(f"there is no setting {key!r}" + (f": did you mean {near[0]!r}?" if near else ""))
        for name, key in (("application_id", "application.id"), ("bootstrap_servers", "bootstrap.servers")):
            if not values.get(name):
                raise ValueError(f"{key} is missing")
        if values.get("group_protocol") == "streams":
            if values.get("group_instance_id"):
                raise ValueError("group.instance.id: a streams group has no static members")
            if values.get("task_assignor"):
                raise ValueError("task.assignor.class: in a streams group the broker assigns the tasks")
            for key in ("num.standby.replicas", "session.timeout.ms"):
                if key in settings:
                    logger.warning("%s has no effect in a streams group: set streams.%s of the group", key, key)
        if values.get("exactly_once"):
            values.setdefault("commit_interval_ms", 100)
            parts["consumer."]["isolation.level"] = "read_committed"
            timeout_ms = parts["producer."].get("transaction.timeout.ms", values.get("transaction_timeout_ms", 10_000))
            if values["commit_interval_ms"] >= int(timeout_ms):
                raise ValueError(f"commit.interval.ms must be below transaction.timeout.ms ({timeout_ms})")
        return cls(
            **values,
            producer=common | parts["producer."],
            consumer=common | parts["consumer."],
            topic_configs=parts["topic."],
            tags=parts["client.tag."],
        )


def _guarantee(value: Any) -> bool:
    if value not in ("at_least_once", "exactly_once_v2"):
        raise ValueError(f"at_least_once or exactly_once_v2 expected, got {value!r}")
    return bool(value == "exactly_once_v2")


def _one_of(*names: str) -> Callable[[Any], str]:
    def read(value: Any) -> str:
        if str(value).lower() not in names:
            raise ValueError(f"{' or '.join(names)} expected, got {value!r}")
        return str(value).lower()

    return read


def _address(value: Any) -> str:
    host, _, port = str(value).rpartition(":")
    if value and not (host and port.isdigit() and int(port) < 65536):
        raise ValueError(f"host:port expected, got {value!r}")
    return str(value)


def _positive(value: Any) -> int:
    if int(value) < 1:
        raise ValueError(f"at least 1 expected, got {value}")
    return int(value)


def _names(value: Any) -> tuple[str, ...]:
    return tuple(name.strip() for name in value.split(",")) if isinstance(value, str) else tuple(value)


def _servers(value: Any) -> str:
    return value if isinstance(value, str) else ",".join(value)


_READERS: Final[Mapping[str, tuple[str, Callable[[Any], Any]]]] = {
    "application.id": ("application_id", str),
    "bootstrap.servers": ("bootstrap_servers", _servers),
    "client.id": ("client_id", str),
    "application.server": ("application_server", _address),
    "state.dir": ("state_dir", Path),
    "num.stream.threads": ("threads", _positive),
    "processing.guarantee": ("exactly_once", _guarantee),
    "commit.interval.ms": ("commit_interval_ms", int),
    "poll.ms": ("poll_ms", int),
    "buffered.records.per.partition": ("buffered_records", _positive),
    "num.standby.replicas": ("standby_replicas", int),
    "acceptable.recovery.lag": ("acceptable_recovery_lag", int),
    "max.warmup.replicas": ("max_warmup_replicas", int),
    "replication.factor": ("replication_factor", int),
    "repartition.purge.interval.ms": ("purge_interval_ms", int),
    "session.timeout.ms": ("session_timeout_ms", _positive),
    "heartbeat.interval.ms": ("heartbeat_interval_ms", _positive),
    "max.poll.interval.ms": ("max_poll_interval_ms", _positive),
    "request.timeout.ms": ("request_timeout_ms", _positive),
    "transaction.timeout.ms": ("transaction_timeout_ms", _positive),
    "auto.offset.reset": ("auto_offset_reset", _one_of("earliest", "latest", "none")),
    "group.protocol": ("group_protocol", _one_of("classic", "streams")),
    "metadata.max.age.ms": ("metadata_max_age_ms", _positive),
    "group.instance.id": ("group_instance_id", str),
    "rack.aware.assignment.tags": ("rack_aware_tags", _names),
    "task.assignor.class": ("task_assignor", topology_config.read_function),
    "state.snapshot.dir": ("snapshot_dir", str),
    "state.snapshot.interval.ms": ("snapshot_interval_ms", _positive),
    "state.cleanup.delay.ms": ("cleanup_delay_ms", _positive),
    "state.memory.max.bytes": ("state_memory_bytes", _positive),
}
