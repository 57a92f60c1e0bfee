"""Rebuilding a cluster from its bucket, as one node.

Without a time, the new node takes the bucket over, and the records stay there. With a time, they are copied into the
data directory of a new cluster, and the bucket is only read.
"""

from __future__ import annotations

import shutil
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio
from msgspec.structs import replace

from ottla._common.position import RESTORE_EPOCH_STEP
from ottla._common.private_files import make_private
from ottla._common.topics import METADATA_PARTITION, TRANSACTION_STATE, is_internal, is_valid_name
from ottla._native import RemoteUpload
from ottla._objects.probe import probe
from ottla._objects.store import ObjectMissing, StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig, InvalidConfig, ResourceType
from ottla.broker.config.bucket import (
    DISKLESS,
    STORAGE_DEFAULT,
    SYSTEM_ENABLE,
    TIERED,
    TIERING_STATE,
    URL,
    is_backed_up,
    is_diskless,
    is_in_bucket,
    is_leaving,
    tiering_changes,
    tiering_epoch,
)
from ottla.broker.config.queues import keeps_past
from ottla.broker.coordinator.core.partitioning import partition_of
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord
from ottla.broker.metadata.core.history import FORK, FORK_POINTS, ForkPoint, unused_producer_id, with_fork_point
from ottla.broker.metadata.core.image import (
    EMPTY_IMAGE,
    ConfigResource,
    MetadataImage,
    PartitionRegistration,
    TopicImage,
)
from ottla.broker.node import unwrap_error
from ottla.broker.remote.bucket import Bucket, Conflict, concurrently
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import Arrival, Manifest
from ottla.broker.remote.core.retention import BROKER_SETTINGS, REPLICAS, SECURED, overrides_to_keep, recorded_settings
from ottla.broker.remote.folder import Folder
from ottla.broker.storage.data_dirs import (
    SECURITY,
    UNFINISHED,
    VOLUME_ENTRIES,
    DataDirs,
    open_data_dirs,
    write_fork_id,
)
from ottla.offline.bucket import StoredPartition, open_bucket, read_folders, read_snapshot
from ottla.offline.recover_quorum import write_metadata
from ottla.offline.restore_progress import Progress
from ottla.offline.restore_records import (
    At,
    Cut,
    LocalLog,
    Tails,
    append_file,
    read_arrivals,
    read_past,
    read_tails,
    read_until,
    rewind,
    tail_of,
)
from ottla.offline.restore_repair import Repairs, repair
from ottla.offline.restore_report import Restored, ServiceState, TopicReport, access_changes, replicated_topics

T = TypeVar("T")

PRODUCER_ID_MARGIN: Final = 1 << 30
"""The old cluster may have used ids that the bucket does not know, and its clients may come back."""
READ_ATTEMPTS: Final = 5
_OF_BUCKET: Final = (TIERED, DISKLESS, *TIERING_STATE)
_NEED_BUCKET: Final = (
    STORAGE_DEFAULT,
    "ottla.remote.delete.delay.ms",
    "log.local.retention.ms",
    "log.local.retention.bytes",
)


