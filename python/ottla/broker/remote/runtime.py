"""Opens the bucket, and keeps one `Replica` for each tiered or diskless partition on this broker."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import trio

from ottla._common.backoff import backoff
from ottla._common.topics import is_internal
from ottla._native import DataPlane
from ottla._objects.buffers import release_buffers
from ottla._objects.probe import probe
from ottla._objects.store import ConditionFailed, ObjectMissing, Store, StoreError, StoreRejected
from ottla.broker.config import InvalidConfig, ResourceType
from ottla.broker.config.bucket import UNCLEAN, URL, accepts_loss, is_in_bucket, tiering_epoch
from ottla.broker.metadata.core.history import Position, continues, latest_term
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import RETRY_MAX_S, concurrently
from ottla.broker.remote.context import Context
from ottla.broker.remote.core.layout import (
    CLUSTER_KEY,
    FORMAT,
    Cluster,
    decode_cluster,
    generation_of,
    parse_position,
    seal,
)
from ottla.broker.remote.diskless import RELEASE_S
from ottla.broker.remote.past import Arrivals
from ottla.broker.remote.recall import report_holdings
from ottla.broker.remote.replica import Replica
from ottla.broker.remote.tails import Tails
from ottla.broker.tasks import start_unless_stopped

log = EventLog("bucket")

T = TypeVar("T")

STARTUP_WAIT_S: Final = 15.0
"""How long startup waits for an unavailable store. The broker then serves the partitions that do not need it."""
SHUTDOWN_WAIT_S: Final = 5.0
FREEZE_WAIT_S: Final = 2.0
RELEASE_BUFFERS_S: Final = 30.0


def read_cluster(store: Store) -> tuple[Cluster, str]:
    """Return the content and tag of `cluster.json`. Blocking. Raises `StoreError` or `ObjectMissing`."""
    fetched = store.get(CLUSTER_KEY)
    try:
        cluster = decode_cluster(fetched.content)
    except ValueError as error:
        raise StoreError(f"{store.url}/{CLUSTER_KEY} is corrupt: {error}") from None
    if cluster.format != FORMAT:
        raise StoreRejected(f"{store.url} has format {cluster.format}, which needs a later release", "Format")
    return cluster, fetched.tag


class _Owner(NamedTuple):
    """The cluster that has written a bucket, and the latest position of its metadata that the bucket knows."""

    cluster: Cluster | None
    """None if the bucket has snapshots, but has lost `cluster.json`."""
    generation: int
    position: Position


def _read_owner(store: Store) -> _Owner | None:
    """Return the store's owner, or None if it has none. Blocking."""
    cluster = None
    with suppress(ObjectMissing):
        cluster = read_cluster(store)[0]
    # In this order, because a position is deleted only after a later snapshot was written.
    keys = [found.key for folder in ("positions", "metadata") for found in store.list(folder)]
    known = sorted(filter(None, map(parse_position, keys)), key=lambda each: (each[0], each[1].offset))
    if cluster is None:
        return _Owner(None, *known[-1]) if known else None
    positions = [position for generation, position in known if generation == cluster.generation]
    return _Owner(cluster, cluster.generation, positions[-1] if positions else Position(cluster.term, -1))


def _claim_unless_owned(claimant: Cluster, store: Store) -> None:
    with suppress(ConditionFailed):
        store.replace(CLUSTER_KEY, seal(claimant), None)


async def _keep_releasing_buffers() -> None:
    while True:
        await trio.sleep(RELEASE_BUFFERS_S)
        release_buffers()


class Controller(Protocol):
    async def catch_up(self) -> bool:
        """Wait for all committed metadata, or return False without a controller."""

    async def handle(self, request: Any) -> Any: ...


