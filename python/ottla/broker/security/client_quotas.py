"""Client quotas. The data plane meters bytes and request time; this module meters mutations and connections.

Source: Kafka's `ClientQuotaManager`, `ClientRequestQuotaManager` and `ControllerMutationQuotaManager`.
"""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any, Final

from ottla._auth.principals import split_principal
from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.held_records import ClientQuotaRecord
from ottla.broker.security.core.quotas import (
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    Meter,
    QuotaGroup,
    QuotaGroupCache,
    Quotas,
)

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.metadata.runtime import Published


_NONE: Final = 0
"""The meter number that means no quota."""


class ClientQuotas:
    """The quotas in the published metadata, and the clients' usage."""

    def __init__(self, plane: DataPlane, config: BrokerConfig) -> None:
        self._plane = plane
        self._windows = config.integer("quota.window.num")
        self._window_ms = config.integer("quota.window.size.seconds") * 1000
        self._records: Any = None
        self._quotas = Quotas()
        self._new_numbers = itertools.count(1)
        self._numbers = QuotaGroupCache[int]()
        """The numbers of the data plane's meters."""
        self._meters = QuotaGroupCache[Meter]()

    def on_published(self, published: Published) -> None:
        """Apply changed quotas."""
        records = published.image.records_by_key(ClientQuotaRecord)
        if records is self._records or (self._records is None and not records):
            return
        self._records = records
        self._quotas = Quotas(published.image.records_of_type(ClientQuotaRecord))
        self._update_plane()

    def _update_plane(self) -> None:
        """Send the limits to the data plane. It drops all other meters, and queries each connection's quotas again."""
        limits = []
        for group, number in self._numbers.values.items():
            found = self._quotas.find(*group)
            if found is not None and found[0] == group:
                limits.append((number, _rate(*found)))
        self._plane.set_quotas(limits, is_on=bool(self._quotas), windows=self._windows, window_ms=self._window_ms)

    def admits(self, address: str, now_ms: int) -> bool:
        """Count a new connection. Return False if its address exceeds the connection creation rate."""
        limit = self._quotas.connections_per_second(address)
        if limit is None:
            return True
        meter = self._meter(QuotaGroup(CONNECTION_CREATION_RATE, address, ""))
        if meter.wait_ms(limit, now_ms):
            return False
        meter.record(1, now_ms)
        return True

    def charge(self, session_id: int, principal: str, client_id: str) -> None:
        """Assign a connection to the data plane's meters for its principal and client id."""
        if self._numbers.trim():
            self._update_plane()
        self._plane.charge_to(
            session_id,
            self._number(PRODUCER_BYTE_RATE, principal, client_id),
            self._number(CONSUMER_BYTE_RATE, principal, client_id),
            self._number(REQUEST_PERCENTAGE, principal, client_id),
        )

    def _number(self, key: str, principal: str, client_id: str) -> int:
        found = self._quotas.find(key, split_principal(principal)[1], client_id)
        if found is None:
            return _NONE
        group, limit = found
        number = self._numbers.get(group, self._new_numbers.__next__)
        self._plane.add_quota(number, _rate(group, limit))
        return number

    @property
    def is_enabled(self) -> bool:
        """Whether any quota is defined."""
        return bool(self._quotas)

    def on_request(self, principal: str, client_id: str | None, *, duration_us: int, now_ms: int) -> int:
        """Record a request's processing time. Return the throttle time in ms."""
        if not self._quotas:
            return 0
        if self._numbers.trim():
            self._update_plane()
        number = self._number(REQUEST_PERCENTAGE, principal, client_id or "")
        return 0 if number == _NONE else self._plane.count_time(number, duration_us, now_ms)

    def on_mutations(self, principal: str, client_id: str | None, partitions: int, now_ms: int) -> int:
        """Record created or deleted partitions. Return the throttle time in ms."""
        found = self._quotas.find(CONTROLLER_MUTATION_RATE, split_principal(principal)[1], client_id or "")
        if found is None:
            return 0
        group, limit = found
        meter = self._meter(group)
        if partitions:
            meter.record(partitions, now_ms)
        return meter.wait_ms(limit, now_ms)

    def _meter(self, group: QuotaGroup) -> Meter:
        self._meters.trim()
        return self._meters.get(group, lambda: Meter(windows=self._windows, window_ms=self._window_ms))


def _rate(group: QuotaGroup, limit: float) -> float:
    """Convert a limit to the data plane's unit: bytes or microseconds per second."""
    return limit * 10_000 if group.key == REQUEST_PERCENTAGE else limit
