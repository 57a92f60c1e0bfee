"""A job queue on a cluster with faults, and workers that fail, hang and die (`--queues`).

- Every acknowledged job is completed, or is a dead letter with its key, value and headers. No aborted job is delivered.
- A job is not delivered again after its acceptance was acknowledged, and not before its backoff has passed.
- N unfinished jobs need at most 2N + 1 ranges, on the leader and in the share coordinator, and N is bounded.
- One job is held until all others are finished, which are more than `share.partition.max.record.locks`.

`queue_limits.py` adds delayed jobs, retention and the size limit.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterable, Sequence
from time import monotonic
from typing import Any, Final

import trio

from ottla._common.queues import COPIED_HEADERS, dead_letter_topic, queue_configs
from ottla._native import decode_batches
from ottla._protocol.messages import incremental_alter_configs as configs
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.messages.share_fetch import AcknowledgementBatch, FetchPartition, FetchTopic, ShareFetchRequest
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config import ResourceType
from ottla.broker.share.core.acknowledgement import AcknowledgeType
from ottla.broker.share.core.coordinator.machine import ShareCoordinatorMachine
from ottla.broker.share.core.partition import SharePartition
from ottla.broker.share.core.records import RecordState
from ottla.errors import ErrorCode
from tests.simulation.cluster.checks import before
from tests.simulation.cluster.clients import GROUP, Client, TransactionEnded
from tests.simulation.cluster.faults import elect_preferred_leaders, reassign
from tests.simulation.cluster.queue_limits import QueueLimits
from tests.simulation.cluster.world import World

QUEUE: Final = "jobs"
DEAD_LETTERS: Final = dead_letter_topic(QUEUE)
WORKERS: Final = 2
"""For each partition."""
WINDOW: Final = 100
BATCH_MAX: Final = 60
ATTEMPTS_MAX: Final = 4
BACKOFF_MS, BACKOFF_MAX_MS = 300, 1_000
LOCK_MS: Final = 2_000
KINDS: Final = ("plain",) * 100 + ("flaky", "flaky", "failing", "rejected", "slow", "killing")
"""A job's value is `kind/number`. Flaky, slow and killing jobs succeed at their second attempt."""
HELD: Final = "held/0"
HEADERS: Final = (("trace", b"1"), ("trace", None))
GROUP_CONFIGS: Final = {
    "share.auto.offset.reset": "earliest",
    "share.isolation.level": "read_committed",
    "share.delivery.count.limit": ATTEMPTS_MAX,
    "share.partition.max.record.locks": WINDOW,
    "share.record.lock.duration.ms": LOCK_MS,
    "errors.deadletterqueue.topic.name": DEAD_LETTERS,
    "errors.deadletterqueue.copy.record.enable": "true",
    "ottla.deadletterqueue.copy.headers.enable": "true",
    "ottla.share.assign.all.partitions": "true",
    "ottla.share.retry.backoff.ms": BACKOFF_MS,
    "ottla.share.retry.backoff.max.ms": BACKOFF_MAX_MS,
}
GAP, ACCEPT, RELEASE, REJECT, RENEW = AcknowledgeType