def restore(
    url: str, directory: Path, *, node_id: int = 1, at_ms: int | None = None, progress: Progress | None = None
) -> Restored:
    """Fill an empty data directory from a bucket. Blocking.

    Args:
        url: The old cluster's `ottla.remote.storage.url`.
        directory: The new node's data directory.
        node_id: The new node's id.
        at_ms: Restore into a new cluster as of this Unix time. With None, fence the old cluster and take its place.
        progress: Reports what the restore is doing.

    Raises:
        OSError: The directory is not empty, or the store or the disk failed.
        KafkaError: The restored node could not repair its offsets or transactions.
    """
    _check_is_unused(directory)
    bucket, cluster, tag = open_bucket(url)
    try:
        make_private(directory)  # it gets records and SCRAM credentials
    except PermissionError:  # a volume may belong to root
        image = _run(read_snapshot, bucket)[0]
        if not directory.is_dir() or _is_secured(image, ()):
            raise
    for path in sorted(directory.iterdir(), key=lambda path: path.name == UNFINISHED):
        if path.name in VOLUME_ENTRIES:
            continue
        if path.is_file():
            path.unlink()
        else:
            shutil.rmtree(path)
    cluster_id = cluster.cluster_id if at_ms is None else None
    dirs = open_data_dirs([str(directory)], node_id=node_id, metadata_dir=str(directory), cluster_id=cluster_id)
    (directory / UNFINISHED).touch()
    progress = progress or Progress()
    restored: Restored = _run(progress.watch, _restore, bucket, cluster, tag, directory, dirs, at_ms, progress)
    if restored.is_secured:
        make_private(directory / SECURITY)  # a node that starts on it without an authorizer logs a warning
    (directory / UNFINISHED).unlink()
    return restored


def dry_run(
    url: str, directory: Path | None = None, *, at_ms: int | None = None, progress: Progress | None = None
) -> Restored:
    """Return what `restore` would bring back and lose, without writing anything. Blocking. Raises the same errors."""
    if directory is not None:
        _check_is_unused(directory)
    bucket, cluster, _ = open_bucket(url)
    restored: Restored = _run((progress or Progress()).watch, _plan_unfenced, bucket, at_ms, None).restored
    restored.cluster_id = cluster.cluster_id if at_ms is None else ""
    return restored


def _check_is_unused(directory: Path) -> None:
    is_used = any(path.name not in VOLUME_ENTRIES for path in directory.glob("*"))
    if is_used and not (directory / UNFINISHED).exists():
        raise FileExistsError(f"{directory} is not empty: choose a new --data-dir")


def _run(work: Callable[..., Awaitable[T]], *arguments: object) -> T:
    try:
        return trio.run(work, *arguments)
    except BaseExceptionGroup as group:
        raise unwrap_error(group) from None


async def _restore(
    bucket: Bucket,
    cluster: layout.Cluster,
    tag: str,
    directory: Path,
    dirs: DataDirs,
    at_ms: int | None,
    progress: Progress,
) -> Restored:
    generation = cluster.generation + 1 if at_ms is None else None
    if generation is not None:
        await _plan_unfenced(bucket, None, None)  # a bucket that cannot be restored must not cost the old cluster too
        progress.step = "fencing the old cluster and copying the backed-up topics"
        await trio.to_thread.run_sync(probe, bucket.store)
        content = layout.seal(replace(cluster, generation=generation, term=""))
        try:
            await bucket.replace(layout.CLUSTER_KEY, content, tag, len)
        except Conflict:
            raise StoreError(f"another restore from {bucket.store.url} is running") from None
    plan = await (
        _plan(bucket, None, directory, generation) if generation else _plan_unfenced(bucket, at_ms, directory)
    )
    restored = plan.restored
    restored.cluster_id = dirs.cluster_id
    write_metadata(_restored_image(plan, dirs, generation), directory, dirs.node_id)
    for each in directory, directory / METADATA_PARTITION:
        write_fork_id(each, plan.first_producer_id)
    # With a bucket, this run writes snapshots and manifests, from which another restore would take its settings.
    no_cleanup = {} if at_ms is None else {"log.retention.ms": "-1", "log.cleaner.enable": "false"}
    repairs = Repairs(restored, plan.ends(), plan.commits, plan.state.schema_ids)
    progress.step = "ending transactions and lowering offsets"
    await repair({**restored.broker_settings, **no_cleanup, "log.dirs": str(directory)}, repairs)
    return restored


