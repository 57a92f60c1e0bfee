"""What a broker tells the controller about its replicas of topics whose tiering is being turned off."""

from __future__ import annotations

import uuid

from msgspec import Struct


class Holding(Struct, frozen=True, kw_only=True, array_like=True):
    """A replica has all records from `offset` on. That counts only while the two counters are current."""

    topic_id: uuid.UUID
    partition: int
    partition_epoch: int
    tiering_changes: int
    offset: int


class HoldingsRequest(Struct, frozen=True, kw_only=True):
    broker_id: int
    holdings: tuple[Holding, ...]


class HoldingsResponse(Struct, frozen=True, kw_only=True):
    offsets: tuple[int | None, ...]
    """For each holding, the offset from which all replicas must have the records; None if it did not count."""
