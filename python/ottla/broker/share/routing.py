"""Routing of share state requests (APIs 83 to 87) to the coordinator of each share partition."""

from __future__ import annotations

import uuid
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec.structs import replace

from ottla._common.backoff import backoff
from ottla._protocol.codec import response_class
from ottla._protocol.versions import ApiKey
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.share.core.coordinator.state import SharePartition
from ottla.broker.share.core.sessions import ShareKey
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.share.coordinator import ShareCoordinator

_METHODS: Final = {
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: "initialize_share_group_state",
    ApiKey.READ_SHARE_GROUP_STATE: "read_share_group_state",
    ApiKey.WRITE_SHARE_GROUP_STATE: "write_share_group_state",
    ApiKey.DELETE_SHARE_GROUP_STATE: "delete_share_group_state",
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: "read_share_group_state_summary",
}
RETRY_S: Final = 5.0
"""How long the group coordinator's requests are repeated while a share coordinator is loading or moving."""
_UNAVAILABLE: Final = frozenset(
    {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR}
)


class ShareStateRouter:
    """Sends each part of a request to its share coordinator, which may be the one in this broker."""

    def __init__(self, here: ShareCoordinator, peers: BrokerPeers, *, node_id: int) -> None:
        self._here = here
        self._peers = peers
        self._node_id = node_id

    async def ensure_topic(self) -> None:
        """See `ShareCoordinator.ensure_topic`."""
        await self._here.ensure_topic()

    def has_topic(self) -> bool:
        """Return whether `__share_group_state` exists. It is created for the first share group."""
        return self._here.has_topic()

    async def initialize_share_group_state(self, request: Any) -> Any:
        return await self._route_with_retries(ApiKey.INITIALIZE_SHARE_GROUP_STATE, request)

    async def read_share_group_state(self, request: Any) -> Any:
        return await self._route(ApiKey.READ_SHARE_GROUP_STATE, request)

    async def write_share_group_state(self, request: Any) -> Any:
        return await self._route(ApiKey.WRITE_SHARE_GROUP_STATE, request)

    def local_writer(self, key: ShareKey, coordinator_key: str) -> Callable[[Any], object] | None:
        """Return a function that writes a share partition's state without a task, if this broker coordinates it.

        The function returns the partition's result or a `PendingReply` for it, and may raise `KafkaError`.
        """
        shared, runtime = SharePartition(*key), self._here.runtime
        try:
            shard = self._here.partition_for(coordinator_key)
        except KafkaError:
            return None
        if not runtime.is_ready(shard):
            return None
        return lambda data: runtime.write_nowait(shard, lambda machine, *rest: machine.write(shared, data, *rest))

    async def delete_share_group_state(self, request: Any) -> Any:
        return await self._route_with_retries(ApiKey.DELETE_SHARE_GROUP_STATE, request)

    async def read_share_group_state_summary(self, request: Any) -> Any:
        return await self._route(ApiKey.READ_SHARE_GROUP_STATE_SUMMARY, request)

    async def _route_with_retries(self, api: ApiKey, request: Any) -> Any:
        """Route an idempotent request, and repeat it while a coordinator is unavailable, as Kafka's persister does."""
        until_s, delays_s = trio.current_time() + RETRY_S, backoff(0.02, 0.5)
        while True:
            response = await self._route(api, request)
            codes = {partition.error_code for result in response.results for partition in result.partitions}
            if codes.isdisjoint(_UNAVAILABLE) or trio.current_time() >= until_s:
                return response
            await trio.sleep(next(delays_s))

    async def _route(self, api: ApiKey, request: Any) -> Any:
        """Send each coordinator its part of the request, and merge the responses by topic."""
        by_leader: dict[int, dict[uuid.UUID, list[Any]]] = defaultdict(lambda: defaultdict(list))
        for topic in request.topics:
            for partition in topic.partitions:
                key = SharePartition(request.group_id, topic.topic_id, partition.partition).coordinator_key
                by_leader[self._leader_of(key)][topic.topic_id].append(partition)
        if set(by_leader) <= {self._node_id}:
            return await getattr(self._here, _METHODS[api])(request)
        results: dict[uuid.UUID, Any] = {}

        async def forward(leader: int, parts: dict[uuid.UUID, list[Any]]) -> None:
            kinds = {topic.topic_id: topic for topic in request.topics}
            topics = tuple(replace(kinds[topic_id], partitions=tuple(found)) for topic_id, found in parts.items())
            response = await self._send(api, leader, replace(request, topics=topics))
            for result in response.results:
                known = results.get(result.topic_id)
                before = () if known is None else known.partitions
                results[result.topic_id] = replace(result, partitions=(*before, *result.partitions))

        async with trio.open_nursery() as nursery:
            for leader, parts in by_leader.items():
                nursery.start_soon(forward, leader, parts)
        return response_class(api)(results=tuple(results.values()))

    def _leader_of(self, key: str) -> int:
        try:
            return self._here.leader_of(self._here.partition_for(key))
        except KafkaError:
            return self._node_id  # the local coordinator reports the error

    async def _send(self, api: ApiKey, leader: int, request: Any) -> Any:
        """Send a request to one coordinator. Failures are returned as per-partition errors, not raised."""
        if leader == self._node_id:
            return await getattr(self._here, _METHODS[api])(request)
        try:
            if leader < 0:
                raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
            return await self._peers.request(leader, api, request)
        except KafkaError as error:
            # The local coordinator owns none of these partitions, so it returns an error response of the right shape.
            rejected = await getattr(self._here, _METHODS[api])(request)
            code, text = error.code, str(error)
            return replace(
                rejected,
                results=tuple(
                    replace(
                        topic,
                        partitions=tuple(replace(p, error_code=code, error_message=text) for p in topic.partitions),
                    )
                    for topic in rejected.results
                ),
            )