class QueueWorld(World):
    """The faults of `World`, with a queue as the only load."""

    operations = (elect_preferred_leaders, reassign)
    fault_counts = (2, 3, 4, 6)

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self.topics = [QUEUE, DEAD_LETTERS]
        self.partitions = self.random.choice((1, 1, 2))
        self.jobs: set[str] = set()
        """The jobs that were acknowledged to a producer."""
        self.aborted: set[str] = set()
        self.completed: set[str] = set()
        """The jobs that a worker has run to their end."""
        self.accepted: set[tuple[int, int]] = set()
        """The partitions and offsets whose acceptance was acknowledged."""
        self.released_s: dict[tuple[int, int, int], float] = {}
        """When a release first reached the share coordinator, by partition, offset and delivery count."""
        self._numbers = iter(range(1, 1 << 30))
        for node in self.nodes:
            node.settings["share.coordinator.snapshot.update.records.per.snapshot"] = "20"
        self.limits = QueueLimits(self, QUEUE, HEADERS)
        before(SharePartition, "next_write", self._check_leader)
        before(ShareCoordinatorMachine, "write", self._check_coordinator)

    async def _live(self) -> None:
        self._start_nodes()
        await Client(self, "admin").run(self._create_queue)
        async with trio.open_nursery() as workers:
            async with trio.open_nursery() as producers:
                producers.start_soon(Client(self, "producer").run, produce)
                self._deadline("the queue never rejects", lambda: bool(self.rejections) or not self.limits.is_limited)
                await Client(self, "admin").run(self.limits.wait_full)
                for number in range(WORKERS * self.partitions):
                    workers.start_soon(Client(self, f"worker{number}").run, work, number % self.partitions)
                producers.start_soon(Client(self, "scheduler").run, self.limits.produce)
                if self.random.random() < 0.3:
                    producers.start_soon(Client(self, "committer").run, produce_in_transactions)
                await trio.sleep(self.random.uniform(0.3, 1.5))
                await self._inject_faults(producers, self._draw_faults())
            self.is_written = True
            self.trace("written")
        await Client(self, "judge").run(self._judge)

    async def _create_queue(self, client: Client) -> None:
        await client.create(DEAD_LETTERS, configs={"errors.deadletterqueue.group.enable": "true"}, partitions=1)
        settings = tuple(configs.AlterableConfig(name=name, value=str(value)) for name, value in GROUP_CONFIGS.items())
        group = configs.AlterConfigsResource(resource_type=ResourceType.GROUP, resource_name=QUEUE, configs=settings)
        request = configs.IncrementalAlterConfigsRequest(resources=(group,))
        await client.request(None, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request, lambda all: all.responses[0])
        of_topic = queue_configs(QUEUE) | {"segment.ms": "3000"} | self.limits.configs
        of_topic |= {"local.retention.ms": "-2"} if self.storage else {}
        await client.create(QUEUE, configs=of_topic, partitions=self.partitions)
        await self.limits.create_delay_topic(client)
        self.cluster_id = (await client.request(None, ApiKey.METADATA, 9, MetadataRequest(topics=()))).cluster_id

    def new_jobs(self, count_max: int) -> list[str]:
        count = self.random.choice((1, self.random.randint(1, count_max)))
        return [f"{self.random.choice(KINDS)}/{next(self._numbers)}" for _ in range(count)]

    def unfinished(self) -> set[str]:
        """Return the acknowledged jobs that are neither completed nor dead letters."""
        dead = {(entry[2] or b"").decode() for entry in self.checks.committed[DEAD_LETTERS, 0].values()}
        return self.jobs - self.completed - dead

    def _stalled(self, when: str) -> str:
        return f"{super()._stalled(when)}, with the unfinished jobs {sorted(self.unfinished())[:5]}"

    # Invariants

    def _check_ranges(self, where: str, start_offset: int, ranges: Sequence[tuple[int, int, bool]]) -> None:
        """Check the bound on ranges, each of which has a first and a last offset, and is completed or not."""
        if ranges:
            done = sum(last - first + 1 for first, last, is_done in ranges if is_done)
            unfinished = ranges[-1][1] + 1 - start_offset - done
            self.checks.expect(unfinished < WINDOW + BATCH_MAX, f"{where} tracks {unfinished} unfinished jobs")
            is_bounded = len(ranges) <= 2 * unfinished + 1
            self.checks.expect(is_bounded, f"{where} has {len(ranges)} ranges for {unfinished} unfinished jobs")

    def _check_leader(self, machine: SharePartition) -> None:
        ranges = [(run.first_offset, run.last_offset, run.state.is_final) for run in machine.runs()]
        self._check_ranges("a leader", machine.start_offset, ranges)

    def _check_coordinator(self, machine: ShareCoordinatorMachine, key: Any, data: Any, *_: object) -> None:
        if (state := machine._states.get(key)) is not None:
            ranges = [(first, last, RecordState(kind).is_final) for first, last, kind, _ in state.batches]
            self._check_ranges("the share coordinator", state.start_offset, ranges)
        for batch in data.state_batches:
            if batch.delivery_state == RecordState.AVAILABLE:
                for offset in range(batch.first_offset, batch.last_offset + 1):
                    self.released_s.setdefault((key.partition, offset, batch.delivery_count), monotonic())

    def on_delivery(self, partition: int, offset: int, count: int, job: str) -> None:
        """Check a delivery to a worker."""
        self.checks.on_event("delivered", (QUEUE, partition), offset, job.encode())
        assert job not in self.aborted, f"{job} is delivered although its transaction was aborted"
        assert (partition, offset) not in self.accepted, f"{job} is delivered again after it was accepted"
        assert count <= ATTEMPTS_MAX, f"{job} is delivered {count} times"
        if count > 1:
            waited_ms = (monotonic() - self.released_s[partition, offset, count - 1]) * 1000
            backoff_ms = min(BACKOFF_MS << (count - 2), BACKOFF_MAX_MS)
            assert waited_ms >= backoff_ms, f"attempt {count} of {job} is early: after {waited_ms:.0f} ms"

    async def _judge(self, client: Client) -> None:
        await self.limits.wait_empty(client)
        await self.wait_whole(client, is_idle=True)
        offset = 0
        while offset < len(self.checks.committed[DEAD_LETTERS, 0]):
            letters, offset = await client.fetch_records((DEAD_LETTERS, 0), offset)
            for _, _, key, value, headers in letters:
                added = dict(headers)
                if value is None:
                    continue  # a transaction marker that a worker in batch mode has held
                is_copied = key == value and tuple(headers[: int(added.get(COPIED_HEADERS, 0))]) == HEADERS
                assert is_copied, f"the dead letter of {value} has the key {key} and the headers {headers}"
                is_due = value.startswith(b"rejected") or int(added["__dlq.errors.delivery.count"]) == ATTEMPTS_MAX
                assert is_due, f"{value} is a dead letter before its last attempt"


