"""A simulated group member that commits offsets in bursts, so that the data plane serves most of them.

An acknowledged commit must be in the log, and visible on another connection. A removed member must not commit.
"""

from __future__ import annotations

import itertools
import struct
from typing import Any, Final

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.messages import offset_commit, offset_fetch
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.simulation.cluster.clients import GROUP, PARTITIONS, Client

GROUP_ID: Final = "tracked"
TARGET: Final = GROUP, GROUP_ID
FIRST_OFFSET: Final = 1 << 40
"""No other client commits such offsets."""
FENCED: Final = ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.STALE_MEMBER_EPOCH


async def commit_offsets(client: Client) -> None:
    await Client(client.world, "observer").run(lambda observer: _Committer(client, observer).run())


class _Committer:
    def __init__(self, client: Client, observer: Client) -> None:
        """`client` sends only the commits, and `observer` all other requests."""
        self._client, self._observer, self._world = client, observer, client.world
        self._offsets = itertools.count(FIRST_OFFSET)
        self._acknowledged = -1
        self._coordinator: int | None = None
        """The broker that has acknowledged the last commit."""
        self._repeated: set[int] = set()
        """Offsets that were sent more than once. A delayed duplicate may arrive at any time."""

    async def run(self) -> None:
        world = self._world
        for number in itertools.takewhile(lambda _: world.is_writing, itertools.count()):
            member_id = f"member{number}"
            epoch = (await self._heartbeat(member_id, 0)).member_epoch
            for _ in range(world.random.randint(1, 4)):
                await self._client.rest(1.5)
                for _ in range(world.random.randint(1, 6)):
                    await self._commit(member_id, epoch)
                await self._check(is_stable=world.random.random() < 0.5)
            if (await self._heartbeat(member_id, -1)).error_code is ErrorCode.NONE:
                is_accepted = await self._commit(member_id, epoch)
                world.checks.expect(not is_accepted, f"{member_id} committed after its removal")
        await self._check(is_stable=True)

    async def _heartbeat(self, member_id: str, epoch: int) -> Any:
        """Join with epoch 0, or leave with -1."""
        request = ConsumerGroupHeartbeatRequest(
            group_id=GROUP_ID,
            member_id=member_id,
            member_epoch=epoch,
            rebalance_timeout_ms=60_000,
            subscribed_topic_names=("plain",),
            topic_partitions=(),
        )
        return await self._observer.request(TARGET, ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, request, accepted=FENCED)

    async def _commit(self, member_id: str, epoch: int) -> bool:
        """Commit the next offset. Return whether it was acknowledged."""
        offset, attempts = next(self._offsets), itertools.count()

        def request() -> offset_commit.OffsetCommitRequest:
            if next(attempts):
                self._repeated.add(offset)
            partitions = tuple(
                offset_commit.OffsetCommitRequestPartition(partition_index=index, committed_offset=offset)
                for index in range(PARTITIONS)
            )
            return offset_commit.OffsetCommitRequest(
                group_id=GROUP_ID,
                member_id=member_id,
                generation_id_or_member_epoch=epoch,
                topics=(offset_commit.OffsetCommitRequestTopic(name="plain", partitions=partitions),),
            )

        result = await self._client.request(
            TARGET, ApiKey.OFFSET_COMMIT, 9, request, lambda all: all.topics[0].partitions[0], FENCED
        )
        if result.error_code is not ErrorCode.NONE:
            return False
        self._acknowledged, self._coordinator = offset, self._client.target(TARGET)
        head = struct.pack(">hq", 4, offset)
        log = reversed(self._world.checks.committed[CONSUMER_OFFSETS, 0].values())
        is_committed = any((entry[2] or b"").startswith(head) for entry in log)
        self._world.checks.expect(is_committed, f"offset {offset} was acknowledged, but is not in the committed log")
        return True

    async def _check(self, *, is_stable: bool) -> None:
        topic = offset_fetch.OffsetFetchRequestTopic(name="plain", partition_indexes=(PARTITIONS - 1,))
        request = offset_fetch.OffsetFetchRequest(group_id=GROUP_ID, topics=(topic,), require_stable=is_stable)

        def part(response: Any) -> Any:
            return response.topics[0].partitions[0] if response.error_code is ErrorCode.NONE else response

        found = (await self._observer.request(TARGET, ApiKey.OFFSET_FETCH, 7, request, part)).committed_offset
        # A replaced coordinator may not know that yet, so only the one that has acknowledged the commit must return it.
        if self._observer.target(TARGET) == self._coordinator:
            is_right = found == self._acknowledged or found in self._repeated
            self._world.checks.expect(is_right, f"fetched offset {found} after {self._acknowledged} was acknowledged")
