"""What the operations that span several resources need of `Admin`, which imports them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ottla.client._admin.cluster import ClusterClient
    from ottla.client._admin.configs import ConfigsClient
    from ottla.client._admin.groups import GroupsClient
    from ottla.client._admin.offsets import OffsetsClient
    from ottla.client._admin.topics import TopicsClient
    from ottla.client._network.network import Network


class AdminParts(Protocol):
    """An open `Admin`."""

    @property
    def network(self) -> Network: ...
    @property
    def topics(self) -> TopicsClient: ...
    @property
    def configs(self) -> ConfigsClient: ...
    @property
    def offsets(self) -> OffsetsClient: ...
    @property
    def groups(self) -> GroupsClient: ...
    @property
    def cluster(self) -> ClusterClient: ...
