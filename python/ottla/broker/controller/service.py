"""The controller listener: Raft messages, controller requests, and committed metadata for brokers.

It also detects failed nodes. A crash closes the connection within a millisecond, whereas a session takes seconds to
expire. A probe of the node's port then distinguishes a dead process from a lost connection.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

import trio

from ottla._protocol.errors import MalformedMessage
from ottla.broker.controller import messages
from ottla.broker.controller.core.controller import REQUESTS
from ottla.broker.controller.fork import Fork
from ottla.broker.controller.messages import (
    Hello,
    MetadataRequest,
    Welcome,
    encode_failure,
    encode_outcome,
    encode_part,
)
from ottla.broker.controller.runtime import ControllerRuntime
from ottla.broker.controller.tail import MetadataTail
from ottla.broker.controller.voters import VOTER_REQUESTS
from ottla.broker.metadata.core.image import BrokerRegistration
from ottla.broker.network.decoding import LARGE_BYTES_MIN
from ottla.broker.network.forwarding import Requester
from ottla.broker.network.time_slices import ClientWork, offload
from ottla.broker.observability.event_log import EventLog
from ottla.broker.rpc.broker_peers import refuses_connections
from ottla.broker.rpc.frames import RequestFrame, response_frame
from ottla.broker.rpc.server import Caller
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.broker.security.controller_listener import ControllerListeners
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

log = EventLog("controller_service")

_REQUESTS: Final = {**REQUESTS, **{cls.__name__: cls for cls in VOTER_REQUESTS}}
PROBES_S: Final = (0.0, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64)
"""Delays between probes of a broker's port. A dying process closes its listener last, after all its log files."""

WAIT_MAX_MS: Final = 5_000
"""Upper bound for a broker's long poll for metadata."""


