"""Publishes committed metadata: the image that requests are served from, and its changes to subscribers.

Committed records arrive in log order and are replayed into a delta. `replication.manager` takes the accumulated change,
applies it to the data plane, and publishes the new image once its partitions are served.
"""

from __future__ import annotations

import heapq
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import trio
from msgspec import Struct

from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import (
    EMPTY_IMAGE,
    BrokerRegistration,
    ConfigResource,
    MetadataImage,
    PartitionRegistration,
    TopicImage,
)
from ottla.broker.metadata.core.records import DIRECTORY_FAILED, DIRECTORY_LOST, MetadataRecord
from ottla.errors import ErrorCode

_FAILED: Final = (DIRECTORY_FAILED, DIRECTORY_LOST)


class Published(Struct, frozen=True, kw_only=True):
    """The result of one publication, as passed to subscribers such as coordinators and quotas."""

    image: MetadataImage
    delta: MetadataDelta
    config: BrokerConfig
    """This broker's configuration, including the image's dynamic settings."""
    is_retry: bool = False
    """The only change is that partitions which previously failed to open are now open."""
    is_registered: bool = True
    """Whether the broker has registered since startup.

    Until then, the metadata shows the leadership of its previous run. Once it is unfenced, every partition that it
    still leads has a new epoch (`on_broker_returned`).
    """


