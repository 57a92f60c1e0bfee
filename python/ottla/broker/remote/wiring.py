"""Wires tiered and diskless topics. Only a broker with a bucket imports this package."""

from __future__ import annotations

from collections.abc import Callable

from ottla._common.extras import MissingExtra
from ottla._native import DataPlane
from ottla._objects.opening import open_store
from ottla.broker.config import InvalidConfig
from ottla.broker.config.bucket import URL
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.metrics import Family
from ottla.broker.remote.context import Context
from ottla.broker.remote.metrics import remote_families
from ottla.broker.remote.runtime import RemoteRuntime


class Remote:
    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        *,
        cluster_id: str,
        on_log_start: Callable[[str, int], None],
    ) -> None:
        """Create the components, without a request. Raises `InvalidConfig` if the URL cannot be used."""
        try:
            store = open_store(metadata.config.text(URL) or "", timeout_s=30)
        except (ValueError, MissingExtra) as error:
            raise InvalidConfig(f"{URL}: {error}") from None
        self._context = Context(store, metadata, on_log_start)
        self.runtime = RemoteRuntime(plane, self._context, cluster_id)

    def families(self) -> list[Family]:
        return remote_families(self._context, self.runtime.replicas.values())