@dataclass(slots=True)
class _Topic:
    topic_id: uuid.UUID
    config: Mapping[str, str]
    folders: list[Folder]
    leader_epoch: int
    is_in_snapshot: bool
    is_stored: bool
    """Whether the bucket has its records."""
    is_incomplete: bool = False
    kept: dict[str, str] = field(default_factory=dict)
    """The settings to add to `config`, in place of those that the old brokers had."""
    ends: dict[int, int] = field(default_factory=dict)
    """The end offset of each partition's restored log."""
    reached: dict[int, int] = field(default_factory=dict)
    """An offset that each partition is known to have reached."""
    whole: set[int] = field(default_factory=set)
    """The partitions that have every acknowledged record, up to the time if there is one."""


@dataclass(slots=True)
class _Plan:
    """The state of the new cluster, and what its first run must repair."""

    image: MetadataImage
    topics: dict[str, _Topic]
    restored: Restored = field(default_factory=partial(Restored, ""))
    state: ServiceState = field(default_factory=ServiceState)
    commits: set[tuple[str, int, int]] = field(default_factory=set)
    """Topic, partition and producer id of the decided transactions whose commit marker may be missing."""
    first_producer_id: int = 0

    def ends(self) -> dict[tuple[str, int], int]:
        return {(name, index): end for name, topic in self.topics.items() for index, end in sorted(topic.ends.items())}


async def _plan(bucket: Bucket, at_ms: int | None, directory: Path | None, generation: int | None = None) -> _Plan:
    """Read the bucket. With `generation`, fence the old cluster first. With `directory`, write the local logs."""
    tails = await read_tails(bucket)
    image, topics, broker_settings = await _read_topics(bucket, at_ms)
    stored = [folder for topic in topics.values() if topic.is_stored for folder in topic.folders]
    if generation is not None:
        await concurrently(partial(_fence, generation, tails), stored, 16)
        wals = {listed.key.split("/")[1] for listed in await bucket.list("wal")}
        wals |= {folder.manifest.wal for folder in stored if folder.manifest.wal is not None}
        await concurrently(lambda wal: bucket.put(layout.fence_key(wal), b""), sorted(wals), 16)
    newest = image if at_ms is None else (await read_snapshot(bucket))[0]
    plan, arrivals = _Plan(image, topics), await read_arrivals(bucket, stored, at_ms)
    has_diskless = any(is_diskless(topic.config) for topic in topics.values())
    # A restore since the snapshot may have been in use without writing one.
    unseen_restores = 0 if generation is None else generation - 1 - layout.generation_of(image.configs)
    for name, topic in list(topics.items()):
        topic.leader_epoch += max(unseen_restores, 0) * RESTORE_EPOCH_STEP
        if (later := newest.topics.get(topic.topic_id)) is not None:
            epoch = max(partition.leader_epoch for partition in later.partitions.values())
            topic.leader_epoch = max(topic.leader_epoch, epoch + RESTORE_EPOCH_STEP)
        if is_diskless(topic.config) or (has_diskless and is_backed_up(name, topic.config)):
            topic.whole = {folder.index for folder in topic.folders}
        if not topic.is_stored:
            topic.ends = {folder.index: 0 for folder in topic.folders}
        elif not await _read_records(name, plan, tails, arrivals, at_ms, directory):
            del topics[name]
    producer_ids = [transaction.producer_id for transaction in plan.state.transactions.values()]
    producer_ids += image.next_producer_id, newest.next_producer_id, unused_producer_id(newest.configs, wall_ms())
    plan.first_producer_id = max(producer_ids) + PRODUCER_ID_MARGIN
    _decide_transactions(plan)
    _describe(plan, is_past=at_ms is not None)
    restored = plan.restored
    restored.is_secured = _is_secured(image, stored) or _is_secured(newest, ())
    restored.access_changes = access_changes(image, newest)
    restored.default_replication_factor = int(broker_settings.pop(REPLICAS, "1"))
    if at_ms is None:
        restored.broker_settings = {URL: bucket.store.url, SYSTEM_ENABLE: "true", **broker_settings}
    else:
        restored.broker_settings = {name: text for name, text in broker_settings.items() if name not in _NEED_BUCKET}
        for topic in topics.values():
            topic.config = {key: value for key, value in topic.config.items() if key not in _OF_BUCKET}
    if directory is not None:
        _write_start_offsets(topics, directory)
    return plan