class RemoteRuntime:
    def __init__(self, plane: DataPlane, context: Context, cluster_id: str, controller: Controller) -> None:
        self.replicas: dict[tuple[str, int], Replica] = {}
        self._plane, self._context, self._cluster_id, self._controller = plane, context, cluster_id, controller
        self._running: dict[Replica, None] = {}
        self._tails, self._arrivals = Tails(context), Arrivals(context)
        self._is_late = False
        """Whether startup has continued without a response of the store."""
        self._replayed = trio.Event()
        self._accepted = trio.Event()
        self._registered = trio.Event()
        self._earlier_topics: list[uuid.UUID] = []
        """The topics that were tiered or diskless when this broker registered."""
        self._is_draining = self._is_reporting = False

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled. The task counts as started when the store has responded, or after a timeout.

        The caller then replays the metadata, and calls `on_replayed`. Nothing is written to a bucket that has an owner,
        not even the store's test, until that owner is known to be this cluster.

        Raises:
            InvalidConfig: The store rejects this broker, fails its test, or belongs to another cluster or history.
        """
        context, responded = self._context, trio.Event()

        async def report_started() -> None:
            with trio.move_on_after(STARTUP_WAIT_S):
                await responded.wait()
            self._is_late = not responded.is_set()
            task_status.started()

        async with trio.open_nursery() as context.nursery:
            context.nursery.start_soon(report_started)
            context.nursery.start_soon(self._tails.run)
            owner = await self._until_available(_read_owner)
            responded.set()
            await self._replayed.wait()
            if owner is not None:
                await self._check(owner, may_be_ahead=self._is_late)
            await self._until_available(probe)
            self._accepted.set()
            await self._registered.wait()
            context.janitor.cluster = (owner and owner.cluster) or await self._claim()
            context.generation = generation_of(context.metadata.committed_configs)
            await context.janitor.mark_position()
            context.is_open.set()
            log.info("bucket_opened", url=context.bucket.store.url, generation=context.generation)
            context.nursery.start_soon(context.cache.run)
            context.nursery.start_soon(self._arrivals.run)
            context.nursery.start_soon(_keep_releasing_buffers)
            context.nursery.start_soon(self._stop_writes_once_replaced)
            await context.janitor.run()

    async def _stop_writes_once_replaced(self) -> None:
        """Check for a restore while tiered topics get records, which could then never be uploaded, and reject them."""
        janitor, checked = self._context.janitor, 0
        while not janitor.replaced.is_set():
            with trio.move_on_after(self._context.interval_s):
                await janitor.replaced.wait()
            waiting = (r for r in self.replicas.values() if r.tail.since_s is not None and not r.is_diskless)
            if (offsets := sum(replica.partition.offsets().high_watermark for replica in waiting)) not in (0, checked):
                checked = offsets
                with suppress(StoreError):
                    await janitor.check_owner()
        log.error("cluster_replaced", reason="a cluster was restored from the bucket: stop this one, and use that one")
        for replica in self.replicas.values():
            self._reject_if_replaced(replica)

    def _reject_if_replaced(self, replica: Replica) -> None:
        if self._context.janitor.replaced.is_set() and not is_internal(replica.topic):
            replica.remote.reject_appends()

    async def on_replayed(self) -> None:
        """Compare the replayed metadata with the bucket, and test the store. Return early if that is unavailable."""
        self._replayed.set()
        with trio.move_on_after(0 if self._is_late else STARTUP_WAIT_S):
            await self._accepted.wait()

    async def _check(self, owner: _Owner, *, may_be_ahead: bool) -> None:
        """Raise `InvalidConfig` unless the committed metadata continues the owner's.

        Args:
            may_be_ahead: Whether `owner` was read after the metadata, so that it may know what this broker has not
                received yet.
        """
        if may_be_ahead and self._conflict_with(owner):
            while not await self._controller.catch_up():  # noqa: ASYNC110  # each call waits for a controller
                await trio.sleep(RETRY_MAX_S)
        if problem := self._conflict_with(owner):
            raise InvalidConfig(f"{URL}: {self._context.bucket.store.url} {problem}")

    def _conflict_with(self, owner: _Owner) -> str | None:
        metadata, position = self._context.metadata, owner.position
        generation = generation_of(metadata.committed_configs)
        remedy = (
            "Start on that cluster's current data directories. If they are lost, rebuild it in an empty directory with "
            f"`ottla restore {self._context.bucket.store.url} --data-dir DIR`. For a new cluster, use another prefix."
        )
        if owner.cluster is not None and owner.cluster.cluster_id != self._cluster_id:
            return f"belongs to cluster {owner.cluster.cluster_id}, not to {self._cluster_id}. {remedy}"
        if owner.generation != generation:
            reason = f"Another cluster was restored from it, and has replaced this one. {remedy}"
            if owner.generation < generation:
                reason = "It is a copy from before this cluster was restored: use the current bucket."
            return f"has generation {owner.generation}, and this cluster has {generation}. {reason}"
        # Without a term only offsets are compared, and even a rejected startup adds one.
        is_new = not position.term and position.offset >= 0 and not metadata.has_had_brokers
        if is_new or not continues(metadata.committed_configs, metadata.committed_offset, position):
            return (
                "has a history that this cluster's metadata does not continue: the metadata directory is new, or older "
                f"than the bucket. The bucket was not changed. {remedy}"
            )
        return None

    async def _claim(self) -> Cluster:
        """Claim a bucket without an owner, or wait for the right one to appear if topics should have records in it."""
        bucket, delays_s = self._context.bucket, backoff(0.2, RETRY_MAX_S)
        while True:
            if owner := await self._until_available(_read_owner):
                await self._check(owner, may_be_ahead=True)
                if owner.cluster is not None:
                    return owner.cluster
            image = self._context.metadata.image
            names = (image.topics[each].name for each in self._earlier_topics if each in image.topics)
            configs = {name: image.config(ResourceType.TOPIC, name) for name in names}
            stranded = sorted(name for name, own in configs.items() if is_in_bucket(own) and not accepts_loss(own))
            if not stranded:
                generation, term = generation_of(image.configs), latest_term(image.configs)
                claimant = Cluster(cluster_id=self._cluster_id, generation=generation, term=term)
                await self._until_available(partial(_claim_unless_owned, claimant))
                continue
            bucket.usage.error = (
                f"{bucket.store.url} has no {CLUSTER_KEY}, so it lacks the records of {', '.join(stranded[:5])}"
                f"{' and more' * (len(stranded) > 5)}. Correct {URL}, mount the directory, or copy the old bucket "
                f"there. To continue without those records, set {UNCLEAN}=true on each such topic."
            )
            log.error("bucket_unavailable", setting=URL, reason=bucket.usage.error)
            await trio.sleep(next(delays_s))

    async def _until_available(self, work: Callable[[Store], T]) -> T:
        """Call a blocking function until the store responds."""
        bucket, delays_s = self._context.bucket, backoff(0.2, RETRY_MAX_S)
        while True:
            try:
                result = await bucket.send("probe", "", partial(work, bucket.store))
            except StoreRejected as error:
                remedy = "Check the URL, the bucket, and the credentials in the environment."
                if error.code == "NotImplemented":
                    remedy = "Use a store that supports conditional writes and ranges."
                raise InvalidConfig(f"{URL}: {error}. {remedy}") from None
            except StoreError as error:
                log.error("bucket_unavailable", setting=URL, reason=str(error))
                bucket.usage.error = str(error)
                await trio.sleep(next(delays_s))
            else:
                bucket.usage.error = ""
                return result

    def on_published(self, published: Published) -> None:
        self._context.janitor.on_published(published)
        self._tails.on_published(published)
        is_first = published.is_registered and not self._registered.is_set()
        if is_first:
            image = published.image
            self._earlier_topics = [
                topic_id
                for name, topic_id in image.topic_ids.items()
                if is_in_bucket(image.config(ResourceType.TOPIC, name))
            ]
            self._registered.set()
        if self._registered.is_set() and not self._is_draining:
            everything = [*self._plane.partitions(), *self.replicas] if is_first or published.is_retry else ()
            for at in dict.fromkeys((*everything, *_changed(published))):
                self._update(published, *at)

    def _update(self, published: Published, topic: str, index: int) -> None:
        partition, registration = self._plane.partition(topic, index), published.image.partition(topic, index)
        topic_id, node_id = published.image.topic_ids.get(topic), self._context.metadata.node_id
        if partition is not None and (topic_id != uuid.UUID(bytes=partition.topic_id) or not partition.is_remote):
            partition = None
        if registration is None or node_id not in registration.replicas:
            partition = None
        replica = self.replicas.get((topic, index))
        epoch = tiering_epoch(published.image.config(ResourceType.TOPIC, topic))
        if replica and (partition is None or not replica.remote.is_of(partition) or replica.tiering_epoch != epoch):
            self.replicas.pop((topic, index)).stop()
            self._tails.untrack(replica)
            self._arrivals.untrack(replica)
            replica = None
        if partition is None or registration is None:
            return
        if replica is None:
            replica = self.replicas[topic, index] = Replica(self._context, partition)
            self._running[replica] = None
            self._reject_if_replaced(replica)
            start_unless_stopped(self._context.nursery, self._run_replica, replica)
        replica.set_role(registration.leader_epoch if registration.leader == node_id else None)
        replica.wake()
        self._tails.track(replica)
        self._arrivals.track(replica)
        replica.start_recall()
        if replica.is_leaving and not self._is_reporting:
            self._is_reporting = True
            start_unless_stopped(self._context.nursery, self._report_holdings)

    async def _report_holdings(self) -> None:
        await report_holdings(
            self._context, lambda: (r.recall for r in self.replicas.values()), self._controller.handle
        )
        self._is_reporting = False

    async def _run_replica(self, replica: Replica) -> None:
        await replica.run()
        del self._running[replica]

    def on_moved(self, topic: str, index: int) -> None:
        if (replica := self.replicas.get((topic, index))) is not None:
            replica.on_moved()
            self._tails.on_moved(replica)
            self._arrivals.on_moved(replica)

    async def wait_taken_over(self, topics: Iterable[TopicImage]) -> None:
        """Wait briefly for this broker's takeovers in these topics: a producer with acks=0 cannot retry."""
        for topic in topics:
            for index in topic.partitions:
                if (replica := self.replicas.get((topic.name, index))) is not None:
                    await replica.wait_taken_over()

    async def before_deletion(self, moved_away: Iterable[tuple[str, int]], deleted: Iterable[tuple[str, int]]) -> None:
        """Prepare the release of diskless partitions that have moved away or were deleted, while their files exist."""
        partitions = *moved_away, *(deleted if self._context.delete_delay_ms > RELEASE_S * 1000 else ())
        leaving = [replica for at in partitions if (replica := self.replicas.get(at)) and replica.is_diskless]
        for replica in leaving:
            replica.set_role(None)
        with trio.move_on_after(FREEZE_WAIT_S):
            await concurrently(Replica.freeze, leaving, 4)

    async def drain(self) -> None:
        """Release the diskless partitions, and bring the backup of the metadata and the internal topics up to date."""
        self._is_draining = True
        with trio.move_on_after(0 if self._context.bucket.usage.current_error() else SHUTDOWN_WAIT_S):
            await self._context.is_open.wait()  # just after startup, the bucket may lack all of the metadata
        if not self._context.is_open.is_set():
            return
        backed_up = [r for r in self.replicas.values() if r.is_backed_up and r.leader_epoch is not None]
        # A new leader accepts records before its claim.
        backed_up = [r for r in backed_up if r.manifest or (not r.error and r.partition.offsets().high_watermark)]
        for replica in backed_up:
            replica.tail.is_wanted = True
            replica.wake()
        diskless = [replica for replica in self._running if replica.is_diskless]
        for replica in diskless:
            replica.stop()
        with trio.move_on_after(SHUTDOWN_WAIT_S):
            with suppress(StoreError):  # the janitor's own task reports it
                await self._context.janitor.save_metadata()
            await self._arrivals.save()
            for replica in diskless:
                await replica.stopped.wait()
            while any(replica.tail.is_wanted for replica in backed_up):  # noqa: ASYNC110  # once, and briefly
                await trio.sleep(0.01)


def _changed(published: Published) -> Iterator[tuple[str, int]]:
    image, delta = published.image, published.delta
    for topic_id, indexes in delta.changed_partitions.items():
        yield from ((image.topics[topic_id].name, index) for index in sorted(indexes))
    names = sorted(resource.name for resource in delta.changed_configs if resource.type == ResourceType.TOPIC)
    for topic in (*delta.removed_topics.values(), *filter(None, map(image.topic, names))):
        yield from ((topic.name, index) for index in topic.partitions)
