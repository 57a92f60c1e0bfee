"""Connections to the other brokers, by the addresses that the metadata has: one each, made when it is first needed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import trio

from ottla.errors import ErrorCode, KafkaError
from ottla.metadata.image import MetadataImage
from ottla.protocol.errors import MalformedMessage
from ottla.protocol.versions import ApiKey
from ottla.transport.peer import Address, Peer

ANSWER_TIMEOUT_S: Final = 30.0


class BrokerPeers:
    """Asks other brokers what Kafka's brokers ask each other."""

    def __init__(self, image: Callable[[], MetadataImage], *, listener_name: str) -> None:
        """Args: listener_name: Through which brokers speak with each other; the first one where a broker lacks it."""
        self._image = image
        self._listener_name = listener_name
        self._peers: dict[int, Peer] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep connections until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    def _address(self, broker_id: int) -> Address | None:
        broker = self._image().brokers.get(broker_id)
        if broker is None or not broker.end_points:
            return None
        named = [e for e in broker.end_points if e.name == self._listener_name]
        endpoint = (named or broker.end_points)[0]
        return endpoint.host, endpoint.port

    async def request(self, broker_id: int, api: ApiKey, message: Any, *, timeout_s: float = ANSWER_TIMEOUT_S) -> Any:
        """Return a broker's response. Raises: KafkaError (NETWORK_EXCEPTION, REQUEST_TIMED_OUT, ...)."""
        peer = self._peers.get(broker_id)
        if peer is None:
            if self._nursery is None:
                raise KafkaError(ErrorCode.NETWORK_EXCEPTION, "This broker is about to stop.")
            peer = self._peers[broker_id] = Peer(broker_id, partial(self._address, broker_id))
            self._nursery.start_soon(peer.run)
        try:
            return await peer.request(api, message, timeout_s=timeout_s)
        except MalformedMessage as error:
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, f"broker {broker_id}: {error}") from error
