"""Rebuilding a cluster from its bucket, as one node.

Without a time, the new node takes the bucket over, and the records stay there. With a time, they are copied into the
data directory of a new cluster, and the bucket is only read.
"""

from __future__ import annotations

import os
import secrets
import shutil
import uuid
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import trio
from msgspec.structs import replace

from ottla._auth.jaas import PLAIN_MODULE
from ottla._common.backoff import backoff
from ottla._common.topic_partition import TopicPartition
from ottla._common.topics import METADATA_PARTITION, is_internal, is_valid_name
from ottla._native import Quorum, decode_batches
from ottla._objects.probe import probe
from ottla._objects.store import StoreError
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
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord
from ottla.broker.metadata.core.image import (
    EMPTY_IMAGE,
    ConfigResource,
    MetadataImage,
    PartitionRegistration,
    TopicImage,
)
from ottla.broker.metadata.core.records import encode_record
from ottla.broker.node import Server, unwrap_error
from ottla.broker.remote.bucket import Bucket, Conflict, concurrently
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.retention import BROKER_SETTINGS, overrides_to_keep, recorded_settings
from ottla.broker.remote.folder import Folder
from ottla.broker.storage.data_dirs import (
    UNFINISHED,
    VOLUME_ENTRIES,
    DataDirs,
    kafka_uuid,
    open_data_dirs,
    sync_directory,
)
from ottla.client import LATEST, Admin, OffsetAndMetadata
from ottla.errors import KafkaError
from ottla.offline.bucket import StoredPartition, open_bucket, read_folders, read_snapshot
from ottla.offline.recover_quorum import settle

EPOCH_MARGIN: Final = 1000
PRODUCER_ID_MARGIN: Final = 1 << 30
"""The old cluster may have used epochs and ids that the bucket does not know, and its clients may come back."""
RECORDS_PER_BATCH: Final = 1000
SEGMENT_BYTES: Final = 256 << 20
REPAIR_S: Final = 600.0
_NEED_BUCKET: Final = (
    STORAGE_DEFAULT,
    "ottla.remote.delete.delay.ms",
    "log.local.retention.ms",
    "log.local.retention.bytes",
)


@dataclass(slots=True)
class Restored:
    """The outcome of a restore."""

    cluster_id: str
    topics: list[str] = field(default_factory=list)
    empty_topics: list[str] = field(default_factory=list)
    """Those of `topics` whose records were not in the bucket."""
    tiered_topics: list[str] = field(default_factory=list)
    """Those of `topics` that lack the records that were not uploaded yet."""
    incomplete_topics: list[str] = field(default_factory=list)
    """With a time, those of `topics` from which compaction, retention or deletion may have removed records since."""
    topic_settings: dict[str, dict[str, str]] = field(default_factory=dict)
    """By topic, the retention and cleanup settings that it had from the old brokers, and now has as its own."""
    broker_settings: dict[str, str] = field(default_factory=dict)
    """The static settings with which to start the node: the bucket, and the old brokers' defaults and expiry times."""
    acls: int = 0
    """The number of ACLs. The bucket does not hold the static settings that enforce them."""
    lowered_offsets: int = 0
    aborted_transactions: int = 0


def restore(url: str, directory: Path, *, node_id: int = 1, at_ms: int | None = None) -> Restored:
    """Fill an empty data directory from a bucket. Blocking.

    Args:
        url: The old cluster's `ottla.remote.storage.url`.
        directory: The new node's data directory.
        node_id: The new node's id.
        at_ms: Restore into a new cluster as of this Unix time. With None, fence the old cluster and take its place.

    Raises:
        OSError: The directory is not empty, or the store or the disk failed.
        KafkaError: The restored node could not repair its offsets or transactions.
    """
    is_used = any(path.name not in VOLUME_ENTRIES for path in directory.glob("*"))
    if is_used and not (directory / UNFINISHED).exists():
        raise FileExistsError(f"{directory} is not empty: choose a new --data-dir")
    bucket, cluster, tag = open_bucket(url)
    directory.mkdir(0o700, parents=True, exist_ok=True)  # it gets records and SCRAM credentials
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
    try:
        restored = trio.run(_restore, bucket, cluster, tag, directory, dirs, at_ms)
    except BaseExceptionGroup as group:
        raise unwrap_error(group) from None
    (directory / UNFINISHED).unlink()
    return restored


