"""What an operator does to whole clusters. `ottla restore` runs as it is, but its node runs on a simulated host."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec.structs import asdict

from ottla._common.topic_partition import TopicPartition
from ottla._objects.store import StoreError
from ottla._protocol.messages import describe_producers, offset_commit, write_txn_markers
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.remote.bucket import Bucket
from ottla.broker.remote.core.wal import MissingRecords
from ottla.broker.remote.runtime import read_cluster
from ottla.broker.storage.data_dirs import open_data_dirs
from ottla.offline import restore as restoring
from ottla.offline.restore_progress import Progress
from ottla.offline.restore_repair import Repairs, repair_once
from tests.simulation.cluster.clients import GROUP, Client
from tests.simulation.cluster.loop import PROCESS, Process
from tests.simulation.cluster.node import Node
from tests.simulation.cluster.operators.workload import APPLICATION, LEDGER

if TYPE_CHECKING:
    from tests.simulation.cluster.operators.world import Cluster, OperatedWorld


class _Admin:
    """What a restore calls of `Admin`, whose own network needs threads."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.network = self.transactions = self.offsets = self.groups = self
        self.view = SimpleNamespace(brokers=(0,))

    async def producers(self, at: TopicPartition) -> list[Any]:
        request = describe_producers.DescribeProducersRequest(
            topics=(describe_producers.TopicRequest(name=at[0], partition_indexes=(at[1],)),)
        )
        found = await self._client.request(
            at, ApiKey.DESCRIBE_PRODUCERS, 0, request, lambda r: r.topics[0].partitions[0]
        )
        return [
            SimpleNamespace(**asdict(each), partition=at, transaction_start_offset=each.current_txn_start_offset)
            for each in found.active_producers
            if each.current_txn_start_offset >= 0
        ]

    async def send(self, _: int, api: ApiKey, request: write_txn_markers.WriteTxnMarkersRequest) -> Any:
        (topic,) = request.markers[0].topics
        at = topic.name, topic.partition_indexes[0]
        found = await self._client.request(at, api, 1, request, lambda r: r.markers[0].topics[0].partitions[0])
        return SimpleNamespace(markers=[SimpleNamespace(topics=[SimpleNamespace(partitions=[found])])])

    async def list_offsets(self, wanted: Iterable[TopicPartition]) -> dict[TopicPartition, Any]:
        return {at: SimpleNamespace(offset=await self._client.latest_offset(at)) for at in wanted}

    async def list_groups(self) -> list[Any]:
        return [SimpleNamespace(group_id=APPLICATION, kind="classic", state="Empty")]

    async def committed(self, *_: Any, **__: Any) -> dict[TopicPartition, Any]:
        offset = await self._client.committed_offset((LEDGER, 0), is_stable=False)
        return {TopicPartition(LEDGER, 0): SimpleNamespace(offset=offset, metadata="")}

    async def set_offsets(self, group_id: str, offsets: Mapping[TopicPartition, Any]) -> None:
        for at, position in offsets.items():
            partition = offset_commit.OffsetCommitRequestPartition(
                partition_index=at[1], committed_offset=position.offset
            )
            topic = offset_commit.OffsetCommitRequestTopic(name=at[0], partitions=(partition,))
            request = offset_commit.OffsetCommitRequest(group_id=group_id, topics=(topic,))
            await self._client.request(
                (GROUP, group_id), ApiKey.OFFSET_COMMIT, 8, request, lambda r: r.topics[0].partitions[0]
            )


def _install(node: Node, source: Path) -> None:
    """Give a node the files of a directory."""
    directory = Path(node.log_dirs[0])
    if source != directory:
        shutil.copytree(source, directory)
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            node.disk.write_file(str(path), path.read_bytes())


