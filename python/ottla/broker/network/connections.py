"""The Python side of the broker's listeners and connections.

The native I/O thread accepts connections within the limits set here, serves Produce and Fetch, and puts all other
events into one queue. `Network.run` waits on that queue and dispatches the events.
"""

from __future__ import annotations

import functools
import socket
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from time import monotonic_ns
from typing import TYPE_CHECKING, Final

import trio

from ottla._native import batch_wakeups
from ottla.broker.clock import set_shared_work, subscribe_to_clock
from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.config.keys import BROKER_KEYS
from ottla.broker.network.connection import Connection, Dispatch, Listener, Start
from ottla.broker.network.time_slices import SLICE_NS
from ottla.broker.observability.event_log import EventLog

if TYPE_CHECKING:
    from ottla._native import DataPlane, Request, Unverified
    from ottla.broker.batching import RequestBatch
    from ottla.broker.observability.metrics import Metrics

log = EventLog("network")

BACKLOG_MAX: Final = 1024
REQUESTS_PER_ITERATION: Final = 1000
"""Maximum number of requests to take from the I/O thread at once."""
REPEAT_NS: Final = SLICE_NS // 4
"""For this long, new events are dispatched without an event loop iteration, which costs as much as a small request."""
QUEUE_SIZE_QUERY: Final = -3
"""A pseudo API key with which the data plane queries whether job queues are full (`DataPlane.set_full_queues`)."""
_NO_LIMIT: Final = 2**31 - 1

HighWatermarkMoved = Callable[[str, int, int], None]
"""Called with topic, partition and high watermark."""


class Network:
    """Listeners and connections of one broker."""

    def __init__(
        self,
        plane: DataPlane,
        connections: dict[int, Connection],
        *,
        on_high_watermark: HighWatermarkMoved,
        verify: Callable[[list[Unverified]], None],
        on_closed: Callable[[int], None],
        request_batch: RequestBatch,
        metrics: Metrics,
        listener_names: Collection[str],
        node_listener: str | None,
    ) -> None:
        """Create the network layer.

        Args:
            connections: The registry of open connections, by session id.
            on_high_watermark: Called for watched partitions whose high watermark moved, or whose appends failed.
            verify: Verifies transactional writes with the transaction coordinator, then calls `DataPlane.verified`.
            on_closed: Called with the session id of each closed connection.
            request_batch: Entered around all requests that arrive together.
            node_listener: The listener on which capacity is reserved for other nodes, if any.
        """
        self._plane = plane
        self._on_high_watermark = on_high_watermark
        self._verify = verify
        self._on_closed = on_closed
        self._request_batch = request_batch
        self._metrics = metrics
        self._dispatch: Dispatch
        self._start: Start
        self._listeners: Mapping[str, Listener]
        self._connections = connections
        self._listener_names, self._node_listener = listener_names, node_listener
        self._connections_max = _NO_LIMIT
        self._provisional: set[int] = set()
        self.on_queue_size_query: Callable[[Connection, Request], None]
        """Responds to a `QUEUE_SIZE_QUERY`, which only the partitions of job queues cause."""
        self._backlog: deque[tuple[int, Request | str | None]] = deque()
        """Clients' requests (at most one per connection) and close reasons that wait for a time slice, by session."""

    async def run(self) -> None:
        """Start the I/O thread and dispatch its events until cancelled. Errors from callbacks propagate."""
        self._plane.start(monotonic_ns())
        subscribe_to_clock(self._plane.set_ahead)
        try:
            while True:
                if self._backlog:
                    await trio.lowlevel.checkpoint()
                else:
                    await trio.lowlevel.wait_readable(self._plane.fileno())
                ends_ns = monotonic_ns() + REPEAT_NS
                batch_wakeups(self._dispatch_events)
                while self._plane.has_events() and not self._backlog and monotonic_ns() < ends_ns:
                    batch_wakeups(self._dispatch_events)
        finally:
            subscribe_to_clock(lambda _advances: None)
            set_shared_work(None)  # the clock outlives this run of the broker

    def serve(
        self,
        listening: Iterable[tuple[str, socket.socket]],
        listeners: Mapping[str, Listener],
        dispatch: Dispatch,
        start: Start,
    ) -> None:
        """Accept connections on these (listener name, socket) pairs. The I/O thread takes ownership of the sockets."""
        self._dispatch = dispatch
        self._start = start
        self._listeners = listeners
        for name, sock in listening:
            self._plane.listen(sock.detach(), name, admission=listeners[name].admission, tls=listeners[name].tls)

    def configure(self, config: BrokerConfig) -> None:
        """Apply the connection limits. Open connections are unaffected. May raise `InvalidConfig`."""
        self._connections_max = config.integer("max.connections")
        self._plane.limit_connections(
            connections_max=self._connections_max,
            connections_per_second_max=config.integer("max.connection.creation.rate"),
            connections_per_ip_max=config.integer("max.connections.per.ip"),
            per_ip_overrides=_per_ip_overrides(config.text("max.connections.per.ip.overrides") or ""),
            idle_ms_max=config.integer("connections.max.idle.ms"),
            per_listener={name: _listener_limits(config, name) for name in self._listener_names},
            node_listener=self._node_listener,
        )

    def close(self) -> None:
        """Close all connections."""
        for session_id in list(self._connections):
            self._plane.close_session(session_id)
            self._close(session_id, None)

    def _dispatch_events(self) -> None:
        moved, opened, requests, unverified, closed, rejected = self._plane.take(REQUESTS_PER_ITERATION)
        if opened:
            self._provisional.update(self._plane.take_provisional())
        with self._request_batch:
            # Keep this order. A request must see all state that its client has seen, and must be handled before its
            # connection's close event.
            for topic, partition, high_watermark in moved:
                self._on_high_watermark(topic, partition, high_watermark)
            for session_id, listener_name, peer, local in opened:
                self._metrics.connections_accepted += 1
                listener = self._listeners[listener_name]
                self._connections[session_id] = Connection(
                    self._plane,
                    session_id,
                    peer=peer,
                    local=local,
                    listener_name=listener_name,
                    dispatch=self._dispatch,
                    start=self._start,
                    listener=listener,
                )
                if session_id in self._provisional:
                    self._provisional.remove(session_id)
                    # As in Kafka, `max.connections` does not apply to a separate inter-broker listener.
                    is_exempt = len(self._listeners) > 1 and len(self._connections) > self._connections_max
                    self._connections[session_id].set_provisional(is_exempt=is_exempt)
                if not listener.accepts(peer[0]):
                    self._plane.reject(session_id, "connection_creation_rate")
            for session_id, request in requests:
                connection = self._connections.get(session_id)
                if connection is not None and request[1] == QUEUE_SIZE_QUERY:
                    self.on_queue_size_query(connection, request)
                elif connection is not None and connection.is_node(request[4]):
                    connection.on_request(request)
                else:
                    self._backlog.append((session_id, request))
            self._backlog.extend(closed)
            if unverified:
                self._verify(unverified)
            if self._backlog:
                self._serve_backlog()
        for rejected_peer, reason in rejected:
            if rejected_peer is None:
                log.error("accept_failed", reason=reason)
            else:
                log.warning("connection_rejected", peer=rejected_peer, limit=reason)

    def _serve_backlog(self) -> None:
        """Start clients' requests in order of arrival, for one time slice."""
        ends_ns = monotonic_ns() + SLICE_NS
        while self._backlog and monotonic_ns() < ends_ns:
            session_id, event = self._backlog.popleft()
            if not isinstance(event, tuple):
                self._close(session_id, event)
            elif (connection := self._connections.get(session_id)) is not None:
                connection.on_request(event)

    def _close(self, session_id: int, reason: str | None) -> None:
        connection = self._connections.pop(session_id, None)
        if connection is not None:
            connection.on_closed(reason)
            self._on_closed(session_id)


