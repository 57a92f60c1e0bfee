"""All connections of one client: to the bootstrap servers first, then to brokers by node id."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

import anyio

from ottla._common.backoff import backoff
from ottla._protocol.messages.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla._protocol.versions import ApiKey
from ottla.client._network.connection import (
    IDENTITY_VERSION,
    Connection,
    OnResponse,
    await_response,
    first_connection,
    open_connection,
)
from ottla.client._network.core.cluster import ClusterView
from ottla.client._network.errors import ConnectionLost, WrongBroker
from ottla.client._network.forks import raise_forked, watch
from ottla.client._network.outage import NO_BROKER, NOT_ADVERTISED, OutageNotice
from ottla.client._network.thread import Tasks, log, on_client_thread
from ottla.errors import ErrorCode, KafkaError, _explain_denial

if TYPE_CHECKING:
    from ottla.client._network.security import Security

T = TypeVar("T")
BOOTSTRAP_NODE = -1
RETRY_BACKOFF_MS = 100
RETRY_BACKOFF_MIN_MS = 10
"""The first delay of `retrying`. Topic creation and transaction completion take milliseconds."""
RETRY_BACKOFF_MAX_MS = 1_000
LONG_POLLS: Final = frozenset({ApiKey.FETCH, ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.SHARE_FETCH})
"""Requests that can wait at the broker. Responses are ordered, so each type gets a dedicated connection."""
LOOKUPS: Final = frozenset({ApiKey.METADATA, ApiKey.FIND_COORDINATOR})
"""Any broker serves these immediately. Each attempt gets a third of the timeout, leaving time for other brokers."""
OVERDUE_S: Final = 2.0
"""When a response takes longer than this, the client checks with other brokers whether its broker is fenced."""
REPLACEMENT_CHECK_S: Final = 1.0


class ClosedClient(RuntimeError):
    """A client was used outside its `async with` or `with` block."""

    __module__ = "ottla.client"


class InvalidServers(ValueError):
    """The bootstrap servers are not a list of `host:port` addresses."""

    __module__ = "ottla.client"


def parse_servers(servers: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse `host:port[,host:port]` or a list of addresses. Raises `InvalidServers`.

    IPv6 hosts are in brackets. As in Kafka, a `PLAINTEXT://` prefix is accepted.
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
    """Request counts and latencies of one API. Times include waiting at the broker, as in a long poll."""

    count: int
    failed: int
    """Requests that received no response."""
    seconds: float
    seconds_max: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientStatistics:
    """A snapshot of a client's connections and requests."""

    connections: int
    """The number of open connections."""
    requests: Mapping[str, RequestStatistics]
    """By API name, such as `"FETCH"`."""


