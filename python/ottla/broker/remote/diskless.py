"""A leader's hold on a diskless partition, from its entry in a write-ahead log to its release."""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from ottla._native import RemoteUpload
from ottla.broker.remote.bucket import Conflict
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.folder import Folder
from ottla.broker.remote.wal import Member, WriteAheadLog
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

RELEASE_S: Final = 30.0


class Tenure:
    """One claim whose manifest names this broker's write-ahead log. Until `serve`, releasing it uploads nothing."""

    def __init__(self, folder: Folder, wal: WriteAheadLog, member: Member) -> None:
        self.wal, self.member = wal, member
        self._folder = folder
        self._freezing = trio.Lock()
        self._is_frozen = True
        self._frozen: tuple[Manifest, RemoteUpload, int] | None
        """A manifest, the records that continue it, and the high watermark at which they end."""
        self._frozen = folder.manifest, RemoteUpload.of_chunks([], 0, b""), folder.manifest.end_offset

    def serve(self, leader_epoch: int) -> None:
        """Accept records, or raise `Conflict` if the log was fenced meanwhile."""
        if self.wal.is_closed:
            raise Conflict(self.wal.name)
        self.member.remote.resume(self.member.term, leader_epoch)
        self._is_frozen, self._frozen = False, None
        self.wal.join(self.member)

    async def freeze(self) -> None:
        """Stop acknowledging, and open the files of the records that no manifest covers. They may then be deleted."""
        async with self._freezing:
            if self._is_frozen:
                return
            self.wal.leave(self.member)
            self._is_frozen, manifest, remote = True, self._folder.manifest, self.member.remote
            _, high_watermark = remote.hold()
            if high_watermark is not None:
                upload = partial(remote.upload, manifest.end_offset, high_watermark, manifest.producers)
                with suppress(KafkaError, OSError):
                    self._frozen = manifest, await in_thread(upload), high_watermark

    async def upload_tail(self, slots: trio.Semaphore) -> bool:
        """After `freeze`, upload the acknowledged records, and write a manifest that names no log. Return success."""
        folder, frozen = self._folder, self._frozen
        if frozen is not None and frozen[0] is folder.manifest:
            with trio.move_on_after(RELEASE_S), suppress(Conflict, KafkaError, OSError):
                manifest = await folder.append(frozen[0], frozen[1], slots)
                if manifest.end_offset == frozen[2]:
                    await folder.write(replace(manifest, wal=None))
                    return True
        return False

    def end(self, *, needs_log: bool) -> None:
        """Leave the log. If it has records that are needed, the next leader fences it, so it is abandoned at once."""
        if needs_log:
            self.wal.close()
        else:
            self.wal.on_covered(self.member, math.inf)