async def _restore(
    bucket: Bucket, cluster: layout.Cluster, tag: str, directory: Path, dirs: DataDirs, at_ms: int | None
) -> Restored:
    generation = cluster.generation + 1 if at_ms is None else None
    if generation is not None:
        await _read_topics(bucket, None)  # a bucket that cannot be restored must not cost the old cluster too
        await trio.to_thread.run_sync(probe, bucket.store)
        content = layout.seal(replace(cluster, generation=generation, term=""))
        try:
            await bucket.replace(layout.CLUSTER_KEY, content, tag, len)
        except Conflict:
            raise StoreError(f"another restore from {bucket.store.url} is running") from None
    image, topics, broker_settings = await _read_topics(bucket, at_ms)
    tiered = {name for name, topic in topics.items() if is_in_bucket(topic.config) and not is_diskless(topic.config)}
    stored = [folder for topic in topics.values() if topic.is_stored for folder in topic.folders]
    if at_ms is None:
        await concurrently(partial(_fence, cluster.generation + 1), stored, 16)
        wals = {listed.key.split("/")[1] for listed in await bucket.list("wal")}
        wals |= {folder.manifest.wal for folder in stored if folder.manifest.wal is not None}
        await concurrently(lambda wal: bucket.put(layout.fence_key(wal), b""), sorted(wals), 16)
    else:
        await _copy_topics(topics, directory, at_ms)
    _write_metadata(_restored_image(image, topics, dirs, generation), directory, dirs.node_id)
    restored = Restored(dirs.cluster_id, sorted(topics), sorted(n for n, t in topics.items() if not t.is_stored))
    restored.tiered_topics = sorted(tiered & topics.keys())
    restored.incomplete_topics = sorted(name for name, topic in topics.items() if topic.is_incomplete)
    restored.acls = len(image.records_by_key(AccessControlEntryRecord))
    restored.topic_settings = {name: topics[name].kept for name in sorted(topics) if topics[name].kept}
    if at_ms is None:
        restored.broker_settings = {URL: bucket.store.url, SYSTEM_ENABLE: "true", **broker_settings}
    else:
        restored.broker_settings = {name: text for name, text in broker_settings.items() if name not in _NEED_BUCKET}
    # With a bucket, this run writes snapshots and manifests, from which another restore would take its settings.
    no_cleanup = {} if at_ms is None else {"log.retention.ms": "-1", "log.cleaner.enable": "false"}
    await _repair({**restored.broker_settings, **no_cleanup, "log.dirs": str(directory)}, restored)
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
            leader_epoch=max(epochs) + EPOCH_MARGIN,
            is_in_snapshot=known is not None,
            is_stored=is_in_bucket(config) or is_backed_up(name),
        )
        for folder in topics[name].folders:
            folder.manifest = replace(folder.limit_to(tiering_epoch(config)), topic=name)
    return topics


async def _check_is_new(folder: Folder) -> None:
    """Raise `StoreError` if a partition has lost its manifest. Its next leader would delete the objects."""
    topic = folder.manifest.topic
    folder.manifest = replace(await folder.read_unless_lost(), topic=topic)


async def _fence(generation: int, folder: Folder) -> None:
    """Raise a manifest's generation, so that the old cluster can never write it again."""
    topic = folder.manifest.topic
    while True:
        epoch = min(folder.manifest.tiering_epoch, folder.tiering_epoch)  # the old cluster may have gone on to another
        try:
            await folder.write(
                replace(folder.manifest, generation=generation, tiering_epoch=epoch, writer="", topic=topic)
            )
        except Conflict:
            await folder.read()
        else:
            return


async def _copy_topics(topics: dict[str, _Topic], directory: Path, at_ms: int) -> None:
    """Copy the records up to a time into local logs. Drop the topics that did not exist then."""
    starts = []
    for name, topic in list(topics.items()):
        paths = [directory / f"{name}-{folder.index}" for folder in topic.folders]
        pairs = list(zip(topic.folders, paths, strict=True)) if topic.is_stored else []
        copied = await concurrently(lambda pair: _copy_partition(pair[0], pair[1], at_ms), pairs, 4)
        if any(has_records for has_records, _ in copied) or topic.is_in_snapshot:
            topic.is_incomplete = any(
                _has_shrunk(f.manifest, at_ms, *each) for (f, _), each in zip(pairs, copied, strict=True)
            )
            starts += [f"{name} {folder.index} {folder.manifest.start_offset}\n" for folder, _ in pairs]
            topic.config = {
                key: value for key, value in topic.config.items() if key not in (TIERED, DISKLESS, *TIERING_STATE)
            }
        else:
            del topics[name]
            for _, path in pairs:
                shutil.rmtree(path)
    _append(directory / "log-start-offset-checkpoint", f"0\n{len(starts)}\n{''.join(starts)}".encode())


def _has_shrunk(manifest: Manifest, at_ms: int, has_records: bool, later_offset: int | None) -> bool:
    """Return whether there is a sign that records were removed from a partition after `at_ms`."""
    if not manifest.counter:
        return True  # the topic's objects were deleted, or no leader has ever reached the bucket
    if later_offset is not None and later_offset < manifest.clean_offset:
        return True  # later records have replaced earlier ones
    if manifest.start_offset and not has_records:
        return True
    return bool(manifest.start_offset) and any(since_ms > at_ms for _, since_ms in manifest.garbage)


