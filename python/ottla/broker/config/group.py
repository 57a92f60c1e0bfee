"""The configuration of groups and of client metrics subscriptions, which is always dynamic."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from ottla._config.definition import (
    ANYTHING,
    BOOLEAN,
    INT,
    LIST,
    LONG,
    STRING,
    ConfigKey,
    ConfigType,
    InvalidConfig,
    Valid,
    at_least,
    by_name,
    one_of,
    unique_list,
)
from ottla._config.reader import read
from ottla.broker.config.effective import BrokerConfig
from ottla.broker.config.topic import dynamic_key

_DURATION = re.compile(
    r"by_duration:P(?=[0-9T])([0-9]+D)?(T(?=[0-9])([0-9]+H)?([0-9]+M)?([0-9]+(\.[0-9]+)?S)?)?\Z", re.I
)

DEAD_LETTER_TOPIC: Final = "errors.deadletterqueue.topic.name"
COPY_HEADERS: Final = "ottla.deadletterqueue.copy.headers.enable"
ASSIGN_ALL: Final = "ottla.share.assign.all.partitions"
RETRY_BACKOFF: Final = "ottla.share.retry.backoff.ms"
RETRY_BACKOFF_MAX: Final = "ottla.share.retry.backoff.max.ms"


def _share_start(value: str) -> str | None:
    if value in ("latest", "earliest") or _DURATION.match(value):
        return None
    return "String must be latest, earliest or by_duration: followed by an ISO 8601 duration"


def _internal(name: str, type: ConfigType, default: object, *, valid: Valid = ANYTHING) -> ConfigKey:
    """Define a key for Kafka's own tests, which is accepted but never described."""
    return dynamic_key(name, type, default, "", f"group.{name}", valid=valid, honoured=False, internal=True)


def _int(name: str, default: int, documentation: str, *, low: int, honoured: bool = False) -> ConfigKey:
    return dynamic_key(name, INT, default, documentation, f"group.{name}", valid=at_least(low), honoured=honoured)


