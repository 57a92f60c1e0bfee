"""The features that a cluster can finalize (KIP-584)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.broker.metadata.core.records import METADATA_VERSION, METADATA_VERSION_FEATURE, FeatureRange

METADATA_VERSION_MIN: Final = 7
"""3.3-IV3, the oldest metadata version that Kafka 4 reads."""

TRANSACTION_VERSION_FEATURE: Final = "transaction.version"
"""The transaction protocol (KIP-890): level 1 writes flexible records, level 2 bumps the epoch in every transaction."""

GROUP_VERSION_FEATURE: Final = "group.version"
"""Enables the consumer group protocol of KIP-848."""

SHARE_VERSION_FEATURE: Final = "share.version"
"""Enables share groups (KIP-932) and, from level 2, their dead-letter topics (KIP-1191)."""

ELR_VERSION_FEATURE: Final = "eligible.leader.replicas.version"
"""Enables tracking of replicas outside the ISR that have every acknowledged record (KIP-966)."""

STREAMS_VERSION_FEATURE: Final = "streams.version"
"""Enables streams groups (KIP-1071)."""

MIRROR_FEATURE: Final = "ottla.mirror.version"
"""A node that registers with it knows read-only topics. It is never finalized, so clients and Kafka never see it."""

SUPPORTED_FEATURES: Final[Mapping[str, tuple[int, int]]] = {
    METADATA_VERSION_FEATURE: (METADATA_VERSION_MIN, METADATA_VERSION),
    TRANSACTION_VERSION_FEATURE: (0, 2),
    GROUP_VERSION_FEATURE: (0, 1),
    SHARE_VERSION_FEATURE: (0, 2),
    ELR_VERSION_FEATURE: (0, 1),
    STREAMS_VERSION_FEATURE: (0, 1),
}
"""The lowest and highest implemented level of each feature. A new cluster starts at the highest."""

UNIMPLEMENTED_LEVELS: Final[Mapping[str, int]] = {}
"""Levels of Apache Kafka 4.4 above the implemented ones.

A cluster that already has such a level can be opened and keeps it, but what exceeds `SUPPORTED_FEATURES` is missing.
"""


def readable_levels() -> dict[str, tuple[int, int]]:
    """Return the lowest and highest level of each feature at which an existing cluster can be opened."""
    ranges = {name: SUPPORTED_FEATURES.get(name, (0, 0)) for name in (*SUPPORTED_FEATURES, *UNIMPLEMENTED_LEVELS)}
    return {name: (low, max(high, UNIMPLEMENTED_LEVELS.get(name, 0))) for name, (low, high) in ranges.items()}


def unimplemented_features(levels: Mapping[str, int]) -> dict[str, int]:
    """Return those of a cluster's finalized levels that exceed the implemented ones."""
    return {name: level for name, level in levels.items() if level > SUPPORTED_FEATURES.get(name, (0, 0))[1]}


def supported_feature_ranges() -> tuple[FeatureRange, ...]:
    """Return the feature level ranges that brokers and controllers register with."""
    return tuple(
        FeatureRange(name=name, min_supported_version=low, max_supported_version=high)
        for name, (low, high) in (*readable_levels().items(), (MIRROR_FEATURE, (0, 1)))
    )
