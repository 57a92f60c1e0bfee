"""The broker's keys: Kafka's 360, a few of Ottla's, and the defaults that differ deliberately.

Names, types, defaults and bounds were recorded from Apache Kafka 4.3.1. The documentation is Ottla's.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from ottla._config.definition import ConfigKey, by_name
from ottla.broker.config.keys.dead_letter import DEAD_LETTER_KEYS
from ottla.broker.config.keys.group import GROUP_KEYS
from ottla.broker.config.keys.log import LOG_KEYS
from ottla.broker.config.keys.modern_group import MODERN_GROUP_KEYS
from ottla.broker.config.keys.network import NETWORK_KEYS
from ottla.broker.config.keys.other import OTHER_KEYS
from ottla.broker.config.keys.ottla_keys import OWN_KEYS
from ottla.broker.config.keys.quorum import QUORUM_KEYS
from ottla.broker.config.keys.remote import REMOTE_KEYS
from ottla.broker.config.keys.replication import RATE_KEYS, REPLICATION_KEYS
from ottla.broker.config.keys.security import SECURITY_KEYS
from ottla.broker.config.keys.transaction import TRANSACTION_KEYS

BROKER_KEYS: Final[Mapping[str, ConfigKey]] = by_name(
    (
        *LOG_KEYS,
        *NETWORK_KEYS,
        *GROUP_KEYS,
        *MODERN_GROUP_KEYS,
        *DEAD_LETTER_KEYS,
        *TRANSACTION_KEYS,
        *REPLICATION_KEYS,
        *QUORUM_KEYS,
        *SECURITY_KEYS,
        *REMOTE_KEYS,
        *OTHER_KEYS,
        *OWN_KEYS,
    )
)
"""Keys by name, including internal keys."""

SETTABLE_BROKER_KEYS: Final[Mapping[str, ConfigKey]] = by_name((*BROKER_KEYS.values(), *RATE_KEYS))
"""`BROKER_KEYS`, and the keys that a broker describes only if they are set."""


class Deviation(Struct, frozen=True, kw_only=True):
    """A default that differs from Kafka's; `kafka` is None if Kafka requires the key."""

    name: str
    kafka: str | None
    reason: str

    @property
    def ottla(self) -> str | None:
        return BROKER_KEYS[self.name].default


DEVIATIONS: Final = (
    Deviation(
        name="group.initial.rebalance.delay.ms",
        kafka="3000",
        reason="Programs and tests that start a lone consumer would wait three seconds needlessly. Raise it if "
        "many members start at once, so that the first rebalance sees them all.",
    ),
    Deviation(
        name="num.network.threads",
        kafka="3",
        reason="One thread needs the least CPU per request. Raise it if that thread uses most of a core.",
    ),
    Deviation(
        name="queued.max.request.bytes",
        kafka="-1",
        reason="Without a limit, a few clients that each send most of a large request can exhaust the memory.",
    ),
    Deviation(name="node.id", kafka=None, reason="A single broker runs without a configuration file."),
    Deviation(name="process.roles", kafka=None, reason="A single broker runs without a configuration file."),
    Deviation(
        name="controller.listener.names", kafka=None, reason="A single broker runs without a configuration file."
    ),
)
