"""The settings that mark a topic as a copy of another cluster's. See docs/decisions/mirroring.md."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

SOURCE_CLUSTER: Final = "ottla.mirror.source.cluster.id"
BASE_EPOCH: Final = "ottla.mirror.base.epoch"
"""The first local leader epoch. Lower epochs are the source's."""
PROMOTED_EPOCH: Final = "ottla.mirror.promoted.epoch"
"""The first leader epoch in which the topic is writable, the same for all its partitions."""
MIRROR_STATE: Final = (SOURCE_CLUSTER, BASE_EPOCH, PROMOTED_EPOCH)
"""The controller keeps these among a topic's settings. Clients neither see nor set them."""


def base_epoch(overrides: Mapping[str, str]) -> int:
    """Return the `BASE_EPOCH`, which is 0 unless the topic is a copy."""
    return int(overrides.get(BASE_EPOCH, 0))


def first_epoch(overrides: Mapping[str, str]) -> int:
    """Return the leader epoch of a partition that is added to the topic."""
    return int(overrides.get(PROMOTED_EPOCH, base_epoch(overrides)))


def is_read_only(overrides: Mapping[str, str]) -> bool:
    """Return whether a topic is a copy that has not been promoted."""
    return BASE_EPOCH in overrides and PROMOTED_EPOCH not in overrides


def mirror_state(overrides: Mapping[str, str]) -> dict[str, str]:
    """Return the topic's `MIRROR_STATE`."""
    return {name: overrides[name] for name in MIRROR_STATE if name in overrides}
