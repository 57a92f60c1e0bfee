"""SHELL. All connections of one client: to the bootstrap servers first, then to brokers by node id."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio

from ottla._common.backoff import backoff
from ottla._protocol.messages.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla._protocol.versions import ApiKey
from ottla.client._environment import default_security
from ottla.client._network.connection import Connection, OnResponse, await_response, first_connection, open_connection
from ottla.client._network.core.cluster import ClusterView
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.forks import raise_forked, watch
from ottla.client._network.thread import Tasks, log, on_client_thread
from ottla.client._security_settings import SecuritySettings
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client._network.security import Security

T = TypeVar("T")
BOOTSTRAP_NODE = -1
RETRY_BACKOFF_MS = 100
RETRY_BACKOFF_MIN_MS = 10
"""The first pause of `retrying`: a new topic or the end of a transaction is there within milliseconds."""
RETRY_BACKOFF_MAX_MS = 1_000
LONG_POLLS: Final = frozenset({ApiKey.FETCH, ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.SHARE_FETCH})
"""Requests that a broker answers when something happens. It answers a connection in order: each of these kinds has one
of its own, so that nothing else waits behind it."""
LOOKUPS: Final = frozenset({ApiKey.METADATA, ApiKey.FIND_COORDINATOR})
"""Any broker answers these at once. A silent broker gets a third of the time limit, which leaves time for another."""
OVERDUE_S: Final = 2.0
"""While a response takes longer, the client asks other brokers this often whether the cluster still has that broker."""


class ClosedClient(RuntimeError):
    """A client was used before or after its block."""


class InvalidServers(ValueError):
    """A text that names no bootstrap server."""


def parse_servers(servers: str | Sequence[str]) -> list[tuple[str, int]]:
    """`host:port[,host:port]` or a list of them; IPv6 in brackets. Raises InvalidServers.

    As in Kafka `PLAINTEXT://` may stand before it, which is how listeners are written.
    """
    parts = servers.split(",") if isinstance(servers, str) else list(servers)
    found = []
    for part in (p.strip() for p in parts):
        scheme, slashes, address = part.rpartition("://")
        if slashes and scheme.upper() != "PLAINTEXT":
            raise InvalidServers(f"{part!r} is a URL: a broker is named as host:port, here {address.partition('/')[0]}")
        host, colon, port = address.rpartition(":")
        if not colon or not host or not (port.isascii() and port.isdigit() and 0 < int(port) <= 65_535):
            raise InvalidServers(f"{part!r} is not host:port")
        found.append((host.removeprefix("[").removesuffix("]"), int(port)))
    if not found:
        raise InvalidServers("no bootstrap server is given")
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestStatistics:
    """Requests of one API so far. The seconds include the waiting of those that wait for something to happen."""

    count: int
    failed: int
    """Without an answer."""
    seconds: float
    seconds_max: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientStatistics:
    """What a client has done so far."""

    connections: int
    """Open now."""
    requests: Mapping[str, RequestStatistics]
    """By API, such as FETCH."""


def read_security(settings: SecuritySettings, servers: Sequence[tuple[str, int]]) -> Security | None:
    """What connections need for TLS and SASL; None: nothing. Without any setting, the environment decides.

    Raises: ValueError, OSError (a file of certificates).
    """
    if not settings:
        return default_security(servers)
    from ottla.client._network.security import security_of

    return security_of(settings)


class Network:
    """Connections by node, the metadata view, and retries. Its coroutines may be awaited on any event loop."""

    def __init__(
        self,
        servers: Sequence[tuple[str, int]],
        *,
        client_id: str,
        request_timeout_ms: int,
        security: Security | None = None,
    ) -> None:
        self._security = security
        self._servers = list(servers)
        self.client_id: str = client_id
        self.request_timeout_ms: int = request_timeout_ms
        self.view: ClusterView = ClusterView()
        self._connections: dict[tuple[int, ApiKey | None], Connection] = {}
        self._opening: dict[tuple[int, ApiKey | None], asyncio.Lock] = {}
        self._coordinators: dict[tuple[int, str], int] = {}
        self._lost_nodes: set[int] = set()
        self._is_refreshing_after_disconnect = False
        """Brokers that failed a request: they may have lost their partitions, or have a new address."""
        self.trouble: ConnectionLost | None = None
        """Why the last request was not answered; None when it was."""
        self._calls: dict[ApiKey, list[float]] = {}
        """Requests, failures, seconds in all and at most."""
        self._is_inherited = self._is_closed = False
        self._tasks = Tasks(lambda error: log.error("watching brokers failed", exc_info=error))
        self._is_watching = False
        self._advertised: set[tuple[str, int]] = set()
        """Addresses that were in the metadata. A bootstrap server may have another."""
        self._connecting: dict[anyio.CancelScope, tuple[tuple[str, int], float]] = {}
        """Where to, and since when."""
        watch(self)

    def on_forked(self) -> None:
        self._is_inherited = True

    def is_transient(self, error: Exception) -> bool:
        """Whether a consumer rides an error out. If no broker has ever answered, the address may be wrong."""
        return isinstance(error, KafkaError) and error.retriable and bool(self._connections)

    def _check_open(self) -> None:
        if self._is_inherited:
            raise_forked()
        if self._is_closed:
            raise ClosedClient(f"{self.client_id} is used outside its `async with` block (or `with` block)")

    def ready(self, node_id: int, api: ApiKey | None) -> Connection | None:
        """The connection for `submit`, if it is open and logged in."""
        connection = self._connections.get((node_id, api if api in LONG_POLLS else None))
        return connection if connection is not None and connection.is_ready else None

    @on_client_thread
    async def connection(self, node_id: int, api: ApiKey | None = None) -> Connection:
        """The connection to a node for requests of this kind, opened on first use. Raises ConnectionLost."""
        self._check_open()
        key = (node_id, api if api in LONG_POLLS else None)
        try:
            async with self._opening.setdefault(key, asyncio.Lock()):
                connection = self._connections.get(key)
                if connection is None or connection.is_closed:
                    connection = self._connections[key] = await self._connect(node_id, api)
            if self._is_closed:
                connection.close()
            await connection.renew_session(self.request_timeout_ms)
        except ConnectionLost as error:
            self._on_lost(node_id, error)
            raise
        return connection

    async def _connect(self, node_id: int, api: ApiKey | None) -> Connection:
        first = self._connections.get((BOOTSTRAP_NODE, None))
        if node_id == BOOTSTRAP_NODE:
            addresses = dict.fromkeys([(b.host, b.port) for b in self.view.brokers.values()] + self._servers)
            failed_last = sorted(addresses, key=lambda address: first is not None and address == first.address)
            return await first_connection([partial(self._open, *address) for address in failed_last])
        broker = self.view.brokers.get(node_id)
        if broker is None:
            raise ConnectionLost(f"broker {node_id} is not known")
        is_alone = len(self.view.brokers) == 1  # in a cluster, metadata must not wait behind a stuck request
        if (
            is_alone
            and api not in LONG_POLLS
            and first
            and first.is_ready
            and first.address == (broker.host, broker.port)
        ):
            return first
        return await self._open(broker.host, broker.port)

    async def _open(self, host: str, port: int) -> Connection:
        timeout_ms = self._lookup_timeout_ms()
        with anyio.CancelScope() as scope:
            self._connecting[scope] = (host, port), time.monotonic()
            try:
                return await open_connection(
                    host, port, client_id=self.client_id, timeout_ms=timeout_ms, security=self._security
                )
            finally:
                del self._connecting[scope]
        raise ConnectionLost(f"{host}:{port} is unresponsive, and the cluster has fenced it")

    def _lookup_timeout_ms(self) -> int:
        return self.request_timeout_ms // (3 if len(self.view.brokers) > 1 else 1)

    def _on_lost(self, node_id: int, error: ConnectionLost) -> None:
        if self.trouble is None and not self._is_closed:
            log.info("%s: %s", self.client_id, error)
        self.trouble = error
        if node_id != BOOTSTRAP_NODE:
            self._lost_nodes.add(node_id)
            for key, coordinator_id in self._coordinators.copy().items():
                if coordinator_id == node_id:
                    self._coordinators.pop(key, None)

    def submit(
        self,
        connection: Connection,
        node_id: int,
        api: ApiKey,
        message: Any,
        on_response: OnResponse,
        *,
        version_max: int | None = None,
        timeout_ms: int | None = None,
    ) -> None:
        """`send` without a task, on the client thread. Raises KafkaError; `on_answer` is not called then."""
        if timeout_ms is None:
            timeout_ms = self._lookup_timeout_ms() if api in LOOKUPS else self.request_timeout_ms
        count = partial(self.on_response, node_id, api, time.monotonic(), on_response)
        connection.submit(api, connection.version(api, at_most=version_max), message, timeout_ms, count)

    def on_response(self, node_id: int, api: ApiKey, began_s: float, then: OnResponse, response: Any) -> None:
        """Count a request that began at `time.monotonic()` seconds, and pass its answer on."""
        calls = self._calls.get(api) or self._calls.setdefault(api, [0, 0, 0.0, 0.0])
        took_s = time.monotonic() - began_s
        calls[0] += 1
        calls[2] += took_s
        calls[3] = max(calls[3], took_s)
        if isinstance(response, ConnectionLost):
            calls[1] += 1
            self._on_lost(node_id, response)
        else:
            self.trouble = None
        then(response)

    @on_client_thread
    async def send(
        self, node_id: int, api: ApiKey, message: Any, *, version_max: int | None = None, timeout_ms: int | None = None
    ) -> Any:
        """One request to one node, once. Raises ConnectionLost (also when it times out), KafkaError."""
        self._check_open()
        connection = self.ready(node_id, api) or await self.connection(node_id, api)
        return await await_response(
            partial(self.submit, connection, node_id, api, message, version_max=version_max, timeout_ms=timeout_ms)
        )

    def statistics(self) -> ClientStatistics:
        return ClientStatistics(
            connections=len({id(one) for one in self._connections.values() if not one.is_closed}),
            requests={
                api.name: RequestStatistics(count=int(count), failed=int(failed), seconds=total_s, seconds_max=max_s)
                for api, (count, failed, total_s, max_s) in self._calls.items()
            },
        )

    async def send_any(self, api: ApiKey, message: Any, *, version_max: int | None = None) -> Any:
        """One request to whichever broker answers, tried again while connections fail."""
        return await self.retrying(lambda: self.send(BOOTSTRAP_NODE, api, message, version_max=version_max))

    async def retrying(self, call: Callable[[], Awaitable[T]], *, timeout_ms: int | None = None, silent: str = "") -> T:
        """Repeat while retriable errors come, for `timeout_ms` at most, also if calls retry by themselves.

        Args:
            silent: Stands before the text of the error that says that nothing at all came.
        Raises: KafkaError: the first that is not retriable, or the last one when the time is up.
        """
        limit_ms = self.request_timeout_ms if timeout_ms is None else timeout_ms
        last: KafkaError | None = None
        with anyio.move_on_after(limit_ms / 1000):
            delays_ms = backoff(RETRY_BACKOFF_MIN_MS, RETRY_BACKOFF_MAX_MS)
            while True:
                try:
                    if (
                        isinstance(last, ConnectionLost)
                        and self._lost_nodes
                        and not self._is_refreshing_after_disconnect
                    ):
                        await self._refresh_after_disconnect()
                    return await call()
                except KafkaError as error:
                    if not error.retriable:
                        raise
                    last = error
                await anyio.sleep(next(delays_ms) / 1000)
        silent = silent or ", ".join(f"{host}:{port}" for host, port in self._servers) + ": "
        raise last or self.trouble or ConnectionLost(f"{silent}no response within {limit_ms} ms")

    @on_client_thread
    async def _refresh_after_disconnect(self) -> None:
        lost, self._lost_nodes = self._lost_nodes, set()
        topics = self.view.topics.values()
        self._is_refreshing_after_disconnect = (
            True  # the refresh retries too, and must not begin another one inside itself
        )
        try:
            await self.refresh([t.name for t in topics if any(p.leader_id in lost for p in t.partitions.values())])
        finally:
            self._is_refreshing_after_disconnect = False

    async def reach(self, *, timeout_ms: int) -> None:
        """Connect to one of the bootstrap servers. Raises ConnectionLost."""
        servers = ", ".join(f"{host}:{port}" for host, port in self._servers)
        silent = f"{servers} cannot be reached: "
        await self.retrying(lambda: self.connection(BOOTSTRAP_NODE), timeout_ms=timeout_ms, silent=silent)

    @on_client_thread
    async def refresh(self, topics: Collection[str] | None, *, auto_create: bool = False) -> None:
        """Ask for metadata: of all topics (None), or of these."""
        requested = None if topics is None else tuple(MetadataRequestTopic(name=t) for t in sorted(topics))
        message = MetadataRequest(topics=requested, allow_auto_topic_creation=auto_create)
        response: MetadataResponse = await self.send_any(ApiKey.METADATA, message)
        self.view.update(response, all_topics=topics is None)
        self._advertised |= {(b.host, b.port) for b in response.brokers}
        if len(self.view.brokers) > 1 and not self._is_watching:
            self._is_watching = True
            self._tasks.start_soon(self._watch_brokers)

    async def _watch_brokers(self) -> None:
        """Give up a broker that hangs as soon as the cluster has fenced it, not only when the request times out."""
        while True:
            await asyncio.sleep(OVERDUE_S / 2)
            overdue = [one for one in self._connections.values() if one.waiting_s > OVERDUE_S]
            silent = {one.address for one in overdue} | {
                at for at, since_s in self._connecting.values() if time.monotonic() - since_s > OVERDUE_S
            }
            others = [b.node_id for b in self.view.brokers.values() if (b.host, b.port) not in silent]
            if not silent or not others:
                continue
            with suppress(KafkaError), anyio.move_on_after(OVERDUE_S):
                request = MetadataRequest(topics=(), allow_auto_topic_creation=False)
                response: MetadataResponse = await self.send(random.choice(others), ApiKey.METADATA, request)
                self._disconnect_fenced(silent & self._advertised - {(b.host, b.port) for b in response.brokers})

    def _disconnect_fenced(self, addresses: set[tuple[str, int]]) -> None:
        for connection in list(self._connections.values()):
            if connection.address in addresses:
                connection.close("is unresponsive, and the cluster has fenced it")
        for scope, (address, _) in self._connecting.items():
            if address in addresses:
                scope.cancel()

    @on_client_thread
    async def refresh_until_known(self, topics: Collection[str], *, auto_create: bool, timeout_ms: int) -> None:
        """Ask until each topic is there with leaders. Raises KafkaError of the first that stays away."""

        async def once() -> None:
            await self.refresh(topics, auto_create=auto_create)
            for topic in topics:
                if topic not in self.view.topics:
                    raise self.view.error_of(topic)
                if any(p.leader_id not in self.view.brokers for p in self.view.topics[topic].partitions.values()):
                    raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"topic {topic!r} has partitions without leader")

        await self.retrying(once, timeout_ms=timeout_ms)

    async def coordinator(self, key: str, *, key_type: int = 0) -> int:
        """The node that coordinates a group (key_type 0) or transactional id (1), found once and kept."""
        known = self._coordinators.get((key_type, key))
        if known is not None:
            return known
        return await self._find_coordinator(key, key_type)

    @on_client_thread
    async def _find_coordinator(self, key: str, key_type: int) -> int:
        async def once() -> int:
            message = FindCoordinatorRequest(key=key, key_type=key_type, coordinator_keys=(key,))
            response: FindCoordinatorResponse = await self.send(BOOTSTRAP_NODE, ApiKey.FIND_COORDINATOR, message)
            found = response.coordinators[0] if response.coordinators else None
            if found is None:
                found = Coordinator(
                    key=key,
                    node_id=response.node_id,
                    host=response.host,
                    port=response.port,
                    error_code=response.error_code,
                    error_message=response.error_message,
                )
            if found.error_code is not ErrorCode.NONE:
                kind = "transactional id" if key_type else "group"
                raise KafkaError(found.error_code, f"{kind} {key!r}: {found.error_message or found.error_code.name}")
            known = self.view.brokers.get(found.node_id)
            if known is None or (known.host, known.port) != (found.host, found.port):
                await self.refresh(())
            return found.node_id

        node_id = await self.retrying(once)
        self._coordinators[(key_type, key)] = node_id
        return node_id

    def forget_coordinator(self, key: str, *, key_type: int = 0) -> None:
        self._coordinators.pop((key_type, key), None)

    async def send_to_coordinator(
        self, group_id: str, api: ApiKey, message: Any, *, timeout_ms: int | None = None
    ) -> Any:
        """One request to a group's coordinator, once. A lost connection forgets the coordinator."""
        return await self.send(await self.coordinator(group_id), api, message, timeout_ms=timeout_ms)

    async def aclose(self) -> None:
        """End all connections, on the client thread."""
        self._is_closed = True
        await self._tasks.aclose()
        for connection in list(self._connections.values()):
            connection.close()
