"""Shares a shard's log with the data plane, which appends offset commits while the state machine is not running."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ottla.broker.coordinator.core.shard import LoadedRecord, Shard

if TYPE_CHECKING:
    from ottla._native import CommitGate


class Delegation:
    """A shard and the gate of its partition, which starts suspended."""

    __slots__ = ("_is_open", "_shard", "gate")

    def __init__(self, gate: CommitGate, shard: Shard[Any]) -> None:
        self.gate = gate
        self._shard = shard
        self._is_open = False

    def catch_up(self, *, suspends: bool) -> None:
        """Replay the data plane's records. Call it before each read, and with `suspends` before each decision."""
        if self._is_open:
            self._is_open = not suspends
            records, end_offset, high_watermark = self.gate.take(suspends=suspends)
            loaded = [LoadedRecord(*record) for record in records]
            self._shard.catch_up(loaded, end_offset=end_offset, high_watermark=high_watermark)

    def resume(self) -> None:
        """Let the data plane append again, unless the records or the effects of a decision are still pending."""
        if not self._is_open and not self._shard.has_decided:
            self._is_open = True
            self.gate.resume(self._shard.end_offset, is_waiting=self._shard.is_waiting)