async def _plan_unfenced(bucket: Bucket, at_ms: int | None, directory: Path | None) -> _Plan:
    """Like `_plan`, but start again if a running cluster has replaced an object meanwhile."""
    for _ in range(READ_ATTEMPTS - 1):
        try:
            return await _plan(bucket, at_ms, directory)
        except ObjectMissing:
            if directory is not None:
                _remove_logs(directory)
    return await _plan(bucket, at_ms, directory)


def _remove_logs(directory: Path) -> None:
    for copied in list(directory.glob("*/partition.metadata")):
        shutil.rmtree(copied.parent)


def _is_secured(image: MetadataImage, folders: Iterable[Folder]) -> bool:
    if image is EMPTY_IMAGE:
        return any(SECURED in folder.manifest.broker_settings for folder in folders)
    return SECURED in image.config(*BROKER_SETTINGS)


async def _read_topics(bucket: Bucket, at_ms: int | None) -> tuple[MetadataImage, dict[str, _Topic], dict[str, str]]:
    """Return the metadata, the topics by name, and the static settings for the new node."""
    image, snapshot_ms = await read_snapshot(bucket, at_ms)
    found, deleted = await read_folders(bucket, image, at_ms)
    topics = _topics(bucket, image, snapshot_ms, found, deleted, is_past=at_ms is not None)
    stored = (folder for topic in topics.values() if topic.is_stored for folder in topic.folders)
    await concurrently(_check_is_new, [folder for folder in stored if not folder.manifest.counter], 16)
    try:
        return image, topics, _keep_retention(image, topics)
    except InvalidConfig as error:
        raise StoreError(f"{bucket.store.url} is corrupt: {error}") from None


def _keep_retention(image: MetadataImage, topics: Mapping[str, _Topic]) -> dict[str, str]:
    """Set each topic's `kept`, and return the static settings for the new node. May raise `InvalidConfig`."""
    writer, cluster_wide = BrokerConfig(static=image.config(*BROKER_SETTINGS)), image.config(ResourceType.BROKER, "")
    static = {name: text for name, text in recorded_settings(writer).items() if name not in cluster_wide}
    after = [BrokerConfig(static=each, dynamic_default=cluster_wide) for each in ({}, static)]
    for name, topic in topics.items():
        manifests = (folder.manifest for folder in topic.folders if folder.manifest.counter)
        leaders = [BrokerConfig(static=dict(each)) for each in {tuple(m.broker_settings.items()) for m in manifests}]
        if not is_internal(name):  # the coordinators create their topics with the settings that they need
            before = leaders if leaders and image is EMPTY_IMAGE else [writer, *leaders]
            topic.kept = overrides_to_keep(topic.config, before, after)
    return static


