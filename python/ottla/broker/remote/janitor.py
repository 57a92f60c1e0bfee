"""Work on the bucket that belongs to no partition: metadata snapshots, and the deletion of what has ended.

The live broker with the lowest id writes the snapshots and deletes topics. Both are idempotent, so it does no harm if
two brokers believe that they are that one.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from ottla._objects.store import ObjectMissing, StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.config.bucket import TIERING_EPOCH, is_backed_up, is_in_bucket, tiering_epoch
from ottla.broker.config.mirror import base_epoch
from ottla.broker.metadata.core.history import TERMS, continues, position_of
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import Bucket, Conflict, concurrently
from ottla.broker.remote.core import layout, takeover
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.retention import BROKER_SETTINGS, recorded_settings
from ottla.broker.remote.core.snapshot import decode_snapshot, encode_snapshot, restorable_state
from ottla.broker.remote.folder import Folder
from ottla.broker.remote.wal_reader import READS_MAX, FencedLog, read_object
from ottla.broker.threads import in_thread

log = EventLog("bucket")

SNAPSHOT_PAUSE_S: Final = 0.5
HISTORY_MS: Final = 7 * 24 * 3600 * 1000
"""How long replaced snapshots, and the marks of deleted topics, are kept."""
PRUNE_S: Final = 3600.0
SWEEP_PAUSE_S: Final = 1.0
"""The minimum time between two sweeps."""
LATE_PUT_S: Final = 5.0
"""The shortest wait for a cancelled PUT."""


def _is_past(key: str, image: MetadataImage) -> bool:
    """Return whether a snapshot is known to be of this image's own past. An offset alone does not prove that."""
    if (snapshot := layout.parse_position(key)) is None:
        return False
    generation, position = snapshot
    is_comparable = generation == layout.generation_of(image.configs) and bool(position.term)
    return is_comparable and continues(image.configs, image.offset, position)