GROUP_KEYS: Final[Mapping[str, ConfigKey]] = by_name(
    [
        _int(
            "consumer.assignment.interval.ms",
            1000,
            "Minimum interval between assignment computations for this consumer group.",
            low=0,
            honoured=True,
        ),
        _internal("consumer.assignor.offload.enable", BOOLEAN, "true"),
        _int(
            "consumer.heartbeat.interval.ms",
            5000,
            "How often a member of this consumer group sends a heartbeat.",
            low=1,
            honoured=True,
        ),
        _int(
            "consumer.session.timeout.ms",
            45_000,
            "Time without heartbeats after which a member of this consumer group is removed.",
            low=1,
            honoured=True,
        ),
        dynamic_key(
            "errors.deadletterqueue.copy.record.enable",
            BOOLEAN,
            "false",
            "Whether this share group's dead-letter records include the key and value of the original record.",
        ),
        dynamic_key(
            DEAD_LETTER_TOPIC,
            STRING,
            "",
            "The dead-letter topic for records that this share group fails to process; empty for none.",
        ),
        # Kafka lacks the keys that begin with `ottla.`, so they are described only where they are set.
        dynamic_key(
            COPY_HEADERS,
            BOOLEAN,
            "false",
            "Whether this share group's dead-letter records include the headers of the original record.",
            internal=True,
        ),
        dynamic_key(
            ASSIGN_ALL,
            BOOLEAN,
            "false",
            "Whether every member of this share group is assigned all partitions of its topics.",
            internal=True,
        ),
        dynamic_key(
            RETRY_BACKOFF,
            INT,
            0,
            "Minimum wait before this share group redelivers a record. It doubles with each attempt; 0 disables it.",
            valid=at_least(0),
            internal=True,
        ),
        dynamic_key(
            RETRY_BACKOFF_MAX,
            INT,
            300_000,
            f"The wait before a redelivery stops doubling at this value, or at {RETRY_BACKOFF} if that is higher.",
            valid=at_least(0),
            internal=True,
        ),
        _int(
            "share.assignment.interval.ms",
            1000,
            "Minimum interval between assignment computations for this share group.",
            low=0,
            honoured=True,
        ),
        _internal("share.assignor.offload.enable", BOOLEAN, "true"),
        dynamic_key(
            "share.auto.offset.reset",
            STRING,
            "latest",
            "Where this share group starts in a new partition: at the latest offset, the earliest, or a given age.",
            valid=Valid(_share_start, "[latest, earliest, by_duration:PnDTnHnMn.nS]"),
            honoured=True,
        ),
        _int(
            "share.delivery.count.limit",
            5,
            "Maximum number of delivery attempts for a record in this share group.",
            low=2,
            honoured=True,
        ),
        _int(
            "share.heartbeat.interval.ms",
            5000,
            "How often a member of this share group sends a heartbeat.",
            low=1,
            honoured=True,
        ),
        dynamic_key(
            "share.isolation.level",
            STRING,
            "read_uncommitted",
            "Whether this share group sees records of transactions before they are committed.",
            valid=one_of("read_committed", "read_uncommitted"),
            honoured=True,
        ),
        _int(
            "share.partition.max.record.locks",
            2000,
            "Maximum number of in-flight records per partition in this share group.",
            low=100,
            honoured=True,
        ),
        _int(
            "share.record.lock.duration.ms",
            30_000,
            "Duration of the acquisition lock on a record, after which the record can be redelivered.",
            low=1000,
            honoured=True,
        ),
        dynamic_key(
            "share.renew.acknowledge.enable",
            BOOLEAN,
            "true",
            "Whether members of this share group may renew the acquisition lock on a record.",
            honoured=True,
        ),
        _int(
            "share.session.timeout.ms",
            45_000,
            "Time without heartbeats after which a member of this share group is removed.",
            low=1,
            honoured=True,
        ),
        _internal("streams.acceptable.recovery.lag", LONG, 10_000, valid=at_least(0)),
        _int(
            "streams.assignment.interval.ms",
            1000,
            "Minimum interval between assignment computations for this streams group.",
            low=0,
        ),
        dynamic_key(
            "streams.assignor.name",
            STRING,
            None,
            "The assignor of this streams group; by default, the first of the brokers' assignors.",
            "group.streams.assignors",
            honoured=False,
        ),
        _internal("streams.assignor.offload.enable", BOOLEAN, "true"),
        _int(
            "streams.heartbeat.interval.ms",
            5000,
            "How often a member of this streams group sends a heartbeat.",
            low=1,
            honoured=True,
        ),
        _int(
            "streams.initial.rebalance.delay.ms",
            3000,
            "How long a new streams group waits for more members before the first assignment.",
            low=0,
        ),
        _int(
            "streams.num.standby.replicas",
            0,
            "Number of standby replicas of each stateful task in this streams group.",
            low=0,
            honoured=True,
        ),
        _internal("streams.num.warmup.replicas", INT, 2, valid=at_least(0)),
        dynamic_key(
            "streams.rack.aware.assignment.tags",
            LIST,
            "",
            "Client tags across which this streams group spreads the replicas of a task.",
            "group.streams.rack.aware.assignment.tags",
            honoured=False,
        )._replace(importance="LOW"),
        _int(
            "streams.session.timeout.ms",
            45_000,
            "Time without heartbeats after which a member of this streams group is removed.",
            low=1,
            honoured=True,
        ),
        _internal("streams.task.offset.interval.ms", INT, 60_000, valid=at_least(1)),
    ]
)

