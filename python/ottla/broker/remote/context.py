"""What all tiered and diskless partitions of a broker share."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

import trio

from ottla._objects.store import Store
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.remote.bucket import Bucket, RateLimit
from ottla.broker.remote.cache import Cache
from ottla.broker.remote.core.retention import recorded_settings
from ottla.broker.remote.janitor import Janitor
from ottla.broker.remote.wal import PUTS_MAX, WriteAheadLog
from ottla.broker.remote.wal_reader import FencedLog
from ottla.broker.tasks import start_unless_stopped

UPLOADS_MAX: Final = 4
"""Objects that are in memory for their upload."""
RECALLS_MAX: Final = 2
"""Segments that are in memory on their way back to the disks."""
DOWNLOADS_MAX: Final = 8
DOWNLOAD_ATTEMPTS: Final = 4
"""After this many attempts, readers get a retriable error."""
DELETE_ATTEMPTS: Final = 3
"""After this many attempts, a partition continues with its uploads, and deletes later."""


class Context:
    def __init__(self, store: Store, metadata: MetadataPublisher, on_log_start: Callable[[str, int], None]) -> None:
        config = metadata.config
        self.metadata = metadata
        self.on_log_start = on_log_start
        self.writer = f"{metadata.node_id}-{uuid.uuid4().hex}"
        self.generation = 0
        self.interval_s = config.integer("remote.log.manager.task.interval.ms") / 1000
        self.delete_delay_ms = config.integer("ottla.remote.delete.delay.ms")
        self.bucket = Bucket(store)
        downloads = Bucket(store, threads=DOWNLOADS_MAX, attempts=DOWNLOAD_ATTEMPTS, like=self.bucket, yields=True)
        fetch_limit = RateLimit(lambda: metadata.config.integer("remote.log.manager.fetch.max.bytes.per.second"))
        self.cache = Cache(downloads, config.integer("ottla.remote.cache.bytes"), fetch_limit)
        self.copy_limit = RateLimit(lambda: metadata.config.integer("remote.log.manager.copy.max.bytes.per.second"))
        self.deletions = Bucket(store, attempts=DELETE_ATTEMPTS, like=self.bucket)
        self.janitor = Janitor(self.bucket, metadata, delete_delay_ms=self.delete_delay_ms)
        self.upload_slots = trio.Semaphore(UPLOADS_MAX)
        self.recall_slots = trio.Semaphore(RECALLS_MAX)
        self.compacting, self.merging = trio.Lock(), trio.Lock()
        """The queues of the partitions whose objects are to be rewritten."""
        self.is_open = trio.Event()
        """Set when the bucket has passed its test and is known to belong to this cluster."""
        self.nursery: trio.Nursery
        self.wal: WriteAheadLog | None = None
        self._wal_interval_s = config.integer("ottla.diskless.interval.ms") / 1000
        self._fenced: WeakValueDictionary[str, FencedLog] = WeakValueDictionary()
        self._recorded = config, recorded_settings(config)

    @property
    def broker_settings(self) -> dict[str, str]:
        """What a manifest records of this broker's current settings. All manifests share the object."""
        if self._recorded[0] is not (config := self.metadata.config):
            self._recorded = config, recorded_settings(config)
        return self._recorded[1]

    def open_wal(self) -> WriteAheadLog:
        """Return this broker's write-ahead log, which is a new one after a fence."""
        if self.wal is None or self.wal.is_closed:
            bucket = Bucket(self.bucket.store, threads=4 * PUTS_MAX, like=self.bucket)
            self.wal = WriteAheadLog(bucket, self.metadata.node_id, interval_s=self._wal_interval_s)
            self.janitor.own_wal = self.wal.name
            start_unless_stopped(self.nursery, self._run_wal, self.wal)
        return self.wal

    async def _run_wal(self, wal: WriteAheadLog) -> None:
        await wal.run()
        self.janitor.collect_later(wal.name)

    def fenced_log(self, name: str) -> FencedLog:
        """Return the reader that all takeovers from this log share."""
        if self.wal is not None and self.wal.name == name:
            self.wal.close()
        self.janitor.collect_later(name)
        return self._fenced.setdefault(name, FencedLog(self.bucket, name))
