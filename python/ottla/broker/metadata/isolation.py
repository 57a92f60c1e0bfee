"""Disconnects the clients of a broker that is partitioned from the controller, so that they find the new leaders.

Such a broker does not learn that it is fenced. Its producers would time out, and its consumers would wait minutes for
their metadata to expire. Clients refresh their metadata when a connection closes, so the broker closes them all.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from ottla._protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from ottla._protocol.versions import ApiKey
from ottla.broker.observability.event_log import EventLog
from ottla.broker.rpc.broker_peers import refuses_connections
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.metadata.core.image import BrokerRegistration
    from ottla.broker.metadata.lifecycle import BrokerLifecycle
    from ottla.broker.metadata.runtime import MetadataPublisher
    from ottla.broker.rpc.broker_peers import BrokerPeers

log = EventLog("isolation")

PROBE_TIMEOUT_S: Final = 0.5
PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 30.0
PAUSE_FRACTION: Final = 0.125
"""Delay between disconnections, as a fraction of the outage so far.

Disconnections are repeated because a client may have refreshed its metadata before the new leaders were elected.
"""


async def watch_isolation(
    lifecycle: BrokerLifecycle, metadata: MetadataPublisher, peers: BrokerPeers, disconnect_all: Callable[[], None]
) -> None:
    """Call `disconnect_all` repeatedly while heartbeats fail and other brokers may lead. Runs until cancelled."""
    session_s = metadata.config.integer("broker.session.timeout.ms") / 1000
    while True:
        last_response_s = lifecycle.last_response_s
        await trio.sleep_until(max(last_response_s + session_s, trio.current_time() + PAUSE_S_MIN))
        while lifecycle.last_response_s == last_response_s:
            others = [b for b in metadata.image.brokers.values() if b.broker_id != lifecycle.node_id]
            if await may_be_replaced(lifecycle.node_id, others, peers) and lifecycle.last_response_s == last_response_s:
                log.warning("broker_isolated", silent_s=round(trio.current_time() - last_response_s, 1))
                disconnect_all()
            with trio.move_on_after(min(PAUSE_FRACTION * (trio.current_time() - last_response_s), PAUSE_S_MAX)):
                await lifecycle.wait_response()


async def may_be_replaced(node_id: int, others: list[BrokerRegistration], peers: BrokerPeers) -> bool:
    """Return whether other brokers may have taken over this broker's leaderships.

    True if another broker reports this one as fenced, or if none responds although one may be running. False if the
    controllers or all other brokers have simply exited. This broker then keeps serving its partitions.
    """
    lists_this: list[bool] = []
    silent = {broker.broker_id for broker in others}

    async def probe(broker: BrokerRegistration) -> None:
        if await refuses_connections(broker, peers.listener_name):
            silent.remove(broker.broker_id)
            return
        with contextlib.suppress(KafkaError):
            request = DescribeClusterRequest()
            response: DescribeClusterResponse = await peers.request(broker.broker_id, ApiKey.DESCRIBE_CLUSTER, request)
            if response.error_code is ErrorCode.NONE:
                lists_this.append(any(listed.broker_id == node_id for listed in response.brokers))
                if not lists_this[-1]:
                    nursery.cancel_scope.cancel()

    began_s = trio.current_time()
    with trio.move_on_after(PROBE_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for broker in others:
                nursery.start_soon(probe, broker)
    # If the probes took much longer than their timeout, this process was stalled and may have unread responses.
    was_scheduled = trio.current_time() - began_s < 2 * PROBE_TIMEOUT_S
    return not all(lists_this) if lists_this else bool(silent) and was_scheduled
