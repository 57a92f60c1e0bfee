"""Client quotas: which quota applies to a client, and how long the client is throttled when it exceeds it.

A quota is set for a user, a client id, both, or their defaults; the most specific one applies. Clients that share a
quota are metered together. A request that exceeds the quota is still served. The client is then throttled until its
average rate is back at the quota: the response carries the throttle time, and the connection is muted for that long.
See Kafka's `ClientQuotaManager` (KIP-13, KIP-55, KIP-124, KIP-219, KIP-599).
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Generic, NamedTuple, TypeVar

from ottla.broker.metadata.core.held_records import ClientQuotaRecord

T = TypeVar("T")

USER: Final = "user"
CLIENT_ID: Final = "client-id"
IP: Final = "ip"
ENTITY_TYPES: Final = (USER, CLIENT_ID, IP)

PRODUCER_BYTE_RATE: Final = "producer_byte_rate"
CONSUMER_BYTE_RATE: Final = "consumer_byte_rate"
REQUEST_PERCENTAGE: Final = "request_percentage"
CONTROLLER_MUTATION_RATE: Final = "controller_mutation_rate"
CONNECTION_CREATION_RATE: Final = "connection_creation_rate"
KEYS_OF_CLIENTS: Final = (PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE, REQUEST_PERCENTAGE, CONTROLLER_MUTATION_RATE)
KEYS_OF_IPS: Final = (CONNECTION_CREATION_RATE,)
WHOLE_NUMBERS: Final = (PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE, CONNECTION_CREATION_RATE)

_DEFAULT: Final = None
_ABSENT: Final = ""
"""Marks an entity type that is not part of the quota. Real entities have a name, or None for the default."""


class QuotaGroup(NamedTuple):
    """The clients that share one quota and are metered together. An empty name matches all."""

    key: str
    user: str
    client_id: str


class QuotaGroupCache(Generic[T]):
    """An LRU cache with a value per quota group. It is bounded because clients may use a new client id every time."""

    def __init__(self, bytes_max: int = 32 << 20) -> None:
        self.values: OrderedDict[QuotaGroup, T] = OrderedDict()
        """The entries, most recently used last."""
        self._bytes_max = bytes_max
        self._bytes = 0

    def get(self, group: QuotaGroup, make: Callable[[], T]) -> T:
        """Return the group's value, creating it if necessary."""
        if group not in self.values:
            self.values[group] = make()
            self._bytes += _size(group)
        self.values.move_to_end(group)
        return self.values[group]

    def trim(self) -> bool:
        """If the size limit is exceeded, evict the least recently used half and return True."""
        if self._bytes <= self._bytes_max:
            return False
        while self._bytes > self._bytes_max // 2:
            self._bytes -= _size(self.values.popitem(last=False)[0])
        return True


def _size(group: QuotaGroup) -> int:
    """Estimate the size in bytes of a quota group and its meter."""
    return 600 + len(group.user) + len(group.client_id)


class Quotas:
    """The configured quotas, by entity."""

    def __init__(self, records: Iterable[ClientQuotaRecord] = ()) -> None:
        self._values: dict[tuple[str, str | None, str | None], float] = {}
        self._of_addresses: dict[str | None, float] = {}
        for record in records:
            names: Mapping[str, str | None] = {part.entity_type: part.entity_name for part in record.entity}
            if IP in names:
                self._of_addresses[names[IP]] = record.value
            else:
                self._values[record.key, names.get(USER, _ABSENT), names.get(CLIENT_ID, _ABSENT)] = record.value

    def __bool__(self) -> bool:
        return bool(self._values)

    def find(self, key: str, user: str, client_id: str) -> tuple[QuotaGroup, float] | None:
        """Return the group that a client is metered in and its quota, or None if no quota applies."""
        for of_user, of_client in (
            (user, client_id),
            (user, _DEFAULT),
            (user, _ABSENT),
            (_DEFAULT, client_id),
            (_DEFAULT, _DEFAULT),
            (_DEFAULT, _ABSENT),
            (_ABSENT, client_id),
            (_ABSENT, _DEFAULT),
        ):
            value = self._values.get((key, of_user, of_client))
            if value is not None:
                return QuotaGroup(
                    key, "" if of_user == _ABSENT else user, "" if of_client == _ABSENT else client_id
                ), value
        return None

    def connections_per_second(self, address: str) -> float | None:
        """Return the connection creation rate limit of an IP address."""
        return self._of_addresses.get(address, self._of_addresses.get(None))


class Meter:
    """A rate averaged over a sliding window, used to compute throttle times."""

    __slots__ = ("_samples", "_total", "_window_ms", "_windows_max")

    def __init__(self, *, windows: int, window_ms: int) -> None:
        """Create a meter that keeps `windows` samples (`quota.window.num`) of `window_ms` each."""
        self._window_ms = window_ms
        self._windows_max = windows
        self._samples: deque[list[float]] = deque()
        """[start in ms, amount] of each window that recorded anything."""
        self._total = 0.0

    def record(self, amount: float, now_ms: int) -> None:
        """Add an amount to the current window."""
        self._expire_samples(now_ms)
        if not self._samples or now_ms - self._samples[-1][0] >= self._window_ms:
            self._samples.append([now_ms, 0.0])
        self._samples[-1][1] += amount
        self._total += amount

    def wait_ms(self, limit: float, now_ms: int) -> int:
        """Return the throttle time that brings the average rate per second back to `limit`, or 0."""
        self._expire_samples(now_ms)
        if not self._samples:
            return 0
        # Average over at least all windows but the current one, so that an initial burst does not inflate the rate.
        span_ms = max(now_ms - self._samples[0][0], (self._windows_max - 1) * self._window_ms)
        excess = self._total * 1000 / span_ms - limit
        return 0 if excess <= 0 else max(1, round(excess / limit * span_ms))

    def _expire_samples(self, now_ms: int) -> None:
        while self._samples and now_ms - self._samples[0][0] >= self._windows_max * self._window_ms:
            self._total -= self._samples.popleft()[1]
        if not self._samples:
            self._total = 0.0