async def _restore(world: OperatedWorld, *, at_ms: int | None = None, interrupts: bool = False) -> Cluster | None:
    """Run the command once. Return the new cluster, or None if the command has failed or was killed."""
    cluster, done, outcome = type(world.cluster)(world, world.cluster), trio.Event(), []
    node = cluster.add_node(has_bucket=at_ms is None)
    directory, operator = Path(node.log_dirs[0]), Process(node.host)
    operator.node = node  # type: ignore[attr-defined]

    async def repair(_: Any, repairs: Repairs) -> None:
        outcome.append(restored := repairs.restored)
        shutil.copytree(directory, f"{directory}-backup")
        _install(node, directory)
        cluster.cluster_id = restored.cluster_id
        node.start()
        await Client(cluster, APPLICATION).run(lambda client: repair_once(_Admin(client), repairs))  # type: ignore[arg-type]

    async def run() -> None:
        PROCESS.set(operator)
        while "cluster.json" not in world.store.objects:  # noqa: ASYNC110
            await trio.sleep(0.1)
        stored, tag = read_cluster(world.store)
        cluster_id = stored.cluster_id if at_ms is None else None
        dirs = open_data_dirs(
            [str(directory)], node_id=node.node_id, metadata_dir=str(directory), cluster_id=cluster_id
        )
        restoring.repair = repair  # type: ignore[assignment, attr-defined]
        try:
            await restoring._restore(Bucket(world.store, attempts=6), stored, tag, directory, dirs, at_ms, Progress())
        except StoreError as error:
            world.trace("the restore has failed:", error)
        except Exception as error:
            # The bucket may not know yet why a deleted topic's write-ahead log has a gap.
            if not (isinstance(error, MissingRecords) and at_ms is not None and world.cluster.workload.has_recreated):
                world.fail(error)
        done.set()

    def interrupt() -> None:
        if not outcome:
            world.trace("the restore is killed")
            operator.is_dead = True
            done.set()

    world.nursery.start_soon(run)
    if interrupts:
        world.loop.after(world.random.uniform(0, 1.5), interrupt)
    await done.wait()
    if not outcome:
        return None
    world.trace("restored", node.host, outcome[0])
    cluster.workload.restored = outcome[0]
    return cluster


async def _replace_cluster(world: OperatedWorld) -> None:
    old, successor, interrupts = world.cluster, None, world.random.random() < 0.3
    for node in old.nodes:
        node.may_be_rejected = True
    while successor is None:
        successor, interrupts = await _restore(world, interrupts=interrupts), False
        await trio.sleep(0.5 * (successor is None))
    old.workload.fence()
    world.fenced.append(old)
    world.cluster = successor
    if world.random.random() < 0.6:
        successor.add_node().start()
    await successor.workload.start()


async def restore(world: OperatedWorld) -> None:
    world.cluster.lose()
    await _replace_cluster(world)


async def restore_while_it_runs(world: OperatedWorld) -> None:
    for cluster in world.fenced[:-1]:
        cluster.lose()
    await _replace_cluster(world)


async def restore_twice(world: OperatedWorld) -> None:
    await restore_while_it_runs(world)
    await trio.sleep(world.random.choice((0, 3, 6)))
    await restore(world)


async def restore_to_a_time(world: OperatedWorld) -> None:
    at_ms = wall_ms() - world.random.choice((0, 500, 3000))
    if (copy := await _restore(world, at_ms=at_ms)) is not None:
        await copy.workload.check_as_of(at_ms)
        copy.lose()


async def _expect_rejection(world: OperatedWorld, node: Node) -> None:
    node.may_be_rejected, node.is_held = True, False
    world.store.barred.add(node.host)
    node.start()
    while not node.is_held:  # noqa: ASYNC110
        await trio.sleep(0.2)


async def start_on_an_empty_disk(world: OperatedWorld) -> None:
    if "cluster.json" in world.store.objects:
        await _expect_rejection(world, type(world.cluster)(world, None).add_node())


async def start_on_an_older_disk(world: OperatedWorld) -> None:
    """Start the controller of a lost predecessor, and a backup that was made of the current cluster at its restore."""
    if not world.fenced:
        await restore(world)
    if world.fenced[-1].is_down:
        await trio.sleep(4)  # its last requests land
        await _expect_rejection(world, world.fenced[-1].nodes[0])
    original = world.cluster.nodes[0]
    node = type(world.cluster)(world, None).add_node(node_id=original.node_id)
    _install(node, Path(f"{original.log_dirs[0]}-backup"))
    await _expect_rejection(world, node)


ACTIONS: Final = (
    *(restore, restore, restore_while_it_runs, restore_twice, restore_twice),
    *(restore_to_a_time, start_on_an_empty_disk, start_on_an_older_disk),
)
