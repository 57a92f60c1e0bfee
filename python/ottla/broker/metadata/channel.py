"""How the parts of a broker reach the active controller (Kafka: `NodeToControllerChannelManager`)."""

from __future__ import annotations

from typing import Any, Protocol

from ottla.broker.config.controller_settings import TopicDefaults
from ottla.broker.metadata.core.image import MetadataImage


class ControllerChannel(Protocol):
    """The active controller, whether it runs in this process or on another node."""

    @property
    def leader_id(self) -> int:
        """The id of the active controller, or -1 if none is known."""

    def is_alone(self, image: MetadataImage) -> bool:
        """Return whether this node is the whole cluster, so that a partition can have only one replica."""

    def auto_creation_defaults(self) -> TopicDefaults:
        """Return the counts to request for a topic that a Metadata request creates."""

    async def catch_up(self) -> bool:
        """Wait for all metadata that was committed before this call. Return False if no controller is active."""

    async def handle(self, request: Any) -> Any:
        """Return the controller's response, after the records it depends on are committed and applied here.

        Raises:
            KafkaError: NOT_CONTROLLER if no controller is active.
        """
