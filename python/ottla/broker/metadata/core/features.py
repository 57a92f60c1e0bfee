"""The features that clusters of this software can finalise (KIP-584)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.broker.metadata.core.records import METADATA_VERSION, METADATA_VERSION_FEATURE

METADATA_VERSION_MIN: Final = 7
"""Kafka 4 reads no older metadata: 3.3-IV3."""

TRANSACTION_VERSION_FEATURE: Final = "transaction.version"
"""By which rules transactions go (KIP-890): 1 writes flexible records, 2 raises the epoch with each transaction."""

GROUP_VERSION_FEATURE: Final = "group.version"
"""Whether there are consumer groups (KIP-848)."""

SHARE_VERSION_FEATURE: Final = "share.version"
"""Whether there are share groups (KIP-932), and from 2 on dead-letter topics for them (KIP-1191)."""

ELR_VERSION_FEATURE: Final = "eligible.leader.replicas.version"
"""Whether the controller remembers who has every acknowledged record without being in sync (KIP-966)."""

STREAMS_VERSION_FEATURE: Final = "streams.version"
"""Whether there are streams groups (KIP-1071)."""

SUPPORTED_FEATURES: Final[Mapping[str, tuple[int, int]]] = {
    METADATA_VERSION_FEATURE: (METADATA_VERSION_MIN, METADATA_VERSION),
    TRANSACTION_VERSION_FEATURE: (0, 2),
    GROUP_VERSION_FEATURE: (0, 1),
    SHARE_VERSION_FEATURE: (0, 2),
    ELR_VERSION_FEATURE: (0, 1),
    STREAMS_VERSION_FEATURE: (0, 1),
}
"""Lowest and highest level of each feature that works here; a new cluster has the highest."""

KEPT_LEVELS: Final[Mapping[str, int]] = {}
"""The levels of Apache Kafka 4.4 above those that work here. A cluster that has them already is served and keeps them;
what they promise beyond `SUPPORTED_FEATURES` is not there."""


def openable_levels() -> dict[str, tuple[int, int]]:
    """Lowest and highest level at which a cluster can be that is served here."""
    ranges = {name: SUPPORTED_FEATURES.get(name, (0, 0)) for name in (*SUPPORTED_FEATURES, *KEPT_LEVELS)}
    return {name: (low, max(high, KEPT_LEVELS.get(name, 0))) for name, (low, high) in ranges.items()}


def kept_features(levels: Mapping[str, int]) -> dict[str, int]:
    """Those of a cluster's finalised levels that promise more than what works here."""
    return {name: level for name, level in levels.items() if level > SUPPORTED_FEATURES.get(name, (0, 0))[1]}