async def produce(client: Client) -> None:
    """Write the held job, more jobs than fit into the window, and then further ones until the faults end."""
    world: Any = client.world
    await client.init_producer()
    jobs, partition = [HELD], 0
    while world.is_writing or len(world.jobs) <= 2 * WINDOW:
        await client.produce((QUEUE, partition), jobs, headers=HEADERS)
        world.jobs.update(jobs)
        is_filled = len(world.jobs) > 2 * WINDOW
        await client.rest(1.5 if is_filled else 0.1)
        jobs, partition = world.new_jobs(BATCH_MAX), world.random.randrange(world.partitions) if is_filled else 0


async def produce_in_transactions(client: Client) -> None:
    """Commit or abort a few jobs at a time, which leaves offsets that are not delivered."""
    world: Any = client.world
    client.transactional_id, is_ready = client.name, False
    while world.is_writing or not is_ready:
        jobs, commit = world.new_jobs(10), world.random.random() < 0.5
        if not commit:
            world.aborted.update(jobs)
        with contextlib.suppress(TransactionEnded):
            if not is_ready:
                await client.init_producer()
            is_ready = False
            await client.produce((QUEUE, 0), jobs, headers=HEADERS)
            await client.end_transaction(commit=commit)
            is_ready = True
            world.jobs.update(jobs if commit else ())
        await client.rest(3)


async def _join(client: Client) -> uuid.UUID:
    """Join the group, wait until all partitions are assigned, and return the topic id."""
    world: Any = client.world
    request = ShareGroupHeartbeatRequest(group_id=QUEUE, member_id=client.name, subscribed_topic_names=(QUEUE,))
    while True:
        response = await client.request((GROUP, QUEUE), ApiKey.SHARE_GROUP_HEARTBEAT, 1, request)
        for topic in response.assignment.topic_partitions:
            if len(topic.partitions) == world.partitions:
                return uuid.UUID(bytes=topic.topic_id.bytes)
        await client.rest(0.3)