async def _copy_partition(folder: Folder, path: Path, at_ms: int) -> tuple[bool, int | None]:
    """Write a log that ends before the first batch with a timestamp after `at_ms`.

    Returns:
        Whether the log has any batch, and the offset of that later batch, if there is one.
    """
    partition = await StoredPartition.read(folder)
    await trio.Path(path).mkdir()
    _append(path / "partition.metadata", f"version: 0\ntopic_id: {kafka_uuid(folder.topic_id)}".encode())
    _append(path / ".has-gaps", b"")  # the topic may have been compacted
    offset, segment, segment_bytes = folder.manifest.start_offset, None, 0
    for row in partition.rows_from(offset):
        for part in await partition.parts(row):
            if part.chunk.end_offset <= offset:
                continue
            whole = await partition.batches(part, offset)
            batches = whole if part.chunk.max_timestamp <= at_ms else whole[: _bytes_until(whole, at_ms)]
            if batches:
                if segment is None or segment_bytes >= SEGMENT_BYTES:
                    base_offset = min(offset, int.from_bytes(batches[:8]))  # the log start may be inside a batch
                    segment, segment_bytes = path / f"{base_offset:020}.log", 0
                await trio.to_thread.run_sync(_append, segment, batches)
            if len(batches) < len(whole):
                sync_directory(path)
                return segment is not None, int.from_bytes(whole[len(batches) :][:8])
            offset, segment_bytes = part.chunk.end_offset, segment_bytes + len(batches)
    sync_directory(path)
    return segment is not None, None


def _bytes_until(batches: bytes, at_ms: int) -> int:
    size_bytes = 0
    for batch in decode_batches(batches):
        if batch.max_timestamp > at_ms:
            break
        size_bytes += batch.size_bytes
    return size_bytes


def _append(path: Path, content: bytes) -> None:
    with path.open("ab") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _restored_image(
    image: MetadataImage, topics: Mapping[str, _Topic], dirs: DataDirs, generation: int | None
) -> MetadataImage:
    """Return the metadata with all partitions on the new node, and without the old nodes and their own settings."""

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
    return MetadataImage(
        topics={topic.topic_id: on_this_node(name, topic) for name, topic in topics.items()},
        topic_ids={name: topic.topic_id for name, topic in topics.items()},
        configs=configs,
        features=image.features,
        next_producer_id=image.next_producer_id + PRODUCER_ID_MARGIN,
        held=image.held,
    )


def _write_metadata(image: MetadataImage, directory: Path, node_id: int) -> None:
    quorum, writer, _ = Quorum.open(
        str(directory / METADATA_PARTITION),
        node_id=node_id,
        directory_id=bytes(16),
        voters=[node_id],
        seed=0,
        election_ticks=10,
        heartbeat_ticks=2,
        segment_bytes=1 << 30,
        snapshots_kept=2,
        wall_ms=wall_ms(),
    )
    while not quorum.status()[2]:
        quorum.tick(wall_ms())
        settle(quorum, writer)
    records = [encode_record(record, image.metadata_version) for record in image.records()]
    for start in range(0, len(records), RECORDS_PER_BATCH):
        quorum.propose(records[start : start + RECORDS_PER_BATCH], wall_ms())
        settle(quorum, writer)
    writer.close()


async def _repair(settings: Mapping[str, str], restored: Restored) -> None:
    """Run the node briefly, to fix what refers to records that the bucket never got."""
    password = secrets.token_hex(32)
    # Any local user can reach the port. The listener's own keys take precedence over the restored cluster-wide ones.
    listener = {
        "listeners": "RESTORE://127.0.0.1:0",
        "listener.security.protocol.map": "RESTORE:SASL_PLAINTEXT",
        "listener.name.restore.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.restore.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_restore="{password}";',
    }
    settings = {**settings, **listener}
    server, until_s, delays_s = Server(settings, is_restoring=True), trio.current_time() + REPAIR_S, backoff(0.1, 2)
    async with trio.open_nursery() as nursery:
        ready = await nursery.start(server.run)
        try:
            async with Admin(
                f"127.0.0.1:{ready.port}",
                security_protocol="SASL_PLAINTEXT",
                sasl_mechanism="PLAIN",
                sasl_username="restore",
                sasl_password=password,
            ) as admin:
                while True:
                    try:
                        return await _repair_once(admin, restored)
                    except KafkaError as error:
                        if not error.retriable or trio.current_time() > until_s:
                            raise
                    await trio.sleep(next(delays_s))
        finally:
            server.stop()


async def _repair_once(admin: Admin, restored: Restored) -> None:
    views = await admin.topics.list_topics(internal=True)
    partitions = [TopicPartition(view.name, index) for view in views for index in view.partitions]
    for producer in await admin.transactions.find_hanging(partitions, now_ms=2**62, older_than_ms=0):
        if producer in await admin.transactions.producers(producer.partition):  # else its coordinator has just ended it
            await admin.transactions.abort(producer)
            restored.aborted_transactions += 1
    ends = {at: end.offset for at, end in (await admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST))).items()}
    for group in await admin.groups.list_groups():
        if group.kind.lower() == "share":
            continue  # a share partition truncates its own state
        committed = await admin.offsets.committed(group.group_id, None, require_stable=False)
        lowered = {
            at: OffsetAndMetadata(offset=ends[at], metadata=position.metadata)
            for at, position in committed.items()
            if position.offset > ends.get(at, position.offset)
        }
        if lowered:
            if group.state != "Empty":
                await admin.groups.remove_members(group.group_id)
            await admin.groups.set_offsets(group.group_id, lowered)
            restored.lowered_offsets += len(lowered)