def _topics(
    bucket: Bucket,
    image: MetadataImage,
    snapshot_ms: int,
    found: Sequence[tuple[Folder, int]],
    deleted: set[uuid.UUID],
    *,
    is_past: bool,
) -> dict[str, _Topic]:
    """Combine a snapshot with the manifests, which may know later topics, partitions and settings."""
    by_id: dict[uuid.UUID, dict[int, Folder]] = defaultdict(dict)
    newest: dict[uuid.UUID, tuple[Folder, int]] = {}
    for folder, modified_ms in sorted(found, key=lambda each: each[1]):
        by_id[folder.topic_id][folder.index] = folder
        newest[folder.topic_id] = folder, modified_ms
    topics: dict[str, _Topic] = {}
    for topic_id in dict.fromkeys(each for each in (*image.topics, *newest) if each not in deleted):
        known, folders = image.topics.get(topic_id), by_id[topic_id]
        is_later = topic_id in newest and newest[topic_id][1] > snapshot_ms and not is_past
        if known is not None and not is_later:
            name, config = known.name, image.config(ResourceType.TOPIC, known.name)
        else:
            name, config = newest[topic_id][0].manifest.topic, newest[topic_id][0].manifest.config
        if not is_valid_name(name):  # it becomes a part of a path
            raise StoreError(f"{bucket.store.url} is corrupt: {name[:300]!r} is not a topic name")
        if known is not None and is_in_bucket(image.config(ResourceType.TOPIC, name)):
            config = image.config(ResourceType.TOPIC, name)  # a manifest is rewritten for many reasons, and may lag
        # Whichever knows of the latest change of tiering. One that was not completed is undone, to keep the records.
        others = [] if known is None else [image.config(ResourceType.TOPIC, name)]
        others += [] if is_past else [folder.manifest.config for folder in folders.values()]
        config = max(config, config, *others, key=lambda each: (tiering_changes(each), tiering_epoch(each)))
        config = {**config, TIERED: "true"} if is_leaving(config) else config
        if name in topics and not is_later:
            continue
        partitions = {} if known is None else known.partitions
        epochs = [p.leader_epoch for p in partitions.values()] + [f.manifest.leader_epoch for f in folders.values()]
        indexes = range(max([*partitions, *folders]) + 1)
        topics[name] = _Topic(
            topic_id,
            config,
            [folders.get(index) or Folder(bucket, topic_id, index) for index in indexes],
            leader_epoch=max(epochs) + RESTORE_EPOCH_STEP,
            is_in_snapshot=known is not None,
            is_stored=is_in_bucket(config) or is_backed_up(name, config),
        )
        for folder in topics[name].folders:
            folder.manifest = replace(folder.limit_to(tiering_epoch(config)), topic=name)
    return topics


async def _check_is_new(folder: Folder) -> None:
    """Raise `StoreError` if a partition has lost its manifest. Its next leader would delete the objects."""
    topic = folder.manifest.topic
    folder.manifest = replace(await folder.read_unless_lost(), topic=topic)


async def _fence(generation: int, tails: Tails, folder: Folder) -> None:
    """Raise a manifest's generation, so that the old cluster can never write it again, and add the partition's tail."""
    topic = folder.manifest.topic
    while True:
        epoch = min(folder.manifest.tiering_epoch, folder.tiering_epoch)  # the old cluster may have gone on to another
        manifest = folder.manifest
        if chunks := tail_of(folder, tails):
            upload = RemoteUpload.of_chunks(chunks, manifest.end_offset, manifest.producers)
            manifest = await folder.append(manifest, upload, trio.Semaphore(1))
        try:
            await folder.write(replace(manifest, generation=generation, tiering_epoch=epoch, writer="", topic=topic))
        except Conflict:
            await folder.read()
        else:
            return


