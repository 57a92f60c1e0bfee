"""The replication throttles of the moves in flight (KIP-73)."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from ottla._common.balancing import THROTTLED_REPLICAS, Move, throttle_entries
from ottla.cli.reassignment.survey import topic_settings
from ottla.client import Admin, ConfigSource, ResourceType
from ottla.errors import ErrorCode, KafkaError

RATES: Final = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
DEFAULT_BYTES_PER_SECOND: Final = 50 << 20


class Throttles:
    """Keeps the throttled replicas equal to the moves in flight. A topic that throttles `*` is left as it is.

    All state is read from the cluster, so any run removes what an interrupted one left.
    """

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._lists: dict[tuple[str, str], str] = {}
        self._rates: dict[int, dict[str, str | None]] = {}
        """The rates of each broker before this run."""
        self._applied: set[int] = set()

    async def read(self, topics: Iterable[str]) -> int | None:
        """Read the current throttles. Return the rate that an earlier run set, in bytes per second."""
        self._lists = await topic_settings(self._admin, topics, THROTTLED_REPLICAS)
        for broker in sorted(self._admin.network.view.brokers):
            entries = await self._admin.configs.describe(ResourceType.BROKER, str(broker), keys=RATES)
            self._rates[broker] = {e.name: e.value for e in entries if e.source is ConfigSource.DYNAMIC_BROKER_CONFIG}
        return min((int(rate) for rates in self._rates.values() for rate in rates.values() if rate), default=None)

    async def apply(self, moves: Collection[Move], bytes_per_second: int | None) -> None:
        """Throttle exactly these moves. A rate of 0 throttles nothing, and None keeps the brokers' rates."""
        wanted = throttle_entries(() if bytes_per_second == 0 else moves)
        for broker in (
            sorted(self._admin.network.view.brokers.keys() - self._applied) if wanted and bytes_per_second else ()
        ):
            await self._admin.configs.alter(
                ResourceType.BROKER, str(broker), dict.fromkeys(RATES, str(bytes_per_second))
            )
            self._applied.add(broker)
        for topic in sorted({topic for topic, _ in (*wanted, *self._lists)}):
            values = {key: ",".join(sorted(wanted.get((topic, key), ()))) for key in THROTTLED_REPLICAS}
            changes = {key: v for key, v in values.items() if self._lists.get((topic, key), "") not in ("*", v)}
            try:
                if changes:
                    await self._admin.configs.alter(
                        ResourceType.TOPIC, topic, {k: v or None for k, v in changes.items()}
                    )
            except KafkaError as error:
                if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    raise
            self._lists |= {(topic, key): value for key, value in changes.items()}

    async def remove(self) -> None:
        """Remove all throttles. If a topic throttles `*`, the brokers get their earlier rates back."""
        await self.apply((), 0)
        is_permanent = "*" in self._lists.values()
        for broker in sorted(self._admin.network.view.brokers):
            before = self._rates.get(broker, {})
            if broker in self._applied or (before and not is_permanent):
                rates = {key: before.get(key) if is_permanent else None for key in RATES}
                await self._admin.configs.alter(ResourceType.BROKER, str(broker), rates)
