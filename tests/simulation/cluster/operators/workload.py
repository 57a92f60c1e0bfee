"""The clients of one cluster, the operator's actions on its topics, and what must be true of those topics.

Each topic has one client, which acts and reads in turns, so that its model is exact. A successor inherits the models.

- An acknowledged record is readable, or a restore has named its topic. It never names a diskless one.
- Nothing aborted returns. Nothing deleted does, except in a topic that a restore names.
- No producer id has two owners, and no offset has two records within one history.
"""

from __future__ import annotations

import copy
import itertools
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._protocol.messages import alter_partition_reassignments as reassignments
from ottla._protocol.messages import incremental_alter_configs as configs
from ottla._protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType
from ottla.errors import ErrorCode
from tests.simulation.cluster.clients import At, Client, OutOfRange, TransactionEnded
from tests.simulation.cluster.faults import elect_preferred_leaders
from tests.simulation.cluster.loop import PROCESS, Process

if TYPE_CHECKING:
    from tests.simulation.cluster.operators.world import Cluster

APPLICATION: Final = "application"
"""The transactional id, and the group."""
LEDGER, ORDERS, EVENTS, TABLE = "ledger", "orders", "events", "table"
DISKLESS: Final = {"diskless.enable": "true"}
TIERED: Final = {"remote.storage.enable": "true", "remote.log.delete.on.disable": "true", "segment.ms": "700"}
TIERED_ONLY: Final = TIERED | {"diskless.enable": "false"}
COMPACTED: Final = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "200"}
PRECISION_MS: Final = 2_000
"""Of a restore to a time."""
_NUMBERS: Final = itertools.count()


@dataclass
class Log:
    """What is known of one partition."""

    records: dict[int, str] = field(default_factory=dict)
    """Those that were acknowledged or read, as `key=value`, or `key=` for a tombstone."""
    start_min: int = 0
    """Records below this offset were deleted."""
    start_max: float = 0
    """Records from this offset on were not."""
    restored_end: int = 0
    """Below this offset, `records` has only what compaction had left on the replica that was read first."""


@dataclass
class Topic:
    """What is known of one name."""

    topic_id: uuid.UUID | None = None
    logs: dict[int, Log] = field(default_factory=lambda: defaultdict(Log))
    is_deleted: bool = False
    """Whether its deletion was requested."""
    is_local_whole: bool = False
    """Whether a replica has all records on its disk, so that turning tiering off deletes none."""


def _latest(records: Mapping[int, str]) -> dict[str, str]:
    values = dict(records[offset].split("=") for offset in sorted(records))
    return {key: value for key, value in values.items() if value}