class Janitor:
    def __init__(self, bucket: Bucket, metadata: MetadataPublisher, *, delete_delay_ms: int) -> None:
        self.own_wal: str | None = None
        """This broker's open write-ahead log."""
        self.cluster: layout.Cluster | None = None
        """The content of `cluster.json` when this broker opened the bucket."""
        self.replaced = trio.Event()
        self._bucket, self._metadata = bucket, metadata
        self._checking = trio.Lock()
        self._checks_begun = self._last_passed = 0
        self._reconfigured = trio.Event()
        self._delay_s = max(delete_delay_ms / 1000, SWEEP_PAUSE_S)
        self._delay_ms = delete_delay_ms
        self._published = trio.Event()
        self._saving = trio.Lock()
        self._saved_state: object = None
        self._marking = trio.Lock()
        self._marked_key = ""
        self._removed: dict[uuid.UUID, None] = {}
        """The topics whose deletion this broker has seen, and not marked yet."""
        self._unmarked: set[uuid.UUID] = set()
        """The copies of other clusters' topics that are known to have no mark of a deletion."""
        self._pruned_s = -math.inf
        self._wals: dict[str, None] = {}
        self._emptied: set[str] = set()
        self._has_garbage = trio.Event()

    def on_published(self, published: Published) -> None:
        self._removed |= dict.fromkeys(published.delta.removed_topics)
        self._published.set()
        if published.delta.changed_configs or published.delta.changed_brokers:
            self._reconfigured.set()

    def collect_later(self, wal: str) -> None:
        """Delete a closed write-ahead log once no manifest names it."""
        self._wals[wal] = None
        if wal == self.own_wal:
            self.own_wal = None
        self._has_garbage.set()

    def on_replaced(self) -> None:
        """Note that a restored cluster has taken the bucket over."""
        self.replaced.set()

    async def check_owner(self) -> None:
        """Raise `StoreError` if the bucket is no longer the one that was opened, or a restore has taken it over.

        The request begins after this call does. Concurrent callers share it.
        """
        begun = self._checks_begun
        async with self._checking:
            if self.cluster is None or self._last_passed > begun:
                return
            self._checks_begun += 1
            found = await self._bucket.get(layout.CLUSTER_KEY, layout.decode_cluster)
            if found != self.cluster:
                if found.cluster_id == self.cluster.cluster_id and found.generation > self.cluster.generation:
                    self.on_replaced()
                raise StoreError(
                    f"{self._bucket.store.url} now belongs to another history: it was restored, replaced, or mounted "
                    "after startup. Stop this cluster. To continue that history without its disks, use `ottla restore`"
                )
            self._last_passed = self._checks_begun

    async def mark_position(self) -> None:
        """Record how far the metadata has come, before records depend on it. A snapshot may follow too late."""
        async with self._marking:
            image = self._metadata.image
            key = layout.position_key(layout.generation_of(image.configs), position_of(image))
            if key != self._marked_key:
                await self._bucket.put(key, b"")
                self._marked_key = key

    async def mark_deleted(self, topic_id: uuid.UUID) -> None:
        """Record a topic's deletion so that every restore sees it, or raise `StoreError` if one may have missed it."""
        await self.check_owner()
        await self._bucket.put(layout.tombstone_key(topic_id, layout.generation_of(self._metadata.image.configs)), b"")
        await self.check_owner()

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_trying, self._sweep)
            nursery.start_soon(self._keep_trying, self._delete_untiered)
            await self._keep_trying(self._save_changes)

    async def _keep_trying(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a task again after an error, such as an object that Ottla has not written."""
        while True:
            try:
                await work()
            except (OSError, ValueError) as error:
                log.error("bucket_upkeep_failed", url=self._bucket.store.url, reason=str(error))
                await trio.sleep(self._delay_s)

    async def _save_changes(self) -> None:
        while True:
            self._published = trio.Event()
            await self.save_metadata()
            await trio.sleep(SNAPSHOT_PAUSE_S)
            await self._published.wait()

    def _is_in_charge(self, image: MetadataImage) -> bool:
        live = [broker_id for broker_id, broker in image.brokers.items() if broker.is_live]
        return min(live, default=None) == self._metadata.node_id

    async def save_metadata(self) -> None:
        """Mark deleted topics and write a snapshot, if this broker is in charge and anything has changed."""
        async with self._saving:
            image, removed = self._metadata.image, self._removed
            if not self._is_in_charge(image):
                self._saved_state, self._removed = None, {}
                return
            settings = recorded_settings(self._metadata.broker_config)
            image = replace(image, configs={**image.configs, BROKER_SETTINGS: settings})
            state, position = restorable_state(image), position_of(image)
            if position.offset < 0 or (state == self._saved_state and not removed):
                return  # between two terms, the record that begins the next one wakes this task
            self._removed = {}
            try:
                await self.check_owner()
            except StoreError:
                self._removed |= removed
                raise
            if self._saved_state is None:
                # Take over. A topic counts as deleted only if this history once had it, never if it is just unknown.
                self._has_garbage.set()
                if earlier := [each.key for each in await self._bucket.list("metadata") if _is_past(each.key, image)]:
                    with suppress(StoreError):  # a corrupt snapshot must not keep the next from being written
                        before = await Bucket(self._bucket.store, attempts=5, like=self._bucket).get(
                            earlier[-1], decode_snapshot
                        )
                        removed |= {topic_id: None for topic_id in before.topics if topic_id not in image.topics}
            self._unmarked = set() if self._saved_state is None else self._unmarked - removed.keys()
            for topic_id in (each for each in removed if each not in image.topics):
                await self._bucket.put(layout.tombstone_key(topic_id, layout.generation_of(image.configs)), b"")
                self._has_garbage.set()
            key = layout.snapshot_key(layout.generation_of(image.configs), position)
            await self._bucket.put(key, await in_thread(partial(encode_snapshot, image, wall_ms())))
            await self._unmark_copies(image)
            self._saved_state = state
            if trio.current_time() >= self._pruned_s + PRUNE_S:
                self._pruned_s = trio.current_time()
                old = [s.key for s in await self._bucket.list("metadata") if s.modified_ms < wall_ms() - HISTORY_MS]
                covered = layout.position_key(layout.generation_of(image.configs), position)
                marks = [mark.key for mark in await self._bucket.list("positions") if mark.key <= covered]
                try:
                    await Bucket(self._bucket.store, attempts=3, like=self._bucket).delete([*old[:-1], *marks])
                except StoreError as error:  # it must not keep the next snapshot from being written
                    log.error("bucket_upkeep_failed", url=self._bucket.store.url, reason=str(error))

    async def _unmark_copies(self, image: MetadataImage) -> None:
        """A copy has the id of any earlier one. With the mark of that one's deletion, a restore would omit it."""
        copies = {t.topic_id for t in image.topics.values() if base_epoch(image.config(ResourceType.TOPIC, t.name))}
        if copies - self._unmarked:
            marks = [m.key for m in await self._bucket.list("deleted") if layout.parse_tombstone(m.key)[0] in copies]
            await self._bucket.delete(marks)
            self._emptied.difference_update(marks)
        self._unmarked = copies

    async def _sweep(self) -> None:
        await trio.sleep(self._delay_s)
        # Earlier runs may have left logs behind: this node's own, and those that it fenced.
        if wals := dict.fromkeys(found.key.split("/")[1] for found in await self._bucket.list("wal")):
            fences = {found.key for found in await self._bucket.list("fences")}
            for wal in wals:
                if layout.fence_key(wal) in fences or layout.node_of(wal) == self._metadata.node_id:
                    self._wals[wal] = None
        while True:
            self._has_garbage = trio.Event()
            for wal in list(self._wals):
                if wal == self.own_wal or await self._collect(wal):
                    del self._wals[wal]
            if await self._delete_topics() and not self._wals:
                await self._has_garbage.wait()
            await trio.sleep(self._delay_s)

    async def _collect(self, wal: str) -> bool:
        """Delete a log's objects unless a manifest still needs them. Return whether they are gone."""
        await self.check_owner()
        objects = await FencedLog(self._bucket, wal).fence_and_list()
        directories = await concurrently(partial(read_object, self._bucket, ()), objects, READS_MAX)
        claims = {(e.topic_id, e.partition): e.claim for entries, _ in directories for e in entries}
        for (topic_id, index), claim in claims.items():
            key = f"{layout.partition_folder(topic_id, index)}/{layout.MANIFEST}"
            manifest = Manifest()
            with suppress(ObjectMissing):
                manifest = await self._bucket.get(key, partial(layout.unseal, Manifest))
            if manifest.wal == wal:
                return False
            topic = self._metadata.image.topics.get(topic_id)
            partition = None if topic is None else topic.partitions.get(index)
            if partition is not None and manifest.claim < claim and manifest.leader_epoch < partition.leader_epoch:
                return False  # the manifest is lost or old, and no leader has accepted that: it may be put back
        await self._bucket.delete(found.key for found in objects)
        return True

    async def _delete_untiered(self) -> None:
        """Empty the folders of topics whose tiering has ended. The metadata records that, so a crash only delays it."""
        due_s: dict[tuple[uuid.UUID, int], float] = {}
        while True:
            self._reconfigured, image, ended = trio.Event(), self._metadata.image, []
            for (kind, name), own in image.configs.items() if self._is_in_charge(image) else ():
                is_former = kind == ResourceType.TOPIC and TIERING_EPOCH in own
                if is_former and not is_in_bucket(own) and not is_backed_up(name, own):
                    ended.append(key := (image.topic_ids[name], tiering_epoch(own)))
                    if due_s.get(key, -math.inf) <= trio.current_time():
                        empty = partial(self._empty_folder, key[0], name, own)
                        await concurrently(empty, image.topics[key[0]].partitions, 8)
                        # Once more, because a cancelled PUT can still take effect.
                        due_s[key] = math.inf if key in due_s else trio.current_time() + max(self._delay_s, LATE_PUT_S)
            due_s = {key: due_s[key] for key in ended}
            with trio.move_on_at(min(due_s.values(), default=math.inf)):
                await self._reconfigured.wait()

    async def _empty_folder(self, topic_id: uuid.UUID, topic: str, own: Mapping[str, str], index: int) -> None:
        folder, configs = Folder(self._bucket, topic_id, index), self._metadata.committed_configs
        generation, terms = layout.generation_of(configs), configs.get(TERMS, {})
        history = takeover.History(generation=generation, tiering_epoch=tiering_epoch(own), terms=terms)
        while takeover.relation(found := await folder.read(), history) is takeover.Relation.VOID:
            await self.check_owner()
            empty = takeover.voided(found, history, 0, wall_ms())
            with suppress(Conflict):
                await folder.write(replace(empty, topic=topic, config=dict(own), claim=found.counter + 1, garbage=()))
        if found.counter and takeover.relation(found, history) is takeover.Relation.SHARED:
            await self._bucket.delete(map(folder.key, await folder.orphans()))

    async def _delete_topics(self) -> bool:
        """Delete the objects of topics that were marked long enough ago. Return whether none is left."""
        if not self._is_in_charge(self._metadata.image):
            return True
        is_done = True
        for mark in await self._bucket.list("deleted"):
            topic_id, age_ms = layout.parse_tombstone(mark.key)[0], wall_ms() - mark.modified_ms
            if age_ms < self._delay_ms:
                is_done = False
            elif mark.key not in self._emptied and topic_id not in self._metadata.image.topics:
                await self.check_owner()
                keys = [found.key for found in await self._bucket.list(layout.topic_folder(topic_id))]
                await self._bucket.delete(filter(layout.partition_of_manifest, keys))  # before what they name
                await self._bucket.delete(key for key in keys if not layout.partition_of_manifest(key))
                self._emptied.add(mark.key)
            if mark.key in self._emptied and age_ms > HISTORY_MS:
                await self._bucket.delete([mark.key])
                self._emptied.remove(mark.key)
        return is_done
