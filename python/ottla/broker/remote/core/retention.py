"""The broker settings that decide how long and how safely data is kept: what a bucket records, and what a restore does.

The metadata lacks static settings, and a restore drops the dynamic ones of single brokers. So each snapshot and each
manifest carries its writer's values.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

from ottla._config.definition import LONG_MAX
from ottla.broker.config.bucket import STORAGE_DEFAULT, UNCLEAN
from ottla.broker.config.effective import BrokerConfig, topic_setting
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.config.keys import BROKER_KEYS
from ottla.broker.config.protection import AUTHORIZER
from ottla.broker.config.topic import TOPIC_KEYS
from ottla.broker.metadata.core.image import ConfigResource
from ottla.broker.security.listener_security import protocol_map

BROKER_SETTINGS: Final = ConfigResource(100, "broker settings")
"""The resource in which a bucket's snapshot has the `recorded_settings` of its writer."""
SECURED: Final = "ottla.is.secured"
"""Not a broker setting: it is among the recorded ones if the writer has an authorizer, TLS or logins."""
RESTORE_LISTENER: Final = "RESTORE"
"""The listener of the node that a restore runs. Its login says nothing about the cluster."""

REPLICAS: Final = "default.replication.factor"

_POLICY: Final = "cleanup.policy"
_LAGS: Final = ("min.compaction.lag.ms", "max.compaction.lag.ms")
_LIMITS: Final = ("retention.ms", "retention.bytes", "delete.retention.ms", *_LAGS)
"""The topic keys for which a higher value keeps more, and a negative one everything."""
_STORAGE: Final = ("max.message.bytes", "segment.ms", "local.retention.ms", "local.retention.bytes")
_DURABILITY: Final = ("flush.messages", "flush.ms", "ottla.sync.enable", UNCLEAN)
"""The metadata has `min.insync.replicas`."""
_TOPIC_DEFAULTS: Final = {
    TOPIC_KEYS[name].synonyms[0][0]: TOPIC_KEYS[name] for name in (_POLICY, *_LIMITS, *_STORAGE, *_DURABILITY)
}
"""Topic keys, by the broker key that has their default in the same unit."""
_CLEANER: Final = "log.cleaner.enable"
_BROKER_ONLY: Final = (
    _CLEANER,
    "offsets.retention.minutes",
    "producer.id.expiration.ms",
    "transactional.id.expiration.ms",
    "ottla.remote.delete.delay.ms",
    STORAGE_DEFAULT,
    REPLICAS,
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
    "transaction.state.log.min.isr",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.min.isr",
)


def recorded_settings(config: BrokerConfig) -> dict[str, str]:
    """Return a broker's effective values that differ from the defaults, by broker key.

    Raises:
        InvalidConfig: A value is invalid, which is possible only in a configuration from a corrupt bucket.
    """
    found = [(name, key, topic_setting(key, {}, config)[0]) for name, key in _TOPIC_DEFAULTS.items()]
    found += [(name, BROKER_KEYS[name], config.value(name)) for name in _BROKER_ONLY]
    texts = ((name, key, key.format(value) or "") for name, key, value in found)
    recorded = {name: text for name, key, text in texts if not key.is_default(text)}
    return recorded | {SECURED: "true"} if _is_secured(config) else recorded


def _is_secured(config: BrokerConfig) -> bool:
    protocols = protocol_map(config)
    names = {listener.name for listener in parse_endpoints(config.text("listeners") or "")} - {RESTORE_LISTENER}
    return bool(config.text(AUTHORIZER)) or any(protocols.get(name, "PLAINTEXT") != "PLAINTEXT" for name in names)


def overrides_to_keep(
    own: Mapping[str, str], before: Sequence[BrokerConfig], after: Sequence[BrokerConfig]
) -> dict[str, str]:
    """Return the settings that a restored topic needs in order to keep its effective retention and cleanup policy.

    Args:
        own: The topic's own settings.
        before: The configurations of the old brokers. Where they differ, the value that keeps the most counts.
        after: The configurations with which the new node may be started.
    """

    def values(name: str, configs: Sequence[BrokerConfig]) -> list[Any]:
        return [topic_setting(TOPIC_KEYS[name], own, config)[0] for config in configs]

    policies = values(_POLICY, before)
    kept: dict[str, Any] = {_POLICY: tuple(each for each in policies[0] if all(each in other for other in policies))}
    kept |= {name: max(values(name, before), key=lambda limit: math.inf if limit < 0 else limit) for name in _LIMITS}
    if "compact" in kept[_POLICY] and not all(config.boolean(_CLEANER) for config in before):
        kept |= dict.fromkeys(_LAGS, LONG_MAX)
    return {
        name: TOPIC_KEYS[name].format(value) or ""
        for name, value in kept.items()
        if set(values(name, after)) != {value}
    }