class Workload:
    def __init__(self, cluster: Cluster, predecessor: Workload | None) -> None:
        self.restored: Any = None
        """The report of the restore that has created this cluster."""
        self.topics: dict[str, Topic] = defaultdict(Topic)
        self.outcomes: dict[str, bool | None] = {}
        """Whether each transaction was committed; None while that is unknown."""
        self.sent: dict[str, int] = {} if predecessor is None else predecessor.sent
        """When each record was first sent."""
        self.committed: dict[str, int] = {} if predecessor is None else predecessor.committed
        """When each transaction's commit was acknowledged."""
        self.has_recreated = False
        self._cluster, self._predecessor = cluster, predecessor
        self._is_fenced = False
        self._processes: list[Process] = []
        self._doing: dict[str, str] = {}
        self._ready: dict[str, trio.Event] = {}
        self._finished: dict[str, trio.Event] = {}
        self._inherited: dict[str, Topic] = {}
        """What a successor has found of each topic."""

    def describe(self) -> str:
        return str(self._doing)

    def _expect(self, holds: bool, broken: str) -> None:
        self._cluster.root.expect(holds, f"{broken}, in the cluster of {self._cluster.nodes[0].host}")

    async def start(self) -> None:
        """Start the clients, and wait until they have checked what they have inherited."""
        for name in (LEDGER, EVENTS, TABLE, *[ORDERS] * self._cluster.has_diskless):
            self._ready[name], self._finished[name] = trio.Event(), trio.Event()
            client = Client(self._cluster, APPLICATION if name == LEDGER else name)  # type: ignore[arg-type]
            self._cluster.nursery.start_soon(client.run, self._run, name)
        for event in self._ready.values():
            await event.wait()

    async def finish(self) -> None:
        for event in self._finished.values():
            await event.wait()

    def kill(self) -> None:
        for process in self._processes:
            process.is_dead = True

    def fence(self) -> None:
        """Note that a restore has completed. The clients and the operator go on as if it had not."""
        self._is_fenced = True
        self._cluster.nursery.start_soon(Client(self._cluster, "careless").run, self._go_on)  # type: ignore[arg-type]

    async def _go_on(self, client: Client) -> None:
        """Add a partition, or recreate a topic, and write there."""
        if not self._cluster.is_down and self._cluster.has_diskless:
            self._processes.append(PROCESS.get() or Process(""))
            await client.init_producer()
            await client.rest(3)
            described = await self._describe(client, ORDERS)
            if self._cluster.random.random() < 0.5 and described.partitions:
                at = ORDERS, await self._add_partition(client, len(described.partitions))
            else:
                await self._delete(client, described.topic_id)
                at = (await self._create(client, ORDERS)).name, 0
            await client.produce(at, ["careless"], keys=["careless"])
            self._expect(False, f"a fenced cluster has acknowledged a record of {at}")

    async def _run(self, client: Client, name: str) -> None:
        self._processes.append(PROCESS.get() or Process(""))
        random, self._doing[name], client.gaps_max = self._cluster.random, "the first read", 10
        described = await self._describe(client, name)
        if self._predecessor is not None:
            await self._inherit(client, self._predecessor, described)
        if described.error_code is not ErrorCode.NONE:
            await self._create(client, name)
        client.transactional_id = APPLICATION if name == LEDGER else None
        await self._init(client)
        self._ready[name].set()
        tiering = self._turn_off, self._turn_off, self._turn_on, self._turn_on, self._add_replica, self._check
        steps: tuple[Callable[[Client, str], Awaitable[None]], ...] = {
            LEDGER: (self._transact,),
            ORDERS: (*[self._write] * 12, self._grow, self._recreate, self._delete_records, self._check),
            EVENTS: (*[self._write] * 10, *tiering, self._delete_records, self._delete_records),
            TABLE: (*[self._write] * 14, *tiering, self._toggle_copying),
        }[name]
        while self._cluster.is_writing:
            step = random.choice(steps)
            self._doing[name] = step.__name__
            await step(client, name)
            await client.rest(0.5)
        self._doing[name] = "the last read"
        if name == LEDGER:
            await self._init(client)
            await self._check_ledger(client)
        else:
            await self._check(client, name)
        del self._doing[name]
        self._finished[name].set()

    # Requests

    async def _init(self, client: Client) -> None:
        while True:
            try:
                await client.init_producer()
                break
            except TransactionEnded:
                await client.rest(0.1)
        owner = client.transactional_id or object()
        first = self._cluster.producers.setdefault(client.producer_id, owner)
        self._expect(first == owner, f"the producer id {client.producer_id} was issued twice")

    async def _describe(self, client: Client, name: str) -> Any:
        """Describe a topic as the controller's own broker knows it."""
        request = MetadataRequest(topics=(MetadataRequestTopic(name=name),), allow_auto_topic_creation=False)

        def part(response: Any) -> Any:
            return response.topics[0]

        client.replica = self._cluster.nodes[0].node_id
        described = await client.request(
            (name, 0), ApiKey.METADATA, 12, request, part, [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
        )
        client.replica = None
        return described

    async def _create(self, client: Client, name: str) -> Any:
        is_whole = self._cluster.random.random() < 0.6
        tiered = TIERED_ONLY | ({"local.retention.ms": "3600000"} if is_whole else {})
        own = {ORDERS: DISKLESS, EVENTS: tiered, TABLE: tiered | COMPACTED}
        own[LEDGER] = DISKLESS if self._cluster.has_diskless else tiered
        listed = tuple(CreatableTopicConfig(name=key, value=value) for key, value in own[name].items())
        topic = CreatableTopic(name=name, num_partitions=1 + (name == LEDGER), replication_factor=1, configs=listed)
        request = CreateTopicsRequest(topics=(topic,), timeout_ms=1_500)
        accepted = ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR
        while (described := await self._describe(client, name)).error_code is not ErrorCode.NONE:
            await client.request(None, ApiKey.CREATE_TOPICS, 7, request, lambda response: response.topics[0], accepted)
            await client.rest(0.1)
        client.clear_epochs()
        if not self._is_fenced:
            self.topics[name] = Topic(described.topic_id, is_local_whole=is_whole)
        return described

    async def _delete(self, client: Client, topic_id: uuid.UUID | None) -> None:
        request = DeleteTopicsRequest(topics=(DeleteTopicState(topic_id=topic_id),), timeout_ms=1_500)
        while topic_id is not None and (await self._describe(client, ORDERS)).topic_id == topic_id:
            await client.request(None, ApiKey.DELETE_TOPICS, 6, request)
            await client.rest(0.1)

    async def _add_partition(self, client: Client, count: int) -> int:
        topic = CreatePartitionsTopic(name=ORDERS, count=count + 1, assignments=None)
        request = CreatePartitionsRequest(topics=(topic,), timeout_ms=1_500)
        while len((await self._describe(client, ORDERS)).partitions) <= count:
            await client.request(None, ApiKey.CREATE_PARTITIONS, 3, request)
            await client.rest(0.1)
        return count

    async def _alter(self, client: Client, name: str, settings: Mapping[str, str]) -> None:
        self._cluster.trace("ALTER", self._cluster.nodes[0].host, name, settings)
        changes = tuple(configs.AlterableConfig(name=key, value=value) for key, value in settings.items())
        topic = configs.AlterConfigsResource(resource_type=ResourceType.TOPIC, resource_name=name, configs=changes)
        request = configs.IncrementalAlterConfigsRequest(resources=(topic,))
        await client.request(None, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request, lambda response: response.responses[0])

    async def _read(self, client: Client, at: At) -> tuple[int, int, dict[int, str]]:
        """Return the start, the end, and the committed records. That waits for open transactions."""
        while True:
            end_offset = await client.latest_offset(at)
            start_offset = offset = await client.latest_offset(at, timestamp=-2)
            found: dict[int, str] = {}
            try:
                while offset < end_offset:
                    records, offset = await client.fetch_records(at, offset)
                    found |= {
                        r[0]: f"{r[2].decode()}={(r[3] or b'').decode()}" for r in records if r[0] >= start_offset
                    }
                    await client.rest(0 if records else 0.1)
            except OutOfRange:
                await client.rest(0.1)
            else:
                return start_offset, max(offset, end_offset), found

    async def _send(self, client: Client, at: At, key: str, *, deletes: bool = False) -> tuple[int, str]:
        value = f"{self._cluster.first_id}.{next(_NUMBERS)}"
        topic, record, was_fenced = self.topics[at[0]], f"{key}={'' if deletes else value}", self._is_fenced
        self.sent.setdefault(record, wall_ms())
        offset = await client.produce(at, [value], keys=[key], deletes=deletes)
        if at[0] == ORDERS or (at[0] == LEDGER and self._cluster.has_diskless):
            self._expect(not was_fenced, f"a fenced cluster has acknowledged a record of {at}")
        if at[0] == ORDERS and (inherited := self._inherited.get(ORDERS)) is not None:
            self._expect(inherited.logs[at[1]].records.get(offset) == record, f"a restore has lost {record} of {at}")
        first = topic.logs[at[1]].records.setdefault(offset, record)
        self._expect(first == record or self._is_fenced, f"offset {offset} of {at} has {first} and {record}")
        return offset, record

    # Steps

    async def _write(self, client: Client, name: str) -> None:
        random = self._cluster.random
        index = random.choice(list(self.topics[name].logs) or [0])
        key = f"key{random.randrange(12 if random.random() < 0.5 else 3)}"
        await self._send(client, (name, index), key, deletes=name == TABLE and random.random() < 0.3)

    async def _grow(self, client: Client, name: str) -> None:
        if not self._is_fenced and (count := len((await self._describe(client, name)).partitions)) < 3:
            await self._send(client, (name, await self._add_partition(client, count)), "first")

    async def _recreate(self, client: Client, name: str) -> None:
        if not self._is_fenced:
            self.topics[name].is_deleted = self.has_recreated = True
            await self._delete(client, self.topics[name].topic_id)
            await self._create(client, name)
            await trio.sleep(3)  # until delayed duplicates of the old producer have arrived
            await self._init(client)

    async def _delete_records(self, client: Client, name: str) -> None:
        log = self.topics[name].logs[0]
        if self._is_fenced or not log.records:
            return
        offset = self._cluster.random.choice(list(log.records))
        log.start_max = max(log.start_max, offset)
        self._cluster.trace("DELETE", name, offset)
        topic = DeleteRecordsTopic(name=name, partitions=(DeleteRecordsPartition(partition_index=0, offset=offset),))
        request = DeleteRecordsRequest(topics=(topic,), timeout_ms=1_500)
        accepted = ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.REQUEST_TIMED_OUT
        result = await client.request(
            (name, 0), ApiKey.DELETE_RECORDS, 2, request, lambda r: r.topics[0].partitions[0], accepted
        )
        if result.error_code is ErrorCode.NONE:
            log.start_min = max(log.start_min, offset)

    async def _turn_off(self, client: Client, name: str) -> None:
        topic = self.topics[name]
        if name == EVENTS and not topic.is_local_whole:
            topic.logs[0].start_max = float("inf")
        await self._alter(client, name, {"remote.storage.enable": "false"})

    async def _turn_on(self, client: Client, name: str) -> None:
        await self._alter(client, name, {"remote.storage.enable": "true"})

    async def _toggle_copying(self, client: Client, name: str) -> None:
        is_off = self._cluster.random.random() < 0.5
        local_ms = str(7 * 24 * 3600 * 1000 if is_off else 1500)
        await self._alter(client, name, {"remote.log.copy.disable": str(is_off), "local.retention.ms": local_ms})

    async def _add_replica(self, client: Client, name: str) -> None:
        """Add a replica if there is a broker for it, and prefer another one as the leader."""
        replicas = list((await self._describe(client, name)).partitions[0].replica_nodes)
        replicas += [node.node_id for node in self._cluster.nodes if node.node_id not in replicas][:1]
        wanted = reassignments.ReassignablePartition(partition_index=0, replicas=(replicas[-1], *replicas[:-1]))
        topic = reassignments.ReassignableTopic(name=name, partitions=(wanted,))
        request = reassignments.AlterPartitionReassignmentsRequest(topics=(topic,), timeout_ms=1_500)
        await client.request(None, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, request)
        await client.rest(1)
        await elect_preferred_leaders(client)

    async def _transact(self, client: Client, _: str) -> None:
        """Write to both partitions, and commit the offset after the first record."""
        random, key = self._cluster.random, f"transaction{next(_NUMBERS)}"
        commits, self.outcomes[key] = random.random() < 0.8, False
        try:
            offset, _record = await self._send(client, (LEDGER, 0), key)
            await self._send(client, (LEDGER, 1), key)
            await client.send_offset((LEDGER, 0), offset + 1)
            await client.rest(random.choice((0, 0, 1)))
            self.outcomes[key] = None if commits else False
            await client.end_transaction(commit=commits)
            self.outcomes[key] = commits
            self.committed |= {key: wall_ms()} if commits else {}
        except TransactionEnded:
            await self._init(client)

    # Checks

    async def _check(self, client: Client, name: str) -> None:
        for index, log in list(self.topics[name].logs.items()):
            start_offset, _, found = await self._read(client, at := (name, index))
            if self._is_fenced:
                return
            self._expect(start_offset >= log.start_min, f"deleted records of {at} are back, from {start_offset} on")
            self._expect(start_offset <= log.start_max, f"{at} has lost its records below {start_offset}")
            known = {offset: record for offset, record in log.records.items() if offset >= start_offset}
            unknown = {each for each in found.items() - known.items() if each[0] >= log.restored_end}
            self._expect(not unknown, f"{at} has {unknown}, which it never had")
            found_now, wanted = (_latest(found), _latest(known)) if name == TABLE else (found, known)
            self._expect(
                not found_now.items() - wanted.items(), f"deleted keys of {at} are back: {found_now}, {wanted}"
            )
            self._expect(found_now == wanted, f"{at} has lost {wanted.items() - found_now.items()}")

    async def _check_ledger(self, client: Client, *, is_named: bool = False) -> None:
        """Check the transactions, and settle those whose outcome is unknown. With `is_named`, some may be lost."""
        logs = [(await self._read(client, (LEDGER, index)))[2] for index in range(2)]
        keys = [[record.partition("=")[0] for record in log.values()] for log in logs]
        committed_offset = await client.committed_offset((LEDGER, 0))
        if self._is_fenced:
            return
        for key, is_committed in self.outcomes.items():
            counts = [each.count(key) for each in keys]
            self._expect(is_committed is not False or not any(counts), f"the aborted {key} is readable")
            if not is_named:
                self._expect(not is_committed or counts == [1, 1], f"the committed {key} has {counts} records")
                self._expect(counts in ([0, 0], [1, 1]), f"{key} is cut in two")
        self.outcomes = {
            key: counts == [1, 1]
            for key in self.outcomes
            if (counts := [each.count(key) for each in keys]) in ([0, 0], [1, 1])
        }
        offset = max(logs[0], default=-1) + 1
        if self._cluster.has_diskless:
            self._expect(committed_offset == offset, f"the group is at {committed_offset}, but its output at {offset}")

    async def _inherit(self, client: Client, old: Workload, described: Any) -> None:
        """Compare a restored topic with its predecessor's model, and start a model from what is there."""
        name, exists = described.name, described.error_code is ErrorCode.NONE
        is_named = name in (*self.restored.tiered_topics, *self.restored.empty_topics)
        self._expect(not is_named or name != ORDERS, "a restore names a diskless topic")
        read = {p.partition_index: await self._read(client, (name, p.partition_index)) for p in described.partitions}
        before, topic = old.topics[name], Topic(described.topic_id if exists else None)
        for index, (start_offset, end_offset, found) in read.items():
            topic.logs[index] = Log(found, start_offset, start_offset, end_offset if name == TABLE else 0)
        if exists and name == EVENTS:  # its tiering may be off already, or a request for that may have been lost
            topic.logs[0].start_max = float("inf") if before.logs[0].start_max > 1e9 else topic.logs[0].start_max
        self.topics[name], old._inherited[name] = topic, copy.deepcopy(topic)
        if topic.topic_id != before.topic_id:
            has_records = any(log.records for log in before.logs.values())
            self._expect(before.is_deleted or not has_records or name in (EVENTS, TABLE), f"a restore has lost {name}")
        elif name == LEDGER:
            self.outcomes = dict(old.outcomes)
            await self._check_ledger(client, is_named=is_named)
        else:
            for index, log in before.logs.items():
                self._compare((name, index), log, *read.get(index, (0, 0, {})), is_named=is_named)

    def _compare(self, at: At, log: Log, start: int, end: int, found: Mapping[int, str], *, is_named: bool) -> None:
        for offset, record in found.items():
            is_known = log.records.get(offset, record) == record and record in self.sent
            self._expect(is_known, f"a restore has put {record} at offset {offset} of {at}")
        known = {offset: record for offset, record in log.records.items() if offset >= start} | dict(found)
        if is_named:
            known = {offset: record for offset, record in known.items() if offset < end}
        else:
            self._expect(log.start_min <= start <= log.start_max, f"a restore has moved the start of {at} to {start}")
        if at[0] == TABLE:
            self._expect(_latest(found).items() <= _latest(known).items(), f"deleted keys of {at} are back")
        else:
            self._expect(known == found, f"a restore has lost {known.items() - found.items()} of {at}")

    async def check_as_of(self, at_ms: int) -> None:
        """Check a copy of the past: it has nothing later or aborted, and the diskless transactions from before."""
        assert self._predecessor is not None
        outcomes = self._predecessor.outcomes

        async def check(client: Client) -> None:
            for name in (LEDGER, ORDERS, EVENTS, TABLE):
                keys = set()
                for partition in (await self._describe(client, name)).partitions:
                    for record in (await self._read(client, (name, partition.partition_index)))[2].values():
                        self._expect(self.sent[record] <= at_ms + PRECISION_MS, f"{record} was sent after the time")
                        keys.add(record.partition("=")[0])
                for key in outcomes if name == LEDGER else ():
                    self._expect(outcomes[key] is not False or key not in keys, f"the aborted {key} is readable")
                    is_due = self._cluster.has_diskless and self.committed.get(key, at_ms) < at_ms - PRECISION_MS
                    self._expect(key in keys or not is_due, f"{key} was committed before the time, but is missing")

        await Client(self._cluster, "historian").run(check)  # type: ignore[arg-type]