class ControllerService:
    """Serves the requests that other nodes send to this controller."""

    def __init__(
        self,
        listeners: ControllerListeners,
        runtime: ControllerRuntime,
        tail: MetadataTail,
        fork: Fork,
        *,
        node_id: int,
        broker_listener_name: str,
        settings: dict[str, str],
        cluster_id: Callable[[], str | None],
        leader_id: Callable[[], int],
        on_nodes_changed: Callable[[], None],
        serve_admin: Callable[[Caller, RequestFrame], Awaitable[bytes]],
    ) -> None:
        """Create the service.

        Args:
            broker_listener_name: The name of the inter-broker listener.
            settings: See `Welcome`.
        """
        self._settings = settings
        self._broker_listener_name = broker_listener_name
        self._listeners = listeners
        self._runtime = runtime
        self._tail = tail
        self._fork = fork
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._leader_id = leader_id
        self._serve_admin = serve_admin
        self._on_nodes_changed = on_nodes_changed
        self._callers: dict[int, tuple[str, set[Caller]]] = {}
        """The connected incarnation and its connections, by node id."""
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self.on_active()  # a sole voter becomes the active controller before this service starts
            task_status.started()
            await self._listeners.run(self._serve, self._on_closed)

    def _serve(self, caller: Caller, request: RequestFrame) -> Coroutine[Any, Any, bytes | None] | None:
        if request.key == messages.RAFT and caller.node_id >= 0:
            try:
                self._runtime.quorum.receive(request.body)
            except ValueError as error:
                raise MalformedMessage(f"raft: {error}") from error
            self._runtime.on_heard(caller.node_id)
            return None
        return self._respond(caller, request)

    async def _respond(self, caller: Caller, request: RequestFrame) -> bytes | None:
        try:
            if request.key < messages.HELLO:
                return await self._serve_admin(caller, request)
            body = await self._body(caller, request)
        except MalformedMessage as error:
            log.warning("malformed_request", peer=caller.peer, key=request.key, reason=str(error))
            caller.close(str(error))
            return None
        return response_frame(request.correlation_id, body)

    async def _body(self, caller: Caller, request: RequestFrame) -> bytes:
        if request.key == messages.HELLO:
            return encode_value(self._welcome(caller, decode_value(Hello, request.body)))
        if caller.node_id < 0:
            raise MalformedMessage(f"request {request.key} arrived before the handshake")
        if request.key == messages.VOTERS:
            return encode_value(Welcome(node_id=self._node_id, voters=self._runtime.quorum.voters()))
        if request.key == messages.METADATA:
            return encode_part(await self._read_metadata(caller, decode_value(MetadataRequest, request.body)))
        try:
            if request.key == messages.COMMITTED:
                return encode_outcome(await self._runtime.committed_offset(), b"")
            if request.key == messages.CONTROLLER:
                work = ClientWork(is_urgent=True)
                work.is_large = len(request.body) >= LARGE_BYTES_MIN
                return await work.run(partial(self._decide, caller, request.body))
        except KafkaError as error:
            return encode_failure(error, leader_id=self._leader_id())
        raise MalformedMessage(f"request {request.key} is unknown")

    async def _read_metadata(self, caller: Caller, wanted: MetadataRequest) -> messages.MetadataPart:
        self._runtime.voters.on_heard(caller.node_id, wanted.offset + 1)
        part = await self._tail.read(wanted.offset, wait_max_ms=min(wanted.wait_max_ms, WAIT_MAX_MS))
        is_lagging = part.last_offset <= wanted.offset and not self._runtime.is_active
        if wanted.position is None or is_lagging or self._runtime.continues(wanted.position):
            return part
        return self._tail.snapshot()

    async def _decide(self, caller: Caller, body: bytes) -> bytes:
        """Decode, authorize and execute a controller request. May raise `KafkaError` or `MalformedMessage`."""
        name, _, value = body.partition(b"\n")
        value, _, client = value.partition(b"\n")
        cls = _REQUESTS.get(name.decode(errors="replace"))
        if cls is None:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"{name!r} is not supported by this controller.")
        request: Any = decode_value(cls, value)
        requester = decode_value(Requester, client) if client else None
        if requester is not None and not (self._runtime.is_active and self._listeners.is_caught_up):
            raise KafkaError(ErrorCode.NOT_CONTROLLER)
        try:
            verdict = None
            if requester is not None:
                check = partial(self._listeners.acls.check_for, requester, request, forwarded_by=caller.principal)
                verdict = await offload(check)
            allowed = request if verdict is None else verdict.request
            response, offset = (None, -1) if allowed is None else await self._runtime.decide(allowed)
            if verdict is not None:
                response = await offload(partial(verdict.finish, response))
        except KafkaError:
            raise
        except Exception as error:
            log.error("request_failed", request=cls.__name__, error=error)
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR) from error
        return encode_outcome(offset, encode_value(response))

    # Handshakes and failure detection

    def _welcome(self, caller: Caller, hello: Hello) -> Welcome:
        own_id, rejection, may_pass = self._cluster_id(), None, False
        incarnation, others = self._callers.get(hello.node_id, ("", set()))
        if not 0 <= hello.node_id < 2**31 - 1:
            raise MalformedMessage(f"{hello.node_id} is not a valid node id")
        if hello.expected_node_id != self._node_id:
            rejection = f"this is node {self._node_id}, not {hello.expected_node_id}: controller.quorum.voters differ"
        elif None not in (own_id, hello.cluster_id) and own_id != hello.cluster_id:
            rejection = (
                f"this is cluster {own_id}, the log directories of node {hello.node_id} are of {hello.cluster_id}"
            )
            rejection += ": correct log.dirs or controller.quorum.voters"
        elif hello.node_id == self._node_id or (others and incarnation != hello.incarnation_id):
            rejection = f"another node with id {hello.node_id} is running: give each node a unique node.id"
            # The other node with this id may have just been killed, so a retry can succeed.
            may_pass = hello.node_id != self._node_id
        else:
            rejection = self._check_fork(hello)
        if rejection is not None:
            log.warning("node_rejected", peer=caller.peer, node=hello.node_id, reason=rejection)
        else:
            caller.node_id = hello.node_id
            others.add(caller)
            self._callers[hello.node_id] = hello.incarnation_id, others
            self._runtime.voters.on_connected(hello)
            self._on_nodes_changed()
        return Welcome(
            node_id=self._node_id,
            cluster_id=own_id,
            leader_id=self._leader_id(),
            rejection=rejection,
            may_pass=may_pass,
            settings=self._settings if rejection is None else None,
            voters=self._runtime.quorum.voters(),
        )

    def _check_fork(self, hello: Hello) -> str | None:
        """Return why a controller is on the other side of a restore, or None."""
        try:
            if self._fork.join(hello.fork_id):
                for caller in [caller for _, callers in self._callers.values() for caller in callers]:
                    caller.close("this controller has joined a restored cluster")  # they may be of the old one
        except OSError as error:
            return f"this controller cannot write its metadata directory: {error}"
        return self._fork.rejection(hello.node_id, hello.fork_id)

    def _on_closed(self, caller: Caller) -> None:
        _, callers = self._callers.get(caller.node_id, ("", set()))
        if caller not in callers:
            return
        callers.discard(caller)
        if callers or self._nursery is None:
            return
        self._runtime.on_connection_lost(caller.node_id)
        self._runtime.voters.on_disconnected(caller.node_id)
        self._on_nodes_changed()
        for broker in self._runtime.live_brokers():
            if broker.broker_id == caller.node_id:
                start_unless_stopped(self._nursery, self._probe, broker)

    def on_active(self) -> None:
        """Probe all unfenced brokers, because this node has just become the active controller."""
        if self._nursery is not None:
            for broker in self._runtime.live_brokers():
                if broker.broker_id != self._node_id:
                    start_unless_stopped(self._nursery, self._probe, broker)

    async def _probe(self, broker: BrokerRegistration) -> None:
        """Fence a broker if it is not connected to this controller and its port refuses connections.

        A refused connection alone proves nothing: an address advertised to clients may always refuse a controller.
        """
        for pause_s in PROBES_S:
            await trio.sleep(pause_s)
            current = {b.broker_id: b.incarnation_id for b in self._runtime.live_brokers()}
            if current.get(broker.broker_id) != broker.incarnation_id:
                return
            if self._is_connected(broker.broker_id):
                return  # `_on_closed` starts a new probe if the connection closes
            if await refuses_connections(broker, self._broker_listener_name) and not self._is_connected(
                broker.broker_id
            ):
                self._runtime.on_broker_lost(broker.broker_id)
                return

    def _is_connected(self, node_id: int) -> bool:
        return node_id in self._callers and bool(self._callers[node_id][1])