async def _read_records(
    name: str,
    plan: _Plan,
    tails: Tails,
    arrivals: Mapping[At, Sequence[Arrival]],
    at_ms: int | None,
    directory: Path | None,
) -> bool:
    """Find where a topic's logs end, and copy those that belong on the disk. Return False if it did not exist yet."""
    topic = plan.topics[name]
    is_service = is_backed_up(name, topic.config)
    for folder in topic.folders:
        manifest, samples = folder.manifest, arrivals[folder.topic_id, folder.index]
        samples = [sample for sample in samples if at_ms is None or sample.wall_ms <= at_ms]
        reached = max([manifest.end_offset, *(s.offset for s in samples if s.leader_epoch >= manifest.leader_epoch)])
        topic.reached[folder.index] = reached
        topic.ends[folder.index] = reached if is_diskless(topic.config) else manifest.end_offset
    if at_ms is None and not is_service:
        return True

    async def read(partition: StoredPartition) -> bool:
        folder, cut, past, is_whole = partition.folder, None, list[str](), None
        await partition.add_tail(tail_of(folder, tails))
        if at_ms is not None:
            cut = Cut(at_ms, arrivals[folder.topic_id, folder.index], has_broker_timestamps=is_internal(name))
            if keeps_past(name, topic.config):
                past, is_whole = await rewind(folder, at_ms, arrivals[folder.topic_id, folder.index])
            elif is_service:
                past = await read_past(folder, at_ms)
        is_copied = directory is not None and (at_ms is not None or not is_diskless(topic.config))
        local = LocalLog(directory / f"{name}-{folder.index}", folder) if directory and is_copied else None

        async def consume(batches: bytes) -> None:
            if is_service:
                plan.state.replay((name, folder.index), batches)
                plan.state.note_schema_ids(name, batches)
            if local is not None:
                await local.append(batches)

        async def note_later(batches: bytes) -> None:
            plan.state.note_schema_ids(name, batches)
            await trio.lowlevel.checkpoint()

        late_offset = await read_until(partition, cut, consume if is_service or local else None, past)
        end_offset = max(folder.manifest.start_offset, partition.end_offset if late_offset is None else late_offset)
        topic.ends[folder.index] = end_offset
        topic.reached[folder.index] = max(topic.reached[folder.index], partition.end_offset)
        if late_offset is not None:
            topic.whole.add(folder.index)
            if is_service and not is_internal(name):
                await read_until(partition, None, note_later)
        if local is not None:
            local.close(end_offset)
        has_records = end_offset > folder.manifest.start_offset
        if at_ms is not None:
            if is_whole is None:
                is_whole = not _has_shrunk(folder.manifest, at_ms, has_records, None if past else late_offset)
            topic.is_incomplete |= not is_whole or (late_offset is None and partition.may_lack_tail)
            topic.is_incomplete |= folder.manifest.tiering_epoch > tiering_epoch(topic.config)
        return has_records

    has_records = await concurrently(read, await StoredPartition.read_all(topic.folders), 4)
    if at_ms is None or any(has_records) or topic.is_in_snapshot:
        return True
    for folder in topic.folders if directory is not None else ():
        shutil.rmtree(Path(directory or "", f"{name}-{folder.index}"))
    return False


def _has_shrunk(manifest: Manifest, at_ms: int, has_records: bool, later_offset: int | None) -> bool:
    """Return whether there is a sign that records were removed from a partition after `at_ms`."""
    if not manifest.counter:
        return True  # the topic's objects were deleted, or no leader has ever reached the bucket
    if later_offset is not None and later_offset < manifest.clean_offset:
        return True  # later records have replaced earlier ones
    return bool(manifest.start_offset) and (not has_records or manifest.trimmed_ms > at_ms)


def _write_start_offsets(topics: Mapping[str, _Topic], directory: Path) -> None:
    starts = [
        f"{name} {folder.index} {folder.manifest.start_offset}\n"
        for name, topic in topics.items()
        for folder in topic.folders
        if (directory / f"{name}-{folder.index}").exists()
    ]
    append_file(directory / "log-start-offset-checkpoint", f"0\n{len(starts)}\n{''.join(starts)}".encode())


def _decide_transactions(plan: _Plan) -> None:
    """Find the commits to complete. Every other open transaction is aborted.

    A marker names only its producer. If the partition or the coordinator's log lacks its tail, what is open in the
    partition may be another transaction than the one that was decided, so it is never committed.
    """
    log = plan.topics.get(TRANSACTION_STATE)
    for transactional_id, transaction in plan.state.transactions.items():
        assert log is not None
        if transaction.is_commit and partition_of(transactional_id, len(log.folders)) in log.whole:
            for name, index in transaction.partitions:
                if name in plan.topics and index in plan.topics[name].whole:
                    plan.commits.add((name, index, transaction.producer_id))
                    plan.state.end((name, index), transaction.producer_id, is_commit=True)