class MetadataPublisher:
    """This broker's view of the cluster metadata."""

    def __init__(self, *, node_id: int, config: BrokerConfig, incarnation_id: uuid.UUID) -> None:
        """Create a publisher with an empty image.

        Args:
            config: The static configuration. Dynamic settings come with the metadata.
            incarnation_id: The id with which this run of the broker registers.
        """
        self.node_id = node_id
        self.incarnation_id = incarnation_id
        self.image: MetadataImage = EMPTY_IMAGE
        self.config = config
        """The configuration with the dynamic settings of the newest image, which may not be published yet."""
        self._broker_config = EMPTY_IMAGE, self._config_of(EMPTY_IMAGE)
        self.unavailable: Mapping[tuple[str, int], bytes] = {}
        """Topic ids of this broker's partitions that are not open although they should be."""
        self.in_offline_dirs: Mapping[tuple[str, int], bytes] = {}
        """The subset of `unavailable` that is in an offline log directory."""
        self._delta = MetadataDelta(EMPTY_IMAGE)
        self._offset = -1
        self._epoch = -1
        self._has_changes = False
        self._woken = trio.Event()
        self._delayed: list[tuple[int, int, Sequence[trio.Event]]] = []
        """First and last offset of each publication with delayed disk work, and that work's completion events."""
        self._published_offset = -1
        self._waiters: list[tuple[int, int, trio.Event]] = []
        self._waiter_count = 0
        self._followers: list[Callable[[Published], None]] = []

    def follow(self, follower: Callable[[Published], None]) -> None:
        """Call `follower` on the event loop after each publication. It must not block or raise."""
        self._followers.append(follower)

    def on_committed(self, records: Iterable[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        """Replay committed records that end at `last_offset`. May raise `InconsistentMetadata`."""
        self._delta.replay_all(records)
        self._offset, self._epoch = last_offset, epoch
        self._has_changes = True
        self._woken.set()

    def topic(self, name: str) -> TopicImage | None:
        """Look up a topic in the latest committed metadata, published or not."""
        return self._delta.topic(name)

    @property
    def committed_configs(self) -> Mapping[ConfigResource, Mapping[str, str]]:
        """The settings of all resources in the latest committed metadata, published or not."""
        return self._delta.configs

    @property
    def committed_config(self) -> BrokerConfig:
        """This broker's configuration with the dynamic settings of the latest committed metadata, published or not."""
        return self._config_of(self._delta)

    @property
    def committed_offset(self) -> int:
        """The last offset of the latest committed metadata, published or not."""
        return self._offset

    @property
    def committed_brokers(self) -> Mapping[int, BrokerRegistration]:
        """The registrations in the latest committed metadata, published or not."""
        return self._delta.brokers

    @property
    def has_had_brokers(self) -> bool:
        """Whether the latest committed metadata has a broker, unlike that of a new cluster."""
        return bool(self._delta.brokers)

    @property
    def has_topics(self) -> bool:
        """Whether the latest committed metadata has a topic."""
        return bool(self._delta.topics)

    @property
    def registration(self) -> BrokerRegistration | None:
        """This broker's latest committed registration, published or not. It may belong to an earlier run."""
        return self._delta.brokers.get(self.node_id)

    async def wait_published(self, offset: int) -> None:
        """Wait until everything up to and including `offset` is applied, and the disk work for `offset` is done."""
        if self._published_offset < offset:
            event = trio.Event()
            self._waiter_count += 1
            heapq.heappush(self._waiters, (offset, self._waiter_count, event))
            await event.wait()
        for first, last, late in list(self._delayed):
            if first <= offset <= last:
                for settled in late:
                    await settled.wait()

    @property
    def broker_config(self) -> BrokerConfig:
        """This broker's configuration with the dynamic settings of the image that is being served."""
        if self._broker_config[0] is not self.image:
            self._broker_config = self.image, self._config_of(self.image)
        return self._broker_config[1]

    def _config_of(self, image: MetadataImage | MetadataDelta) -> BrokerConfig:
        return self.config.with_dynamic(
            default=image.config(ResourceType.BROKER, ""), broker=image.config(ResourceType.BROKER, str(self.node_id))
        )

    def missing_error(self, topic: str, partition: int) -> ErrorCode:
        """Return the error code for a partition that the data plane does not serve."""
        if (topic, partition) in self.unavailable:
            return ErrorCode.KAFKA_STORAGE_ERROR
        if self.image.partition(topic, partition) is not None:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def offline_replicas(self, partition: PartitionRegistration, *, is_dir_offline: bool) -> tuple[int, ...]:
        """Return the offline replicas. `is_dir_offline` tells whether the local replica's directory is offline."""
        own, image = self.node_id, self.image
        has_failed = is_dir_offline or (own in partition.replicas and partition.directory_of(own) in _FAILED)
        return tuple(r for r in partition.replicas if (has_failed if r == own else not image.is_online(partition, r)))

    def is_registered(self, image: MetadataImage) -> bool:
        """Return whether an image has the registration of this run of the broker."""
        registration = image.brokers.get(self.node_id)
        return registration is not None and registration.incarnation_id == self.incarnation_id

    # For the task that applies changes

    def wake(self) -> None:
        self._woken.set()

    async def wait_woken(self, timeout_s: float) -> bool:
        """Wait for committed records or a call of `wake`. Returns False after the timeout."""
        with trio.move_on_after(timeout_s):
            await self._woken.wait()
        is_woken, self._woken = self._woken.is_set(), trio.Event()
        return is_woken

    def take_change(self) -> tuple[MetadataImage, MetadataDelta, bool] | None:
        """Return the next image, its delta, and whether it changes `config`; None if there is no complete change."""
        if not self._has_changes or self._delta.is_in_transaction:
            return None
        self._has_changes = False
        delta, before = self._delta, self.config
        image = delta.image(offset=self._offset, epoch=self._epoch)
        self._delta, self.config = MetadataDelta(image), self._config_of(image)
        return image, delta, self.config != before

    def publish(self, image: MetadataImage, delta: MetadataDelta, *, is_retry: bool = False) -> None:
        """Serve requests from `image`, and call the subscribers in the order in which they subscribed."""
        self.image = image
        published = Published(
            image=image, delta=delta, config=self.config, is_retry=is_retry, is_registered=self.is_registered(image)
        )
        for follower in self._followers:
            follower(published)

    def on_applied(self, late: Sequence[trio.Event]) -> None:
        """Wake `wait_published` callers up to the published offset. They also wait for the disk work in `late`."""
        self._delayed = [held for held in self._delayed if not all(settled.is_set() for settled in held[2])]
        if late:
            self._delayed.append((self._published_offset + 1, self.image.offset, late))
        self._published_offset = self.image.offset
        while self._waiters and self._waiters[0][0] <= self.image.offset:
            heapq.heappop(self._waiters)[2].set()
