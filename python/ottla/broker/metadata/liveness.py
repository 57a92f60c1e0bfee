"""Liveness checks that keep Metadata responses accurate during a failover.

A client that loses its connection to a leader immediately requests metadata from another broker, often before any node
has detected the failure. If the response names the dead leader, librdkafka waits a second before it retries. So a
broker first pings each leader in the response. If one does not respond, the response is held until the controller has
fenced it. See docs/decisions/failover.md.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final

import trio

from ottla._protocol.messages.fetch import FetchRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla.broker.metadata.core.image import MetadataImage
    from ottla.broker.rpc.broker_peers import BrokerPeers

HOLD_S: Final = 1.0
"""Maximum time to delay Metadata responses for an unresponsive broker. They are not delayed again until it responds."""
RETRY_S: Final = 0.01
LISTED_S: Final = 3.0
"""How long a fenced broker counts as `just_fenced`."""
_PING: Final = FetchRequest(max_wait_ms=0)
"""The other broker's I/O thread serves this request, even while its event loop is busy."""
_LIBRDKAFKA: Final = re.compile("rdkafka|^confluent-kafka")
"""The software names of librdkafka and its bindings."""
_LIBRARY_VERSION: Final = re.compile(r"rdkafka-v?(\d{1,4})\.(\d{1,4})\.")
_REPORT_LIBRARY_VERSION: Final = frozenset({"librdkafka", "confluent-kafka-go", "confluent-kafka-dotnet"})
_DROPS_BROKERS_FROM: Final = (2, 10)
"""The first librdkafka version that removes brokers missing from a Metadata response.

It then also drops the partition's new leader. Version 2.16 still has this problem.
"""


def needs_fenced_brokers(software_name: str, software_version: str) -> bool:
    """Return whether a client drops a partition's new leader if the same Metadata response omits the old one.

    True for librdkafka 2.10 and later, and for a binding that does not report its librdkafka version. Other clients
    must not see a fenced broker, because they treat each listed broker as live. The arguments come from the client's
    ApiVersions request (KIP-511).
    """
    if not _LIBRDKAFKA.search(software_name):
        return False
    # A language binding reports its own version before librdkafka's, as in "2.3.0-rdkafka-2.3.0".
    prefix = "rdkafka-" if software_name in _REPORT_LIBRARY_VERSION and software_version[:1].isdigit() else ""
    found = _LIBRARY_VERSION.findall(prefix + software_version)
    return not found or tuple(map(int, found[-1])) >= _DROPS_BROKERS_FROM


class Liveness:
    """Pings other brokers on demand, with at most one request in flight per broker."""

    def __init__(self, peers: BrokerPeers) -> None:
        self._peers = peers
        self._unfenced: set[int] = set()
        self._fenced_s: dict[int, float] = {}
        self._silent: set[int] = set()
        self._pinging: set[int] = set()
        self._next: dict[int, trio.Event] = {}
        """By broker, an event that the next ping sets. The ping in flight does not count: it may predate a crash."""
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Ping on demand, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    def on_image(self, image: MetadataImage) -> None:
        unfenced = {broker_id for broker_id, broker in image.brokers.items() if not broker.fenced}
        self._fenced_s |= dict.fromkeys(self._unfenced - unfenced, trio.current_time())
        self._unfenced = unfenced
        self._silent &= unfenced

    def just_fenced(self) -> Collection[int]:
        """Return the brokers that were fenced within the last `LISTED_S` seconds."""
        return [broker_id for broker_id, at_s in self._fenced_s.items() if trio.current_time() < at_s + LISTED_S]

    async def confirm(self, broker_ids: Iterable[int]) -> None:
        """Wait until each broker has responded since this call or is fenced, for at most `HOLD_S`."""
        assert self._nursery is not None
        waits = []
        for broker_id in sorted(self._unfenced.intersection(broker_ids)):
            settled = self._next.setdefault(broker_id, trio.Event())
            if broker_id not in self._silent:
                waits.append(settled)
            if broker_id not in self._pinging:
                self._pinging.add(broker_id)
                start_unless_stopped(self._nursery, self._check, broker_id)
        with trio.move_on_after(HOLD_S):
            for settled in waits:
                await settled.wait()

    async def _check(self, broker_id: int) -> None:
        while (settled := self._next.pop(broker_id, None)) is not None:
            with trio.move_on_after(HOLD_S) as timeout:
                await self._ping(broker_id)
            settled.set()
            if not timeout.cancelled_caught:
                self._silent.discard(broker_id)
                continue
            self._silent.add(broker_id)
            self._next.pop(broker_id, settled).set()
        self._pinging.remove(broker_id)

    async def _ping(self, broker_id: int) -> None:
        while broker_id in self._unfenced:
            with contextlib.suppress(KafkaError):
                await self._peers.request(broker_id, ApiKey.FETCH, _PING)
                return
            await trio.sleep(RETRY_S)