def _listener_limits(config: BrokerConfig, listener: str) -> tuple[int, int]:
    """Return a listener's own limits of connections and of their rate, or raise `InvalidConfig`."""

    def limit(key: str) -> int:
        name = f"listener.name.{listener.lower()}.{key}"
        text = next((layer[name] for _, layer in config.layers() if name in layer), None)
        return _NO_LIMIT if text is None else int(BROKER_KEYS[key].parse(text))

    return limit("max.connections"), limit("max.connection.creation.rate")


def _per_ip_overrides(text: str) -> dict[str, int]:
    """Parse `host:number` pairs into limits by IP address, or raise `InvalidConfig`."""
    overrides = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        host, _, number = part.rpartition(":")
        if not number.isdecimal():
            raise InvalidConfig(f"max.connections.per.ip.overrides has {part!r}, which is not host:number.")
        for address in _addresses(host.strip().strip("[]")):
            overrides[address] = int(number)
    return overrides


@functools.cache
def _addresses(host: str) -> frozenset[str]:
    """Resolve a host name to its IP addresses."""
    try:
        return frozenset(str(found[4][0]) for found in socket.getaddrinfo(host, None, proto=socket.IPPROTO_TCP))
    except OSError as error:
        raise InvalidConfig(f"max.connections.per.ip.overrides names {host}: {error.strerror}.") from error


def open_listener(endpoint: Endpoint) -> socket.socket:
    """Bind a non-blocking socket and listen on it.

    An empty host means all interfaces, with both IPv6 and IPv4 if available. Port 0 selects a free port.

    Raises:
        OSError: Binding failed. The message includes the address.
    """
    try:
        if endpoint.host:
            family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
            sock = socket.create_server((endpoint.host, endpoint.port), family=family, backlog=BACKLOG_MAX)
        else:
            dual = socket.has_dualstack_ipv6()
            sock = socket.create_server(
                ("", endpoint.port),
                family=socket.AF_INET6 if dual else socket.AF_INET,
                dualstack_ipv6=dual,
                backlog=BACKLOG_MAX,
            )
    except OSError as error:
        raise OSError(error.errno, f"cannot listen on {endpoint}: {error.strerror or error}") from error
    sock.setblocking(False)
    return sock