class Network:
    """A client's connections, cached metadata (`view`) and retry logic. Get it from `client.network`.

    Its coroutines may be awaited on any event loop.
    """

    def __init__(
        self,
        servers: Sequence[tuple[str, int]],
        *,
        client_id: str,
        request_timeout_ms: int,
        security: Security | None = None,
        note: str = "",
    ) -> None:
        self._security = security
        self.note: str = note
        """Why the connection file's login is not used for these servers, or an empty string."""
        self._servers = list(servers)
        self.client_id: str = client_id
        self.request_timeout_ms: int = request_timeout_ms
        self.view: ClusterView = ClusterView(explain_denial=self.denial_of_topic)
        self.role: Literal["DESCRIBE", "READ", "WRITE"] = "DESCRIBE"
        """What the client does with topics, for the messages of authorization errors."""
        self.sync_required_by: str = ""
        """If set, Ottla's brokers sync the topics that they create automatically for this client, and name this."""
        self._connections: dict[tuple[int, ApiKey | None], Connection] = {}
        self._opening: dict[tuple[int, ApiKey | None], asyncio.Lock] = {}
        self._coordinators: dict[tuple[int, str], int] = {}
        self._lost_nodes: set[int] = set()
        """Brokers that failed a request: they may have lost their partitions, or have a new address."""
        self._is_refreshing_after_disconnect = False
        self.current_error: ConnectionLost | None = None
        """Why the last request received no response, or `None` if it received one."""
        self._calls: dict[ApiKey, list[float]] = {}
        """By API: requests, failures, total seconds and maximum seconds."""
        self._is_inherited = self._is_closed = False
        self._tasks = Tasks(lambda error: log.error("watching brokers failed", exc_info=error))
        self._outage = OutageNotice(client_id, self._servers, self._tasks, NO_BROKER)
        self._first_contact = OutageNotice(client_id, self._servers, self._tasks, NOT_ADVERTISED)
        self._is_watching = False
        self._advertised: set[tuple[str, int]] = set()
        """The addresses that brokers have advertised in metadata. A bootstrap address may differ from all of them."""
        self._connecting: dict[anyio.CancelScope, tuple[tuple[str, int], float]] = {}
        """The address and start time of each connection attempt."""
        self._pinned_cluster_id: str | None = None
        self._other_cluster: str | None = None
        """Which address has led to another cluster than the pinned one."""
        watch(self)

    @property
    def uses_tls(self) -> bool:
        """Whether the connections are encrypted."""
        return self._security is not None and self._security.tls is not None

    @property
    def sasl_mechanism(self) -> str | None:
        """The mechanism by which the connections log in, if they use SASL."""
        return None if self._security is None else self._security.mechanism

    def denial_of_topic(self, topic: str, role: Literal["DESCRIBE", "READ", "WRITE"] | None = None) -> str:
        """Return the ACL that this client needs if it may not see a topic, with the command that adds it."""
        from ottla.client._network.denials import of_topic

        return of_topic(self._principal(), role or self.role, topic)

    def _denial(self, api: ApiKey, request: object, response: object, code: ErrorCode, message: str) -> str | None:
        from ottla.client._network.denials import of_response

        return of_response(self._principal(), self.role, self.view, (api, request, response), code, message)

    def _principal(self) -> str | None:
        return "User:ANONYMOUS" if self._security is None else self._security.principal()

    def on_forked(self) -> None:
        """Disable the copy of this object in a forked child. Called automatically."""
        self._is_inherited = True

    def is_transient(self, error: Exception) -> bool:
        """Return whether a consumer should keep retrying after this error.

        This is false until a first connection has succeeded, because the bootstrap address may be wrong.
        """
        return isinstance(error, KafkaError) and error.retriable and bool(self._connections)

    def _check_open(self) -> None:
        if self._is_inherited:
            raise_forked()
        if self._is_closed:
            raise ClosedClient(f"{self.client_id} is used outside its `async with` block (or `with` block)")

    def ready(self, node_id: int, api: ApiKey | None) -> Connection | None:
        """Return the open, authenticated connection to a node for this API, or None. Never connects."""
        connection = self._connections.get((node_id, api if api in LONG_POLLS else None))
        return connection if connection is not None and connection.is_ready else None

    @on_client_thread
    async def connection(self, node_id: int, api: ApiKey | None = None) -> Connection:
        """Return the connection to a node for this API, opening it on first use.

        Raises:
            ConnectionLost: The node is unknown or unreachable.
            KafkaError: TLS verification or authentication failed.
            ClosedClient: The client is closed.
        """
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
            # Expect no particular node id at a bootstrap address, so that the client can reconnect to a rebuilt
            # cluster.
            ids: dict[tuple[str, int], int | None] = {(b.host, b.port): b.node_id for b in self.view.brokers.values()}
            ids |= dict.fromkeys(self._servers)
            failed_last = sorted(ids, key=lambda address: first is not None and address == first.address)
            attempts = [partial(self._open, *address, ids[address]) for address in failed_last]
            return await self._outage.watch(first_connection(attempts))
        broker = self.view.brokers.get(node_id)
        if broker is None:
            raise ConnectionLost(f"broker {node_id} is not known")
        # Reuse the bootstrap connection only if there is a single broker. In a larger cluster, a stuck request on that
        # connection must not delay metadata requests.
        is_alone = len(self.view.brokers) == 1
        if (
            is_alone
            and api not in LONG_POLLS
            and first
            and first.is_ready
            and first.address == (broker.host, broker.port)
        ):
            return first
        opening = self._open(broker.host, broker.port, node_id)
        if self._first_contact.has_connected or (broker.host, broker.port) in self._servers:
            self._first_contact.end()
            return await opening
        return await self._first_contact.watch(opening, f"{broker.host}:{broker.port}")

    async def _open(self, host: str, port: int, node_id: int | None) -> Connection:
        first, cluster_id = self._connections.get((BOOTSTRAP_NODE, None)), self.view.cluster_id
        # Send the expected cluster id and node id only if the brokers can check them. Otherwise, each connection would
        # need an extra round trip.
        can_check = first is not None and first.versions.get(ApiKey.API_VERSIONS, (0, 0))[1] >= IDENTITY_VERSION
        intended = (cluster_id, node_id) if can_check and cluster_id and node_id is not None else None
        timeout_ms = self._lookup_timeout_ms()
        with anyio.CancelScope() as scope:
            self._connecting[scope] = (host, port), time.monotonic()
            try:
                connection = await open_connection(
                    host,
                    port,
                    client_id=self.client_id,
                    timeout_ms=timeout_ms,
                    security=self._security,
                    intended=intended,
                )
                if self._pinned_cluster_id is not None:
                    await self._check_cluster(connection)
                return connection
            finally:
                del self._connecting[scope]
        raise ConnectionLost(f"{host}:{port} is unresponsive, and the cluster has fenced it")

    async def _check_cluster(self, connection: Connection) -> None:
        """Close a new connection and raise `ConnectionLost`, unless it leads to the pinned cluster."""
        request = MetadataRequest(topics=(), allow_auto_topic_creation=False)
        version = connection.version(ApiKey.METADATA)
        try:
            submit = partial(connection.submit, ApiKey.METADATA, version, request, self._lookup_timeout_ms())
            response: MetadataResponse = await await_response(submit)
            if response.cluster_id != self._pinned_cluster_id:
                host, port = connection.address
                self._other_cluster = (
                    f"{host}:{port} now leads to the cluster {response.cluster_id}, not to {self._pinned_cluster_id}"
                )
                raise WrongBroker(self._other_cluster)
        except BaseException:
            connection.close()
            raise

    async def pin_cluster(self) -> str | None:
        """Send no request to another cluster from now on, and return the id of this one.

        Otherwise a client follows its bootstrap addresses to a cluster that replaces this one. Brokers of another
        cluster now count as unreachable.

        Raises:
            KafkaError: No broker responded within `request_timeout_ms`, or authentication failed.
        """
        await self.refresh(())
        self._pinned_cluster_id = self.view.cluster_id
        return self._pinned_cluster_id

    async def wait_until_replaced(self) -> str:
        """Wait until the pinned cluster is unreachable, and another has its address. Return a sentence that says so."""
        while True:
            await anyio.sleep(REPLACEMENT_CHECK_S)
            try:
                await self.connection(BOOTSTRAP_NODE)  # sends nothing while the connection is open
            except KafkaError:
                if self._other_cluster is not None:
                    return self._other_cluster
            else:
                self._other_cluster = None

    def _lookup_timeout_ms(self) -> int:
        return self.request_timeout_ms // (3 if len(self.view.brokers) > 1 else 1)

    def _on_lost(self, node_id: int, error: ConnectionLost) -> None:
        if self.note and self.note not in str(error) and (self._security or "cannot be reached" not in str(error)):
            error.args = (f"{error} ({self.note})",)
        if self.current_error is None and not self._is_closed:
            log.info("%s: %s", self.client_id, error)
        self.current_error = error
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
        """Like `send`, but pass the response to the callback `on_response`. Call it on the client thread.

        Raises:
            KafkaError: The connection is closed, or the broker does not support the API. `on_response` is not called.
        """
        if timeout_ms is None:
            timeout_ms = self._lookup_timeout_ms() if api in LOOKUPS else self.request_timeout_ms
        count = partial(self.on_response, node_id, api, time.monotonic(), on_response, request=message)
        connection.submit(api, connection.version(api, at_most=version_max), message, timeout_ms, count)

    def on_response(
        self, node_id: int, api: ApiKey, began_s: float, then: OnResponse, response: Any, request: object = None
    ) -> None:
        """Record statistics for a request that began at monotonic time `began_s`, and forward its response."""
        calls = self._calls.get(api) or self._calls.setdefault(api, [0, 0, 0.0, 0.0])
        took_s = time.monotonic() - began_s
        calls[0] += 1
        calls[2] += took_s
        calls[3] = max(calls[3], took_s)
        if isinstance(response, ConnectionLost):
            calls[1] += 1
            self._on_lost(node_id, response)
        else:
            self.current_error = None
        before = _explain_denial.set(partial(self._denial, api, request, response))
        try:
            then(response)
        finally:
            _explain_denial.reset(before)

    async def send(
        self,
        node_id: int,
        api: ApiKey,
        message: Any,
        *,
        version_max: int | None = None,
        timeout_ms: int | None = None,
        bypass_long_polls: bool = False,
    ) -> Any:
        """Send one request to one node, without retries.

        Args:
            node_id: A broker in `view`, or -1 for any broker.
            api: The request type.
            message: The request.
            version_max: Upper bound for the negotiated version.
            timeout_ms: The default is `request_timeout_ms`, or a third of it for lookups in a cluster.
            bypass_long_polls: Use the ordinary connection, so that a Fetch does not queue up behind a waiting one.

        Returns:
            The response. The caller checks its error codes.

        Raises:
            ConnectionLost: The connection failed or the request timed out.
            KafkaError: Authentication failed, or the broker does not support the API.
            ClosedClient: The client is closed.
        """
        response = await self._send(node_id, api, message, version_max, timeout_ms, bypass_long_polls)
        _explain_denial.set(partial(self._denial, api, message, response))  # the calling task checks the error codes
        return response

    @on_client_thread
    async def _send(
        self,
        node_id: int,
        api: ApiKey,
        message: Any,
        version_max: int | None,
        timeout_ms: int | None,
        bypass_long_polls: bool,
    ) -> Any:
        self._check_open()
        dedicated_to = None if bypass_long_polls else api
        connection = self.ready(node_id, dedicated_to) or await self.connection(node_id, dedicated_to)
        return await await_response(
            partial(self.submit, connection, node_id, api, message, version_max=version_max, timeout_ms=timeout_ms)
        )

    def statistics(self) -> ClientStatistics:
        """Return the open connections and request counts."""
        return ClientStatistics(
            connections=len({id(one) for one in self._connections.values() if not one.is_closed}),
            requests={
                api.name: RequestStatistics(count=int(count), failed=int(failed), seconds=total_s, seconds_max=max_s)
                for api, (count, failed, total_s, max_s) in self._calls.items()
            },
        )

    async def send_any(self, api: ApiKey, message: Any, *, version_max: int | None = None) -> Any:
        """Like `send`, but to any broker, retrying connection failures for up to `request_timeout_ms`.

        Raises:
            ConnectionLost: No broker responded within `request_timeout_ms`.
            KafkaError: Authentication failed, or the broker does not support the API.
        """
        return await self.retrying(lambda: self.send(BOOTSTRAP_NODE, api, message, version_max=version_max))

    async def retrying(self, call: Callable[[], Awaitable[T]], *, timeout_ms: int | None = None, silent: str = "") -> T:
        """Await `call()` until it succeeds, retrying retriable errors with exponential backoff.

        Args:
            call: One attempt.
            timeout_ms: Upper bound for all attempts, including nested retries. The default is `request_timeout_ms`.
            silent: The message prefix if the time runs out without any response.

        Returns:
            The result of the successful attempt.

        Raises:
            KafkaError: The first non-retriable error, or the last error when the time runs out.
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
        raise last or self.current_error or ConnectionLost(f"{silent}no response within {limit_ms} ms")

    @on_client_thread
    async def _refresh_after_disconnect(self) -> None:
        lost, self._lost_nodes = self._lost_nodes, set()
        topics = self.view.topics.values()
        # the refresh has its own retries, which must not start a nested refresh
        self._is_refreshing_after_disconnect = True
        try:
            await self.refresh([t.name for t in topics if any(p.leader_id in lost for p in t.partitions.values())])
        finally:
            self._is_refreshing_after_disconnect = False

    async def reach(self, *, timeout_ms: int) -> None:
        """Connect to any bootstrap server within `timeout_ms`. Unlike other calls, it logs no warning while it waits.

        Raises:
            ConnectionLost: No server was reachable in time.
            KafkaError: TLS verification or authentication failed.
        """
        servers = ", ".join(f"{host}:{port}" for host, port in self._servers)
        silent = f"{servers} cannot be reached: "
        self._outage.is_muted = True
        try:
            await self.retrying(lambda: self.connection(BOOTSTRAP_NODE), timeout_ms=timeout_ms, silent=silent)
        finally:
            self._outage.is_muted = False

    @on_client_thread
    async def refresh(self, topics: Collection[str] | None, *, auto_create: bool = False) -> None:
        """Update `view` with the brokers and these topics, or all topics for `None` (Metadata).

        With `auto_create`, the broker may create missing topics.

        Raises:
            ConnectionLost: No broker responded within `request_timeout_ms`.
            KafkaError: Authentication failed.
        """
        requested = None if topics is None else tuple(MetadataRequestTopic(name=t) for t in sorted(topics))
        message = MetadataRequest(
            topics=requested,
            allow_auto_topic_creation=auto_create,
            sync_required_by=self.sync_required_by if auto_create else "",
        )
        response: MetadataResponse = await self.send_any(ApiKey.METADATA, message)
        self.view.update(response, all_topics=topics is None)
        self._advertised |= {(b.host, b.port) for b in response.brokers}
        if len(self.view.brokers) > 1 and not self._is_watching:
            self._is_watching = True
            self._tasks.start_soon(self._watch_brokers)

    async def _watch_brokers(self) -> None:
        """Disconnect from an unresponsive broker as soon as it is fenced, before its requests time out."""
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
        """Refresh metadata until every topic exists and has a partition with a leader.

        Other partitions may be offline, which must not keep a caller from the healthy ones.

        Raises:
            KafkaError: The error of the first topic that is still unavailable after `timeout_ms`.
        """

        async def once() -> None:
            await self.refresh(topics, auto_create=auto_create)
            for topic in topics:
                if topic not in self.view.topics:
                    raise self.view.error_of(topic)
                if all(p.leader_id not in self.view.brokers for p in self.view.topics[topic].partitions.values()):
                    raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"all partitions of topic {topic!r} are offline")

        await self.retrying(once, timeout_ms=timeout_ms)

    async def coordinator(self, key: str, *, key_type: int = 0) -> int:
        """Return the cached node id of the coordinator of a group (`key_type` 0) or transactional id (1).

        Raises:
            KafkaError: FindCoordinator failed.
        """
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

    def invalidate_coordinator(self, key: str, *, key_type: int = 0) -> None:
        """Evict a cached coordinator, for example after `NOT_COORDINATOR`."""
        self._coordinators.pop((key_type, key), None)

    async def send_to_coordinator(
        self, group_id: str, api: ApiKey, message: Any, *, timeout_ms: int | None = None
    ) -> Any:
        """Like `send`, but to a group's coordinator. A lost connection evicts the cached coordinator.

        Raises:
            ConnectionLost: The connection failed or the request timed out.
            KafkaError: The coordinator cannot be found, authentication failed, or the broker does not support the API.
        """
        return await self.send(await self.coordinator(group_id), api, message, timeout_ms=timeout_ms)

    async def aclose(self) -> None:
        """Close all connections. Call it on the client thread."""
        self._is_closed = True
        self._outage.end()
        self._first_contact.end()
        await self._tasks.aclose()
        for connection in list(self._connections.values()):
            connection.close()
