"""The object store of a simulated cluster: its faults, and the invariants of its contents."""

from __future__ import annotations

import hashlib
import itertools
import uuid
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._native import decode_batches
from ottla._objects.store import ConditionFailed, Fetched, Listed, ObjectMissing, StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.remote import folder, wal, wiring
from ottla.broker.remote.bucket import Bucket
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import Manifest, Row
from tests.simulation.cluster.checks import PASSING_TOPIC
from tests.simulation.cluster.node import Node, current

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

SETTINGS: Final = {
    "ottla.remote.storage.url": "s3://simulated",
    "remote.log.storage.system.enable": "true",
    "remote.log.manager.task.interval.ms": "1000",
    "ottla.remote.delete.delay.ms": "2000",
    "ottla.diskless.interval.ms": "100",
    "log.local.retention.ms": "1500",
}
FAULT_SHARE: Final = 0.03
"""Of requests, while the cluster is not calm."""


class SimulatedStore:
    """A `Store` in memory. Requests take time, overtake each other, and land even if their sender has died."""

    url = "s3://simulated"

    def __init__(self, world: World, seed: int) -> None:
        self.world = world
        self.random = Random(f"store {seed}")
        self.objects: dict[str, tuple[bytes, int]] = {}
        """Content and modification time, by key."""
        self.is_slow = False
        """If set, writes of write-ahead objects and fences take up to a second."""
        self.down_until_s: dict[str, float] = defaultdict(float)
        """By host."""
        self._corrupts_read = False
        self._manifests: dict[tuple[uuid.UUID, int], tuple[Manifest, int]] = {}
        """With all rows, and with the time of the claim."""
        wiring.open_store = lambda *_, **__: self
        Bucket.send = lambda _, *arguments: self._send(*arguments)
        wal.TRIM_OBJECTS = self.random.choice((8, 40, 2000))
        folder.PAGE_ROWS = self.random.choice((2, 512))
        folder.OBJECT_BYTES = self.random.choice((500, 1 << 20))

    async def _send(self, operation: str, key: str, request: Callable[[], Any], _is_long: bool = False) -> Any:
        random, outcome = self.random, []
        fault = None
        if not self.world.network.is_calm and random.random() < FAULT_SHARE:
            fault = random.choice(("before", "after", "late", "twice", "corrupted"))
        if fault == "before" or monotonic() < self.down_until_s[current().host]:
            await trio.sleep(0.01)
            raise StoreError(f"cannot {operation} {key}: 503")

        def land() -> None:
            self._corrupts_read = fault == "corrupted" and operation == "get"
            try:
                if fault == "twice":  # the response is lost, and the store's client repeats the request
                    request()
                outcome.append(request())
            except StoreError as error:
                outcome.append(error)
            self._corrupts_read = False

        delay_s = random.choice((0.002, 0.01, 0.05))
        if self.is_slow and operation == "put" and key.startswith(("wal/", "fences/")):
            delay_s = random.choice((0.02, 0.9)) if key.startswith("wal/") else 0.95
        self.world.loop.after(random.choice((1, 4)) if fault == "late" else delay_s, land)
        await trio.sleep(delay_s + random.choice((0.001, 0.001, 0.03)))
        if fault in ("after", "late") or not outcome:
            raise StoreError(f"cannot {operation} {key}: timed out")
        if isinstance(outcome[0], StoreError):
            raise outcome[0]
        return outcome[0]

    def get(self, key: str, span: tuple[int, int] | None = None) -> Fetched:
        if key not in self.objects:
            raise ObjectMissing(f"cannot read {key}: it does not exist")
        whole = self.objects[key][0]
        content = bytearray(whole if span is None else whole[slice(*span)])
        if self._corrupts_read and content:
            place = self.random.randrange(len(content))
            content[place:] = self.random.choice((b"", bytes([content[place] ^ 1]) + content[place + 1 :]))
        return Fetched(memoryview(content), hashlib.md5(whole).hexdigest())

    def put(self, key: str, content: bytes | memoryview) -> None:
        self.objects[key] = bytes(content), wall_ms()
        if (at := layout.partition_of_manifest(key)) is not None:
            self._check_manifest(at, layout.unseal(Manifest, content))

    def replace(self, key: str, content: bytes | memoryview, tag: str | None) -> str:
        # As in MinIO, If-Match creates a missing key.
        if key in self.objects and tag != hashlib.md5(self.objects[key][0]).hexdigest():
            raise ConditionFailed(f"{key} has changed")
        self.put(key, content)
        return hashlib.md5(content).hexdigest()

    def list(self, folder: str) -> Sequence[Listed]:
        found = (Listed(k, len(content), ms) for k, (content, ms) in self.objects.items() if k.startswith(f"{folder}/"))
        return sorted(found)

    def delete(self, key: str) -> None:
        self.objects.pop(key, None)
        path, _, name = key.rpartition("/")
        if (at := layout.partition_of_manifest(f"{path}/manifest")) in self._manifests:
            manifest = self._manifests[at][0]
            is_needed = manifest.topic != PASSING_TOPIC and (name == "manifest" or name in manifest.names())
            self.world.checks.expect(not is_needed, f"{key} was deleted, although its manifest names it")

    def _check_manifest(self, at: tuple[uuid.UUID, int], manifest: Manifest) -> None:
        """A manifest names only objects that exist, and they hold the committed log."""
        if manifest.topic == PASSING_TOPIC:
            return
        checks, path, place = self.world.checks, layout.partition_folder(*at), (manifest.topic, at[1])
        committed, (before, claimed_ms) = checks.committed[place], self._manifests.get(at, (Manifest(), 0))
        pages = (layout.unseal(list[Row], self.objects[f"{path}/{name}"][0]) for name, _ in manifest.pages)
        manifest = manifest.with_pages(itertools.chain.from_iterable(pages))
        self._manifests[at] = manifest, claimed_ms if manifest.claim == before.claim else wall_ms()
        end_offset = before.end_offset
        if self.world.storage == "diskless" and (manifest.wal, manifest.claim) != (before.wal, before.claim):
            end_offset = max(committed, default=-1) + 1
        lost = f"{place} has lost committed records from {manifest.end_offset} on, in its manifest"
        checks.expect(manifest.end_offset >= end_offset, lost)
        for row in manifest.rows:
            checks.expect(f"{path}/{row.name}" in self.objects, f"the manifest of {place} names the missing {row.name}")
        for row in (row for row in manifest.rows if row not in before.rows):
            for batch in decode_batches(self.objects[f"{path}/{row.name}"][0][: row.size_bytes]):
                for record in batch.records:
                    entry = batch.partition_leader_epoch, batch.producer_id, record[3]
                    first = committed.setdefault(record[0], entry)
                    checks.expect(first == entry, f"committed logs differ: {place} had {first}, the bucket {entry}")

    def expect_covered(self, topic_id: bytes, index: int, local_start_offset: int) -> None:
        """No replica deletes a segment before the bucket has it."""
        manifest = self._manifests.get((uuid.UUID(bytes=topic_id), index), (Manifest(), 0))[0]
        is_deleted = local_start_offset <= max(self.world.checks.deleted_below.values(), default=0)
        holds = local_start_offset <= manifest.end_offset or is_deleted or manifest.topic.startswith("__")
        self.world.checks.expect(holds, f"{manifest.topic}-{index} starts at {local_start_offset}, after the bucket")

    def garbage(self) -> Sequence[str]:
        """Return the objects that nothing needs, except for those that landed after their writer was fenced."""
        found = []
        for at, (manifest, claimed_ms) in self._manifests.items():
            named = manifest.names()
            for listed in self.list(layout.partition_folder(*at)):
                name = listed.key.rpartition("/")[2]
                is_orphan = (layout.claim_of(name) or manifest.claim) < manifest.claim and name not in named
                found += [listed.key] * (is_orphan and listed.modified_ms < claimed_ms)
        for listed in self.list("wal"):
            with suppress(KeyError):
                found += [listed.key] * (listed.modified_ms < self.objects[f"fences/{listed.key.split('/')[1]}"][1])
        return found


def cut_from_store(world: World, node: Node, duration_s: float) -> None:
    assert world.store is not None
    world.store.down_until_s[node.host] = monotonic() + duration_s


def fail_store(world: World, _: Node, duration_s: float) -> None:
    for node in world.nodes:
        cut_from_store(world, node, duration_s)


STORE_FAULTS: Final = (cut_from_store, fail_store)