CLIENT_METRICS_KEYS: Final[Mapping[str, ConfigKey]] = by_name(
    [
        dynamic_key(
            "interval.ms",
            INT,
            300_000,
            "How often a client that this subscription matches pushes its metrics.",
            honoured=False,
        ),
        dynamic_key(
            "match",
            LIST,
            "",
            "The clients that the subscription applies to, as key=pattern pairs; empty means all.",
            valid=unique_list(),
            honoured=False,
        ),
        dynamic_key(
            "metrics",
            LIST,
            "",
            "Prefixes of the requested metrics; empty means none, * means all.",
            valid=unique_list(),
            honoured=False,
        ),
    ]
)


def parse_configs(keys: Mapping[str, ConfigKey], configs: Mapping[str, str], *, what: str) -> dict[str, Any]:
    """Parse the settings of a group or subscription, or raise `InvalidConfig` for an unknown key or invalid value."""
    return read(keys, configs, owner=f"A {what}", suggest=False)


_BOUNDED: Final = {
    "consumer": ("assignment.interval.ms", "heartbeat.interval.ms", "session.timeout.ms"),
    "share": (
        "assignment.interval.ms",
        "delivery.count.limit",
        "heartbeat.interval.ms",
        "partition.max.record.locks",
        "record.lock.duration.ms",
        "session.timeout.ms",
    ),
    "streams": ("assignment.interval.ms", "heartbeat.interval.ms", "session.timeout.ms"),
}
"""Group keys `KIND.NAME` that are bounded by the broker keys `group.KIND.min.NAME` and `group.KIND.max.NAME`."""


def check_group_bounds(values: Mapping[str, Any], config: BrokerConfig) -> None:
    """Raise `InvalidConfig` if a group's values are outside the broker's bounds or conflict with each other."""
    for kind, names in _BOUNDED.items():
        for name in names:
            value = values.get(f"{kind}.{name}")
            if value is None:
                continue
            low = config.integer(f"group.{kind}.min.{name}")
            high = config.integer(f"group.{kind}.max.{name}")
            if not low <= value <= high:
                raise InvalidConfig(f"{kind}.{name} must be within the broker's bounds, {low} to {high}.")
        session, heartbeat = (
            values.get(f"{kind}.{name}", config.integer(f"group.{kind}.{name}"))
            for name in ("session.timeout.ms", "heartbeat.interval.ms")
        )
        if heartbeat >= session:
            raise InvalidConfig(f"{kind}.heartbeat.interval.ms must be less than {kind}.session.timeout.ms.")
    standbys = values.get("streams.num.standby.replicas")
    if standbys is not None and standbys > config.integer("group.streams.max.standby.replicas"):
        raise InvalidConfig("streams.num.standby.replicas exceeds group.streams.max.standby.replicas.")


_PUSH_INTERVAL_MS: Final = (100, 3_600_000)
_CLIENT_LABELS: Final = frozenset(
    {
        "client_instance_id",
        "client_id",
        "client_software_name",
        "client_software_version",
        "client_source_address",
        "client_source_port",
    }
)


class InvalidSubscription(InvalidConfig):
    """An error in a client metrics subscription that Kafka reports as INVALID_REQUEST."""


def parse_client_metrics(configs: Mapping[str, str]) -> dict[str, Any]:
    """Parse the settings of a client metrics subscription (KIP-714).

    Raises:
        InvalidSubscription: A key is unknown, or the interval is out of range.
        InvalidConfig: Another value is invalid.
    """
    unknown = configs.keys() - CLIENT_METRICS_KEYS.keys()
    if unknown:
        raise InvalidSubscription(f"A client metrics subscription has no setting {min(unknown)!r}")
    parsed = parse_configs(CLIENT_METRICS_KEYS, configs, what="client metrics subscription")
    low, high = _PUSH_INTERVAL_MS
    if not low <= parsed.get("interval.ms", low) <= high:
        raise InvalidSubscription(f"interval.ms must be from {low} to {high}.")
    for entry in parsed.get("match", ()):
        label, equals, pattern = entry.partition("=")
        if label.strip() not in _CLIENT_LABELS or not equals or not pattern.strip():
            raise InvalidConfig(f"match entry {entry!r} must have the form client_label=pattern.")
    return parsed
