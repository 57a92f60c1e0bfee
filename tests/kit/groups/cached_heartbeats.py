"""A socket-free model of `coordinators.heartbeat_cache`, which serves heartbeats without the state machine."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import NamedTuple

from ottla.broker.groups.core.machine import GroupMachine


@dataclass(slots=True)
class _CachedResponse:
    group_id: str
    member_id: str
    is_right: Callable[[], bool]
    heard_ms: int | None = None


class Key(NamedTuple):
    """A cache key. Identical requests have equal keys."""

    kind: str
    fields: Hashable


class CachedHeartbeats:
    def __init__(self, machine: GroupMachine) -> None:
        self._machine = machine
        self._responses: dict[Key, _CachedResponse] = {}

    def respond(self, key: Key, now_ms: int) -> bool:
        """Return whether the request is served from the cache."""
        found = self._responses.get(key)
        if found is None:
            return False
        found.heard_ms = now_ms
        return True

    def cache_response(self, key: Key, group_id: str, member_id: str, is_right: Callable[[], bool]) -> None:
        """Cache a response. `is_right` checks that the state machine would give the same one."""
        self._responses[key] = _CachedResponse(group_id, member_id, is_right)

    def withdraw(self, changed: set[str]) -> None:
        """Invalidate the cached responses of these groups."""
        for key, cached in list(self._responses.items()):
            if cached.group_id in changed:
                self._withdraw(key)

    def withdraw_all(self) -> None:
        for key in list(self._responses):
            self._withdraw(key)

    def report_heartbeats(self) -> None:
        for cached in self._responses.values():
            self._report(cached)

    def check(self) -> None:
        for key, cached in self._responses.items():
            assert cached.is_right(), f"{key} is still cached"

    def _withdraw(self, key: Key) -> None:
        self._report(self._responses.pop(key))

    def _report(self, cached: _CachedResponse) -> None:
        if cached.heard_ms is not None:
            self._machine.on_heard(cached.group_id, cached.member_id, cached.heard_ms)
            cached.heard_ms = None
