"""The controller of a cluster of one: the counterpart of `ClusterNode` for a broker that no other node can join.

It opens no port. It starts after the log directories are open, because they hold the cluster id.
"""

from __future__ import annotations

import random
from typing import Any

import trio

from ottla.broker.config import BrokerConfig
from ottla.broker.config.controller_settings import TopicDefaults
from ottla.broker.controller.quorum import QuorumSettings
from ottla.broker.controller.runtime import ControllerRuntime, MetadataFollower
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.last_registration import LastRegistration
from ottla.broker.metadata.lifecycle import BrokerLifecycle


def quorum_settings(config: BrokerConfig, metadata_log: str, node_id: int) -> QuorumSettings:
    """Return the configured settings of the metadata log, for a quorum in which this node is the only voter."""
    return QuorumSettings(
        directory=metadata_log,
        node_id=node_id,
        voters=[node_id],
        segment_bytes=config.integer("metadata.log.segment.bytes"),
        snapshot_bytes=config.integer("metadata.log.max.record.bytes.between.snapshots"),
        snapshot_interval_ms=config.integer("metadata.log.max.snapshot.interval.ms"),
    )


class SingleNode:
    """A `ControllerChannel` to the controller in this process. Start `follow` before the first request."""

    host = "localhost"
    broker_credentials = None

    def __init__(self, config: BrokerConfig, *, metadata_log: str, node_id: int, cluster_id: str) -> None:
        self.last_registration = LastRegistration(None)
        self._config = config
        self._settings = quorum_settings(config, metadata_log, node_id)
        self._cluster_id = cluster_id
        self._runtime: ControllerRuntime

    async def follow(
        self, publisher: MetadataFollower, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Run the controller until cancelled. The task counts as started once the publisher has the whole log."""
        self._runtime = ControllerRuntime(
            self._settings, publisher, config=self._config, cluster_id=self._cluster_id, random=random.SystemRandom()
        )
        await self._runtime.run(task_status=task_status)

    @property
    def leader_id(self) -> int:
        return self._runtime.leader_id

    def is_alone(self, image: MetadataImage) -> bool:
        return True

    def auto_creation_defaults(self) -> TopicDefaults:
        """Leave the counts to the controller, which has the same settings."""
        return TopicDefaults()

    async def seed_defaults(self, publisher: MetadataFollower) -> None:
        """Do nothing: the controller has created the cluster with this broker's settings."""

    async def catch_up(self) -> bool:
        """Return True: the publisher gets each record as it is committed."""
        return True

    async def handle(self, request: Any) -> Any:
        return await self._runtime.handle(request)

    async def leave(self, lifecycle: BrokerLifecycle) -> None:
        """Skip the controlled shutdown: no other broker could take over."""