async def work(client: Client, partition: int) -> None:
    """Run the jobs of one partition. Each fetch carries the acknowledgements of the previous one."""
    world: Any = client.world
    at, topic_id = (QUEUE, partition), await _join(client)
    is_strict = world.random.random() < 0.7
    epoch = 0
    decided: dict[int, AcknowledgeType] = {}
    held: int | None = None
    while not world.is_written or world.unfinished():
        if held is not None and world.is_written and world.unfinished() == {HELD}:
            world.completed.add(HELD)
            decided[held], held = ACCEPT, None
        is_renewal = held is not None and not decided and world.random.random() < 0.7
        if held is not None and (is_renewal or world.random.random() < 0.2):
            decided[held], is_renewal = RENEW, True
        wanted = FetchPartition(partition_index=partition, acknowledgement_batches=_batches(decided.items()))
        max_records = world.random.choice((1, 3, 10, 30))
        limits = {"max_records": max_records, "max_bytes": 1 << 20, "min_bytes": 1, "max_wait_ms": 400}
        request = ShareFetchRequest(
            group_id=QUEUE,
            member_id=client.name,
            share_session_epoch=epoch,
            batch_size=max_records,
            share_acquire_mode=int(is_strict),
            is_renew_ack=is_renewal,
            topics=(FetchTopic(topic_id=topic_id, partitions=(wanted,)),),
            **(dict.fromkeys(limits, 0) if is_renewal else limits),  # type: ignore[arg-type]
        )
        lost = ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH
        response = await client.request(at, ApiKey.SHARE_FETCH, 2, request, accepted=lost)
        data = next((data for topic in response.responses for data in topic.partitions), None)
        sent, decided, epoch = decided, {}, epoch + 1
        if response.error_code or (data is not None and data.error_code):
            code = response.error_code or data.error_code  # type: ignore[union-attr]
            world.trace("rejected", client.name, at, code.name)
            assert code.retriable, f"{client.name} cannot retry {data}"
            client.evict(at)
            epoch, held = 0, None
            await client.rest(0.4)
        elif data is not None:
            if data.acknowledge_error_code:
                held = None if is_renewal else held
            else:
                world.accepted.update((partition, offset) for offset, kind in sent.items() if kind is ACCEPT)
            for offset, count, job in _deliveries(world, partition, data):
                kind = job.partition("/")[0]
                if job == HELD:
                    held = offset
                elif kind == "killing" and count == 1:
                    client.disconnect()
                    epoch, held, decided = 0, None, {}
                    break
                elif kind != "slow" or count > 1:
                    is_failed = kind == "failing" or (kind == "flaky" and count == 1)
                    decided[offset] = RELEASE if is_failed else {"rejected": REJECT, "": GAP}.get(kind, ACCEPT)
                    world.completed.update([job] if decided[offset] is ACCEPT else ())


def _deliveries(world: QueueWorld, partition: int, data: Any) -> list[tuple[int, int, str]]:
    """Check and return the offset, delivery count and value of each acquired record. A marker's value is empty."""
    batches = decode_batches(data.records or b"")
    jobs = {r[0]: "" if batch.control else (r[3] or b"").decode() for batch in batches for r in batch.records}
    found = [
        (offset, run.delivery_count, jobs[offset])
        for run in data.acquired_records
        for offset in range(run.first_offset, run.last_offset + 1)
    ]
    for offset, count, job in found:
        if job:
            world.on_delivery(partition, offset, count, job)
    return found


def _batches(decided: Iterable[tuple[int, AcknowledgeType]]) -> tuple[AcknowledgementBatch, ...]:
    return tuple(
        AcknowledgementBatch(first_offset=offset, last_offset=offset, acknowledge_types=(int(kind),))
        for offset, kind in sorted(decided)
    )
