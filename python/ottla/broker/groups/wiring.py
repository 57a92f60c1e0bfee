"""Wires the group coordinator and the APIs of classic, consumer, share and streams groups."""

from __future__ import annotations

import trio

from ottla._native import DataPlane
from ottla._protocol.versions import ApiKey
from ottla.broker.batching import RequestBatch
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.groups.share.runtime import ShareGroups
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.handlers import Handlers
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.share.wiring import Share


class Groups:
    def __init__(
        self,
        handlers: Handlers,
        plane: DataPlane,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        *,
        request_batch: RequestBatch,
        leaders: PartitionLeaders,
        share: Share,
    ) -> None:
        def image() -> MetadataImage:
            return metadata.image

        self.coordinator = GroupCoordinator(
            plane,
            node_id=metadata.node_id,
            image=image,
            create_topics=controller.handle,
            config=metadata.config,
            is_alone=lambda: controller.is_alone(metadata.image),
            request_batch=request_batch,
        )
        self._share_groups = ShareGroups(
            leaders,
            self.coordinator,
            share.states,
            share.deliveries,
            image=image,
            on_moved=share.partitions.evict_topics,
        )
        register_group_apis(handlers, plane, metadata, self.coordinator, self._share_groups)

    async def start(self, services: trio.Nursery) -> None:
        await services.start(self.coordinator.run)
        await services.start(self._share_groups.run)


def register_group_apis(
    handlers: Handlers,
    plane: DataPlane,
    metadata: MetadataPublisher,
    coordinator: GroupCoordinator,
    share_groups: ShareGroups,
) -> None:
    @handlers.register(
        ApiKey.OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
        ApiKey.OFFSET_DELETE,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.LIST_GROUPS,
        ApiKey.DELETE_GROUPS,
    )
    def group_api() -> object:
        from ottla.broker.groups.api import GroupApi

        return GroupApi(metadata, coordinator, share_groups, plane)

    @handlers.register(ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.HEARTBEAT, ApiKey.LEAVE_GROUP)
    def classic_group_api() -> object:
        from ottla.broker.groups.classic.api import ClassicGroupApi

        return ClassicGroupApi(coordinator)

    @handlers.register(ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.CONSUMER_GROUP_DESCRIBE)
    def consumer_group_api() -> object:
        from ottla.broker.groups.consumer.api import ConsumerGroupApi

        return ConsumerGroupApi(metadata, coordinator)

    @handlers.register(
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_DESCRIBE,
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
    )
    def share_group_api() -> object:
        from ottla.broker.groups.share.api import ShareGroupApi

        return ShareGroupApi(metadata, coordinator, share_groups)

    @handlers.register(ApiKey.STREAMS_GROUP_HEARTBEAT, ApiKey.STREAMS_GROUP_DESCRIBE)
    def streams_group_api() -> object:
        from ottla.broker.groups.streams.api import StreamsGroupApi

        return StreamsGroupApi(metadata, coordinator)
