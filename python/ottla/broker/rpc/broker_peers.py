"""Connections to the other brokers, at the addresses in the metadata.

A broker serves a connection's requests sequentially, and a transaction marker may wait a long time for replication. So
each request takes its own connection from a small pool.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._protocol.errors import MalformedMessage
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.core.image import BrokerRegistration, MetadataImage
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.rpc.dialer import Credentials
    from ottla.broker.rpc.peer import Address, Peer

REQUEST_TIMEOUT_S: Final = 30.0
CONNECTIONS_MAX: Final = 16
"""Maximum connections per broker. Further requests wait."""
FENCED_CHECK_S: Final = 0.5
PROBE_TIMEOUT_S: Final = 1.0


class BrokerPeers:
    """Sends Kafka's inter-broker requests to other brokers."""

    def __init__(
        self,
        image: Callable[[], MetadataImage],
        *,
        cluster_id: str,
        listener_name: str,
        credentials: Credentials | None = None,
    ) -> None:
        """Create the pool.

        Args:
            listener_name: The inter-broker listener. For a broker that lacks it, its first listener is used.
        """
        self._credentials = credentials
        self._cluster_id = cluster_id
        self._image = image
        self.listener_name = listener_name
        self._idle: dict[int, list[Peer]] = defaultdict(list)
        self._limits: dict[int, trio.Semaphore] = defaultdict(lambda: trio.Semaphore(CONNECTIONS_MAX))
        self._nursery: trio.Nursery | None = None
        self._brokers_changed = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep connections until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    def on_brokers_changed(self) -> None:
        """Cancel the requests to brokers that are now fenced."""
        self._brokers_changed.set()
        self._brokers_changed = trio.Event()

    def _address(self, broker_id: int) -> Address | None:
        broker = self._image().brokers.get(broker_id)
        endpoint = None if broker is None else broker.endpoint(self.listener_name)
        return None if endpoint is None else (endpoint.host, endpoint.port)

    async def request(self, broker_id: int, api: ApiKey, message: Any, *, timeout_s: float = REQUEST_TIMEOUT_S) -> Any:
        """Send a request to a broker, and return its response.

        Raises:
            KafkaError: For example NETWORK_EXCEPTION or REQUEST_TIMED_OUT.
        """
        result: Any = KafkaError(ErrorCode.NETWORK_EXCEPTION, f"Broker {broker_id} is fenced.")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_when_fenced, broker_id, nursery.cancel_scope)
            try:
                async with self._limits[broker_id]:
                    result = await self._request(broker_id, api, message, timeout_s)
            except MalformedMessage as error:
                result = KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, f"broker {broker_id}: {error}")
            except KafkaError as error:
                result = error
            nursery.cancel_scope.cancel()
        if isinstance(result, KafkaError):
            raise result
        return result

    async def _cancel_when_fenced(self, broker_id: int, scope: trio.CancelScope) -> None:
        """Cancel `scope` once the broker is fenced. A frozen broker keeps its connections open long after failover."""
        while True:
            with trio.move_on_after(FENCED_CHECK_S):
                await self._brokers_changed.wait()
            broker = self._image().brokers.get(broker_id)
            if broker is None or broker.fenced:
                scope.cancel()

    async def _request(self, broker_id: int, api: ApiKey, message: Any, timeout_s: float) -> Any:
        idle = self._idle[broker_id]
        peer = idle.pop() if idle else self._new_peer(broker_id)
        try:
            return await peer.request(api, message, timeout_s=timeout_s)
        except BaseException:
            if peer.connection is not None:
                # An unfinished request would block the next request on this connection.
                peer.connection.close("a request was cancelled or failed")
            raise
        finally:
            idle.append(peer)

    def _new_peer(self, broker_id: int) -> Peer:
        from ottla.broker.rpc.peer import Peer  # imported lazily: a single broker has no peers

        if self._nursery is None:
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION, "This broker is not connected to others yet.")
        peer = Peer(
            broker_id, partial(self._address, broker_id), credentials=self._credentials, cluster_id=self._cluster_id
        )
        start_unless_stopped(self._nursery, peer.run)
        return peer


async def refuses_connections(broker: BrokerRegistration, listener_name: str) -> bool:
    """Return whether the broker's host refuses connections to its port, which means that no process listens."""
    if (endpoint := broker.endpoint(listener_name)) is None:
        return False
    try:
        with trio.move_on_after(PROBE_TIMEOUT_S):
            stream = await trio.open_tcp_stream(endpoint.host, endpoint.port)
            await trio.aclose_forcefully(stream)
    except OSError as error:
        causes = error.__cause__.exceptions if isinstance(error.__cause__, BaseExceptionGroup) else (error,)
        return all(isinstance(cause, ConnectionRefusedError) for cause in causes)
    return False
