"""Clients of a simulated cluster. They retry as Kafka's clients do, and any other error fails the run."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._native import build_batch, decode_batches
from ottla._protocol.messages import offset_fetch, txn_offset_commit
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from ottla._protocol.messages.end_txn import EndTxnRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.rpc.peer import Peer
from ottla.errors import ErrorCode, KafkaError
from tests.kit.faults.history import Place
from tests.simulation.cluster.loop import PROCESS, Process

if TYPE_CHECKING:
    from tests.simulation.cluster.node import Node
    from tests.simulation.cluster.world import World

At = tuple[str, int]
Target = tuple[str | int, str | int] | None
"""The destination of a request: (topic, partition), (key type, key) of a coordinator, or any broker."""

SEGMENT_MS: Final = 3_000
PARTITIONS: Final = 2
FILLER: Final = "filler"
"""The only repeated key, so that the cleaner removes records. Readers skip it."""
TIMEOUT_S: Final = 2.0
GROUP, TRANSACTION = 0, 1
ENDS_A_TRANSACTION: Final = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.TRANSACTION_ABORTABLE,
    }
)
"""The transaction timed out, or a delayed duplicate of its InitProducerId arrived."""


class TransactionEnded(Exception):
    """The producer must reinitialize."""


class OutOfRange(Exception):
    """A fetch offset is not in the log."""


class Client:
    """A client with one request in flight at a time."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.transactional_id: str | None = None
        self.replica: int | None = None
        """The broker to fetch from instead of the leader."""
        self.gaps_max = 0
        """How often to retry a sequence error, which a deposed leader gives as in Kafka. After a loss, it persists."""
        self._peers: dict[int, Peer] = {}
        self._targets: dict[Target, int] = {}
        self._leader_epochs: dict[Target, int] = {}
        self._producer_id = self._epoch = -1
        self._sequences: dict[At, int] = {}

    async def run(self, work: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
        PROCESS.set(Process("client"))
        async with trio.open_nursery() as nursery:
            for node in self.world.brokers:
                address: Any = partial(tuple, (node.host, 9092))
                self._peers[node.node_id] = Peer(node.node_id, address, cluster_id=self.world.cluster_id)
                nursery.start_soon(self._peers[node.node_id].run)
            try:
                await work(self, *arguments)
            except Exception as error:
                self.world.fail(error)  # at once: the tasks of killed processes cannot be cancelled
            nursery.cancel_scope.cancel()

    async def request(
        self,
        target: Target,
        api: ApiKey,
        version: int,
        message: Any,
        part: Callable[[Any], Any] = lambda all: all,
        accepted: Collection[ErrorCode] = (),
    ) -> Any:
        """Retry a request until `part` of its response has no error or an `accepted` one, and return that part.

        Args:
            message: The request, or a function that builds it for each attempt.
        """
        pause_s, gaps = 0.0, 0
        while True:
            peer = self._peers.get(await self._find(target))
            try:
                if peer is not None:
                    request = message() if callable(message) else message
                    response = part(await peer.request(api, request, version=version, timeout_s=TIMEOUT_S))
                    code = getattr(response, "error_code", ErrorCode.NONE)
                    if code is ErrorCode.NONE or code in accepted:
                        return response
                    self.world.trace("rejected", self.name, api.name, target, code.name)
                    if self.transactional_id and code in ENDS_A_TRANSACTION:
                        raise TransactionEnded
                    gaps += (is_gap := code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
                    is_full = code is ErrorCode.POLICY_VIOLATION and "is full" in (response.error_message or "")
                    if is_full:
                        self.world.rejections += 1
                    may_retry = code.retriable or is_full or (is_gap and gaps <= self.gaps_max)
                    assert may_retry, f"{self.name} cannot retry {code.name} of {api.name}: {response}"
            except KafkaError:
                if peer is not None and peer.connection is not None:
                    peer.connection.close("the request was given up")
            self.evict(target)
            pause_s = min(pause_s + 0.05, 0.4)
            await trio.sleep(pause_s)

    def disconnect(self) -> None:
        """Close all connections, as the death of the process does."""
        for peer in self._peers.values():
            if peer.connection is not None:
                peer.connection.close("the client has died")

    def remember(self, target: Target, node_id: int) -> None:
        self._targets[target] = node_id

    def target(self, target: Target) -> int | None:
        return self._targets.get(target)

    def evict(self, target: Target) -> None:
        self._targets.pop(target, None)

    def clear_epochs(self) -> None:
        """Accept the lower leader epochs of a recreated topic."""
        self._targets.clear()
        self._leader_epochs.clear()

    def continue_as(self, other: Client) -> None:
        """Take over a producer's id and sequences, as if it had been pointed at this cluster."""
        self._producer_id, self._epoch, self._sequences = other._producer_id, other._epoch, dict(other._sequences)

    @property
    def producer_id(self) -> int:
        return self._producer_id

    async def _find(self, target: Target) -> int:
        if target is None:
            return self.world.random.choice(list(self._peers))
        if self.replica is not None:
            return self.replica
        if target not in self._targets:
            if isinstance(target[0], int):
                request = FindCoordinatorRequest(key_type=target[0], key=str(target[1]))
                self._targets[target] = (await self.request(None, ApiKey.FIND_COORDINATOR, 3, request)).node_id
            else:
                topics = (MetadataRequestTopic(name=target[0]),)
                metadata = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
                topic = await self.request(None, ApiKey.METADATA, 9, metadata, lambda all: all.topics[0])
                found = next((each for each in topic.partitions if each.partition_index == target[1]), None)
                if found is None or found.leader_epoch < self._leader_epochs.get(target, 0):
                    return -1
                self._targets[target], self._leader_epochs[target] = found.leader_id, found.leader_epoch
        return self._targets[target]

    async def leader(self, at: At) -> int:
        self.evict(at)
        return await self._find(at)

    async def replicas(self, at: At) -> list[Node]:
        """Wait until all replicas of all partitions are in sync, and return a partition's nodes, the leader first."""
        while (replicas := (await self.world.wait_whole(self)).get(at)) is None:
            await self.rest(0.1)
        leader = await self.leader(at)
        return [self.world.nodes[node_id - 1] for node_id in sorted(replicas, key=lambda node_id: node_id != leader)]

    async def rest(self, seconds_max: float) -> None:
        await trio.sleep(self.world.random.uniform(0, seconds_max))

    async def create(
        self,
        *names: str,
        configs: Mapping[str, str] | None = None,
        partitions: int = PARTITIONS,
        is_synced: bool = True,
    ) -> None:
        configs = configs or ({} if self.world.compacts else {"segment.ms": str(SEGMENT_MS)})
        if not is_synced:
            configs = {**configs, "ottla.sync.enable": "false"}
        listed = tuple(CreatableTopicConfig(name=name, value=value) for name, value in configs.items())
        for name in names:
            topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=3, configs=listed)
            request = CreateTopicsRequest(topics=(topic,), timeout_ms=1_500)
            outcomes = ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR
            while (
                await self.request(None, ApiKey.CREATE_TOPICS, 7, request, lambda all: all.topics[0], outcomes)
            ).error_code is outcomes[1]:
                await self.rest(0.4)

    async def latest_offset(self, at: At, *, timestamp: int = -1) -> int:
        def request() -> ListOffsetsRequest:
            wanted = ListOffsetsPartition(
                partition_index=at[1], timestamp=timestamp, current_leader_epoch=self._leader_epochs[at]
            )
            return ListOffsetsRequest(replica_id=-1, topics=(ListOffsetsTopic(name=at[0], partitions=(wanted,)),))

        return int(
            (await self.request(at, ApiKey.LIST_OFFSETS, 7, request, lambda all: all.topics[0].partitions[0])).offset
        )

    async def delete_records(self, at: At, offset: int) -> None:
        partition = DeleteRecordsPartition(partition_index=at[1], offset=offset)
        request = DeleteRecordsRequest(
            topics=(DeleteRecordsTopic(name=at[0], partitions=(partition,)),), timeout_ms=1_500
        )
        deleted_below = self.world.checks.deleted_below
        deleted_below[at] = max(offset, deleted_below.get(at, 0))
        # A new leader rejects an offset above its high watermark, as in Kafka.
        await self.request(at, ApiKey.DELETE_RECORDS, 2, request, lambda response: response)

    async def init_producer(self) -> None:
        target = (TRANSACTION, self.transactional_id) if self.transactional_id else None
        request = InitProducerIdRequest(transactional_id=self.transactional_id, transaction_timeout_ms=5_000)
        response = await self.request(target, ApiKey.INIT_PRODUCER_ID, 4, request)
        self._producer_id, self._epoch, self._sequences = response.producer_id, response.producer_epoch, {}

    async def produce(
        self,
        at: At,
        values: Sequence[str],
        *,
        keys: Sequence[str] = (),
        deletes: bool = False,
        headers: Sequence[tuple[str, bytes | None]] = (),
    ) -> int:
        """Write records, or with `deletes` tombstones, and return the offset. Without `keys`, keys equal values."""
        sequence = self._sequences.get(at, 0)
        self._sequences[at] = sequence + len(values)
        batch = build_batch(
            [
                (key.encode(), None if deletes else value.encode(), wall_ms(), headers)
                for key, value in zip(keys or values, values, strict=True)
            ],
            producer_id=self._producer_id,
            producer_epoch=self._epoch,
            base_sequence=sequence,
            transactional=self.transactional_id is not None,
        )
        data = TopicProduceData(name=at[0], partition_data=(PartitionProduceData(index=at[1], records=batch),))
        request = ProduceRequest(transactional_id=self.transactional_id, acks=-1, timeout_ms=1_500, topic_data=(data,))
        response = await self.request(
            at, ApiKey.PRODUCE, 12, request, lambda all: all.responses[0].partition_responses[0]
        )
        for offset, value in enumerate(values, response.base_offset):
            self.world.checks.on_event("acknowledged", at, offset, None if deletes else value.encode())
        return int(response.base_offset)

    async def end_transaction(self, *, commit: bool) -> None:
        request = EndTxnRequest(
            transactional_id=self.name, producer_id=self._producer_id, producer_epoch=self._epoch, committed=commit
        )
        response = await self.request((TRANSACTION, self.name), ApiKey.END_TXN, 5, request)
        self._producer_id, self._epoch, self._sequences = response.producer_id, response.producer_epoch, {}

    async def send_offset(self, at: At, offset: int) -> None:
        partition = txn_offset_commit.TxnOffsetCommitRequestPartition(partition_index=at[1], committed_offset=offset)
        request = txn_offset_commit.TxnOffsetCommitRequest(
            transactional_id=self.name,
            group_id=self.name,
            producer_id=self._producer_id,
            producer_epoch=self._epoch,
            topics=(txn_offset_commit.TxnOffsetCommitRequestTopic(name=at[0], partitions=(partition,)),),
        )
        await self.request(
            (GROUP, self.name), ApiKey.TXN_OFFSET_COMMIT, 5, request, lambda all: all.topics[0].partitions[0]
        )

    async def committed_offset(self, at: At, *, is_stable: bool = True) -> int:
        topics = (offset_fetch.OffsetFetchRequestTopic(name=at[0], partition_indexes=(at[1],)),)
        request = offset_fetch.OffsetFetchRequest(group_id=self.name, topics=topics, require_stable=is_stable)

        def part(response: Any) -> Any:
            return response.topics[0].partitions[0] if response.error_code is ErrorCode.NONE else response

        return max(
            0, int((await self.request((GROUP, self.name), ApiKey.OFFSET_FETCH, 7, request, part)).committed_offset)
        )

    async def fetch(self, at: At, offset: int) -> tuple[dict[int, str], int]:
        """Return committed values by offset, and the next fetch offset."""
        records, offset = await self.fetch_records(at, offset)
        values = {record[0]: (record[3] or b"").decode() for record in records}
        return {place: value for place, value in values.items() if value != FILLER}, offset

    async def fetch_records(self, at: At, offset: int) -> tuple[list[Any], int]:
        """Return committed records, and the next fetch offset. Raises `OutOfRange`."""

        def request() -> FetchRequest:
            wanted = FetchPartition(
                partition=at[1],
                fetch_offset=offset,
                partition_max_bytes=1 << 20,
                current_leader_epoch=self._leader_epochs.get(at, -1),
            )
            topics = (FetchTopic(topic=at[0], partitions=(wanted,)),)
            return FetchRequest(
                max_wait_ms=200 if self.world.is_writing else 10, min_bytes=1, isolation_level=1, topics=topics
            )

        data: PartitionData = await self.request(
            at, ApiKey.FETCH, 12, request, lambda all: all.responses[0].partitions[0], [ErrorCode.OFFSET_OUT_OF_RANGE]
        )
        if data.error_code is ErrorCode.OFFSET_OUT_OF_RANGE:
            raise OutOfRange(f"{self.name} cannot fetch offset {offset} of {at}: {data}")
        aborted = sorted(data.aborted_transactions or (), key=attrgetter("first_offset"))
        aborting, records = set(), []
        for batch in decode_batches(data.records or b""):
            while aborted and aborted[0].first_offset <= batch.last_offset:
                aborting.add(aborted.pop(0).producer_id)
            if batch.control:
                aborting.discard(batch.producer_id)
            for record in [] if batch.control or batch.producer_id in aborting else batch.records:
                self.world.checks.on_event("read", at, record[0], record[3])
                records.append(record)
            offset = batch.last_offset + 1
        return records, offset

    async def read_all(self, at: At, node_id: int, end_offset: int) -> list[str]:
        """Return one replica's committed values up to `end_offset`, with "" for a tombstone."""
        self.replica, offset, found = node_id, 0, list[str]()
        self._leader_epochs.pop(at, None)
        while offset < end_offset:
            values, offset = await self.fetch(at, offset)
            found += values.values()
        self.replica = None
        return found


async def write(client: Client, partition: int) -> None:
    """An idempotent producer."""
    history = client.world.history
    await client.init_producer()
    for number in itertools.takewhile(lambda _: client.world.is_writing, itertools.count()):
        group = f"{client.name}/{number}"
        size = history.sizes[group] = client.world.random.randint(1, 20)
        await client.produce(("plain", partition), [f"{group}/{index}" for index in range(size)])
        history.committed.add(group)
        if client.world.compacts and client.world.random.random() < 0.5:
            await client.produce(("plain", partition), [FILLER] * size)
        await client.rest(0.4)


async def write_transactions(client: Client) -> None:
    """A producer that commits most of its transactions, each over all partitions."""
    history, client.transactional_id = client.world.history, client.name
    is_ready = False
    while client.world.is_writing or not is_ready:
        group, commit = f"{client.name}/{len(history.sizes)}", client.world.random.random() < 0.8
        history.sizes[group] = PARTITIONS
        history.aborted.add(group)
        try:
            if not is_ready:
                await client.init_producer()
            is_ready = False
            for partition in range(PARTITIONS):
                await client.produce(("transactional", partition), [f"{group}/{partition}"])
            if commit:
                history.aborted.remove(group)
            await client.end_transaction(commit=commit)
        except TransactionEnded:
            continue
        is_ready = True
        if commit:
            history.committed.add(group)
        await client.rest(1)


async def copy(client: Client) -> None:
    """Consume, transform, produce: `copied` must get each record of `plain` exactly once."""
    client.transactional_id = client.name
    while True:
        try:
            await client.init_producer()
            while True:
                is_done = client.world.is_written
                for partition in range(PARTITIONS):
                    at = "plain", partition
                    first_offset = await client.committed_offset(at)
                    values, offset = await client.fetch(at, first_offset)
                    is_done &= offset >= len(client.world.checks.committed[at])
                    if values:
                        await client.produce(("copied", partition), list(values.values()))
                    if offset > first_offset:
                        await client.send_offset(at, offset)
                        await client.end_transaction(commit=True)
                if is_done:
                    return
                await client.rest(1.5 if client.world.is_writing else 0.05)
        except TransactionEnded:
            continue


async def read(client: Client) -> None:
    """A read_committed consumer."""
    offsets = dict.fromkeys(itertools.product(client.world.topics, range(PARTITIONS)), 0)
    while True:
        is_last_round = client.world.is_copied
        for at, offset in offsets.items():
            values, offsets[at] = await client.fetch(at, offset)
            client.world.history.read += [((*at, place), value) for place, value in values.items()]
        at = client.world.random.choice(list(offsets))
        latest = await client.latest_offset(at)
        assert latest >= offsets[at], f"the high watermark of {at} went back from {offsets[at]} to {latest}"
        if is_last_round and all(offset >= len(client.world.checks.committed[at]) for at, offset in offsets.items()):
            return
        await client.rest(0.5 if client.world.is_writing else 0.05)


async def read_replica(client: Client, at: At, node_id: int) -> dict[Place, str]:
    """Read all committed records from one replica."""
    start_offset = client.world.checks.deleted_below.get(at, 0)
    # A diskless partition's only replica may still move.
    client.replica, offset, found = None if client.world.storage == "diskless" else node_id, start_offset, {}
    while offset < len(client.world.checks.committed[at]):
        values, offset = await client.fetch(at, offset)
        found |= {(*at, place): value for place, value in values.items() if place >= start_offset}
    return found
