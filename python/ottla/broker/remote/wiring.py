"""Wires tiered and diskless topics. Only a broker with a bucket imports this package."""

from __future__ import annotations

from collections.abc import Callable

from ottla._common.extras import MissingExtra
from ottla._common.position import CLUSTER_REPLACED
from ottla._native import DataPlane
from ottla._objects.opening import open_store
from ottla._protocol.messages.describe_log_dirs import BucketUse, RemotePartition
from ottla.broker.config import InvalidConfig
from ottla.broker.config.bucket import URL
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.metrics import Family
from ottla.broker.remote.context import Context
from ottla.broker.remote.metrics import lag_s, remote_families
from ottla.broker.remote.runtime import Controller, RemoteRuntime
from ottla.errors import ErrorCode, KafkaError


class Remote:
    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        *,
        cluster_id: str,
        controller: Controller,
        on_log_start: Callable[[str, int], None],
    ) -> None:
        """Create the components, without a request. Raises `InvalidConfig` if the URL cannot be used."""
        try:
            store = open_store(metadata.config.text(URL) or "", timeout_s=30)
        except (ValueError, MissingExtra) as error:
            raise InvalidConfig(f"{URL}: {error}") from None
        self._context = Context(store, metadata, on_log_start)
        self.runtime = RemoteRuntime(plane, self._context, cluster_id, controller)

    def describe_partition(self, topic: str, index: int) -> tuple[RemotePartition, ...]:
        try:
            replica = self.runtime.replicas[topic, index]
            status, leads = replica.remote.status(), replica.leader_epoch is not None
        except (KeyError, KafkaError):
            return ()
        described = RemotePartition(
            is_diskless=replica.is_diskless,
            is_waiting=leads and status.is_held,
            size_bytes=replica.folder.manifest.size_bytes * leads,
            upload_lag_bytes=status.pending_bytes * leads,
            upload_lag_ms=round(lag_s(replica) * 1000) * leads,
            read_bytes=replica.reader.downloaded_bytes,
            last_reader=replica.reader.last_client_id,
            error=replica.error or replica.reader.last_error or "",
        )
        return (described,)

    def size_from(self, topic: str, index: int, offset: int) -> tuple[int, int]:
        if (replica := self.runtime.replicas.get((topic, index))) is None:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        rows = [row for row in replica.folder.manifest.rows if row.end_offset > offset]
        size_bytes = sum(row.size_bytes for row in rows) + replica.remote.status().pending_bytes
        return rows[0].base_offset if rows else offset, size_bytes

    def describe_bucket(self) -> BucketUse:
        """A rate limit is reported, in bytes per second, only while a transfer waits for it."""
        usage, copies, fetches = self._context.bucket.usage, self._context.copy_limit, self._context.cache.limit
        return BucketUse(
            requests=usage.requests.total(),
            failed_requests=usage.failures.total(),
            copy_limit=copies.rate() * copies.is_limiting,
            fetch_limit=fetches.rate() * fetches.is_limiting,
            error=CLUSTER_REPLACED if self._context.janitor.replaced.is_set() else usage.current_error(),
        )

    def families(self) -> list[Family]:
        return remote_families(self._context, self.runtime.replicas.values())