def _describe(plan: _Plan, *, is_past: bool) -> None:
    restored, topics = plan.restored, dict(sorted(plan.topics.items()))
    for (_, name, index), offset in plan.state.offsets.items():
        if name in topics and index in topics[name].ends:
            topics[name].reached[index] = max(topics[name].reached.get(index, 0), offset or 0)
    for name, topic in topics.items():
        storage, loses = "diskless", ""
        if not topic.is_stored:
            storage, loses = "local", "all records"
            restored.empty_topics.append(name)
        elif is_backed_up(name, topic.config) and not is_diskless(topic.config):
            storage, loses = "backed up", "the latest changes" if is_internal(name) else "changes during an outage"
        elif not is_diskless(topic.config):
            storage, loses = "tiered", "records that were not uploaded"
            restored.tiered_topics.append(name)
        if topic.is_incomplete:
            loses = "records that were removed since"
            restored.incomplete_topics.append(name)
        elif len(topic.whole) == len(topic.folders):
            loses = ""
        starts = (folder.manifest.start_offset for folder in topic.folders if topic.is_stored)
        lacking = (index for index in topic.reached if index not in topic.whole or not is_past)
        report = TopicReport(
            topic=name,
            storage=storage,
            partitions=len(topic.folders),
            offsets=sum(topic.ends.values()) - sum(starts),
            lost_offsets=sum(max(topic.reached[index] - topic.ends[index], 0) for index in lacking),
            loses=loses,
        )
        restored.by_topic.append(report)
    restored.topics, restored.replicated_topics = list(topics), sorted(replicated_topics(plan.image) & topics.keys())
    restored.find_incomplete_queues({name: topic.config for name, topic in topics.items()})
    restored.topic_settings = {name: topic.kept for name, topic in topics.items() if topic.kept}
    restored.acls = len(plan.image.records_by_key(AccessControlEntryRecord))
    restored.by_group = plan.state.groups(plan.ends())
    restored.lowered_offsets = sum(len(group.lowered) for group in restored.by_group)
    restored.by_application = plan.state.applications(restored)
    restored.open_transactions = plan.state.open_transactions()


def _restored_image(plan: _Plan, dirs: DataDirs, generation: int | None) -> MetadataImage:
    """Return the metadata with all partitions on the new node, and without the old nodes and their own settings."""
    image, topics = plan.image, plan.topics

    def on_this_node(name: str, topic: _Topic) -> TopicImage:
        partition = PartitionRegistration(
            replicas=(dirs.node_id,),
            isr=(dirs.node_id,),
            leader=dirs.node_id,
            leader_epoch=topic.leader_epoch,
            partition_epoch=0,
            directories=tuple(dirs.directory_ids.values()),
        )
        return TopicImage(name=name, topic_id=topic.topic_id, partitions={f.index: partition for f in topic.folders})

    configs = {
        resource: values
        for resource, values in image.configs.items()
        if resource.type not in (ResourceType.TOPIC, layout.GENERATION.type)
        and not (resource.type == ResourceType.BROKER and resource.name)
    }
    configs |= {
        ConfigResource(ResourceType.TOPIC, name): {**topic.config, **topic.kept} for name, topic in topics.items()
    }
    configs |= {} if generation is None else {layout.GENERATION: {"generation": str(generation)}}
    configs[FORK] = {"producer.id": str(plan.first_producer_id), "time.ms": str(wall_ms())}
    points = dict(
        with_fork_point(image.configs, topic.topic_id, index, ForkPoint(topic.leader_epoch, end_offset))
        for name, topic in topics.items()
        for index, end_offset in topic.ends.items()
        if not is_diskless(topic.config) and not is_internal(name)
    )
    configs |= {FORK_POINTS: points} if points else {}
    return MetadataImage(
        topics={topic.topic_id: on_this_node(name, topic) for name, topic in topics.items()},
        topic_ids={name: topic.topic_id for name, topic in topics.items()},
        configs=configs,
        features=image.features,
        next_producer_id=plan.first_producer_id,
        held=image.held,
    )
