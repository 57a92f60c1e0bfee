"""The static settings that the active controller applies, although operators often give them only to the brokers.

Each controller reports its values in the handshake. A broker makes up for the defaults of new topics that a controller
lacks, and logs every other difference.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

from ottla.broker.config.bucket import STORAGE_DEFAULT, SYSTEM_ENABLE, UNCLEAN, URL
from ottla.broker.config.effective import BrokerConfig
from ottla.broker.config.keys import BROKER_KEYS

ControllerSettings: TypeAlias = Mapping[str, str]
"""The result of `controller_settings` on one node."""

CLUSTER_DEFAULTS: Final = {"broker.heartbeat.interval.ms": "500", "broker.session.timeout.ms": "2500"}
"""Shorter than Kafka's defaults (2 s and 9 s), because an unresponsive broker blocks its clients until it is fenced."""
LEFT_TO_CONTROLLER: Final = -1
"""The count in a CreateTopics request that stands for the controller's default."""

_PARTITIONS: Final = "num.partitions"
_REPLICAS: Final = "default.replication.factor"
_DELETION: Final = "delete.topic.enable"
_KEYS: Final = (
    _PARTITIONS,
    _REPLICAS,
    _DELETION,
    UNCLEAN,
    STORAGE_DEFAULT,
    SYSTEM_ENABLE,
    "auto.leader.rebalance.enable",
    "broker.session.timeout.ms",
    "delegation.token.expiry.time.ms",
    "delegation.token.max.lifetime.ms",
    "leader.imbalance.check.interval.seconds",
    "ottla.balancer.broker.absence.ms",
    "ottla.balancer.enable",
    "ottla.balancer.interval.ms",
    "ottla.balancer.max.moves",
)
_BUCKET_KEYS: Final = ("log.cleanup.policy",)
"""Brokers apply these themselves. The controller needs them only to decide when a topic has left the bucket."""
_SECRET_KEYS: Final = (URL, "delegation.token.secret.key")
"""Keys whose values may hold credentials. Nodes compare only whether they are set."""
_IS_SET: Final = "[set]"
_IS_UNSET: Final = "[unset]"


class TopicDefaults(NamedTuple):
    """The counts that a broker requests for a new topic in place of the controller's defaults."""

    partitions: int = LEFT_TO_CONTROLLER
    replication_factor: int = LEFT_TO_CONTROLLER


class Overridden(NamedTuple):
    """A broker's setting, and the value that a controller applies instead."""

    key: str
    given: str
    effective: str


def controller_settings(config: BrokerConfig) -> dict[str, str]:
    """Return those of a node's explicit settings that a controller applies, as canonical text and without secrets."""
    static = config.static
    names = (*_KEYS, *_BUCKET_KEYS) if static.get(URL) else _KEYS
    given = (BROKER_KEYS[name] for name in names if name in static and static[name] != CLUSTER_DEFAULTS.get(name))
    settings = {key.name: key.format(key.parse(static[key.name])) or "" for key in given}
    return settings | {name: _IS_SET for name in _SECRET_KEYS if static.get(name)}


def auto_creation_defaults(broker: ControllerSettings, controllers: Collection[ControllerSettings]) -> TopicDefaults:
    """Return the counts for a topic that a Metadata request creates. The broker's settings win (KIP-1211)."""

    def count(name: str) -> int:
        if name in broker and any(_effective(controller, name) != broker[name] for controller in controllers):
            return int(broker[name])
        return LEFT_TO_CONTROLLER

    return TopicDefaults(count(_PARTITIONS), count(_REPLICAS))


def creation_defaults(broker: ControllerSettings, controllers: Collection[ControllerSettings]) -> TopicDefaults:
    """Return the counts for any other new topic.

    The controller's settings win, as in Kafka. Unlike in Kafka, the broker's apply if the controller has none, and a
    topic never has fewer replicas than the broker's setting. All controllers count, because any may become active.
    """
    partitions = replication_factor = LEFT_TO_CONTROLLER
    if _PARTITIONS in broker and any(_PARTITIONS not in controller for controller in controllers):
        partitions = int(broker[_PARTITIONS])
    if _REPLICAS in broker:
        wanted = int(broker[_REPLICAS])
        if any(int(_effective(controller, _REPLICAS)) < wanted for controller in controllers):
            replication_factor = wanted
    return TopicDefaults(partitions, replication_factor)


def overridden(broker: ControllerSettings, controller: ControllerSettings) -> Iterator[Overridden]:
    """Yield the broker's settings for which this controller applies another value."""
    for name, given in broker.items():
        effective = _effective(controller, name)
        if given != effective and not _is_applied_by_broker(name, given, controller):
            yield Overridden(name, given, effective)


def _is_applied_by_broker(name: str, given: str, controller: ControllerSettings) -> bool:
    if name == _PARTITIONS:
        return name not in controller
    if name == _REPLICAS:
        return int(given) > int(_effective(controller, name))
    return name == _DELETION and given == "false"


def _effective(settings: ControllerSettings, name: str) -> str:
    return settings.get(name) or CLUSTER_DEFAULTS.get(name) or BROKER_KEYS[name].default or _IS_UNSET
