"""The keys of a bucket, and the encoding of everything in it but record batches.

```
cluster.json                                          the cluster that owns the bucket, and its generation
metadata/<generation>-<offset>-<term>.checkpoint      snapshots of the cluster metadata
positions/<generation>-<offset>-<term>                empty: the metadata has come this far, maybe without a snapshot
topics/<topic id>/<partition>/manifest                the only object of a partition that changes, by If-Match
topics/<topic id>/<partition>/<offset>-<claim>-<random>.log    batches as on disk, then a footer
topics/<topic id>/<partition>/page-<claim>-<random>   old rows of the manifest
wal/<node>-<random>/<number>                          new batches of all diskless partitions of one broker
tails/<generation>-<writer>/<number>                  new batches of all backed-up partitions of one broker
arrivals/<time>-<node>                                the high watermarks of one broker's partitions, up to that time
past/<topic id>/<partition>/<time>-<offset>           batches of a backed-up partition, as a compaction found them then
past/<topic id>/<partition>/<time>-<offset>-<end>     batches that a partition of a job queue had deleted by then
fences/<node>-<random>                                empty: that write-ahead log is closed for ever
deleted/<topic id>[-<generation>]                     empty: that generation, or 0, has deleted the topic
```
"""

from __future__ import annotations

import re
import uuid
import zlib
from typing import Final, TypeVar

import msgspec
from msgspec import Struct

from ottla.broker.metadata.core.history import Configs, Position
from ottla.broker.metadata.core.image import ConfigResource

T = TypeVar("T")

FORMAT: Final = 1
CLUSTER_KEY: Final = "cluster.json"
MANIFEST: Final = "manifest"
GENERATION: Final = ConfigResource(100, "bucket")
"""The metadata resource in which a restored cluster has its `generation`. No request can name this type."""
_KEY: Final = re.compile(
    r"(topics|past)/[0-9a-f]{32}/(0|[1-9][0-9]*)/(manifest|page-[^/]+|[0-9]+-[^/]+)"
    r"|(wal|tails)/[0-9]+-[^/]+/[0-9]+"
    r"|metadata/[0-9]+-[^/]+\.checkpoint"
    r"|(positions|fences)/[0-9]+-[^/]+"
    r"|arrivals/[0-9]+-[0-9]+"
    r"|deleted/[0-9a-f]{32}(-[0-9]+)?"
)


class Cluster(Struct, frozen=True, kw_only=True):
    """The content of `cluster.json`. Each restore raises `generation`, which fences the cluster that came before."""

    format: int = FORMAT
    cluster_id: str
    generation: int = 0
    term: str = ""
    """The metadata's term when the cluster claimed the bucket. It identifies the history if there is no snapshot."""


class _Sealed(Struct):
    crc32: int
    body: msgspec.Raw


def seal(value: object) -> bytes:
    """Encode a value as JSON with a checksum."""
    body = msgspec.json.encode(value)
    return msgspec.json.encode(_Sealed(zlib.crc32(body), msgspec.Raw(body)))


def unseal(kind: type[T], content: bytes | memoryview) -> T:
    """Decode the result of `seal`. Raises `ValueError` if it is corrupt."""
    try:
        sealed = msgspec.json.decode(content, type=_Sealed)
        if zlib.crc32(sealed.body) != sealed.crc32:
            raise ValueError("its checksum is wrong")
        return msgspec.json.decode(sealed.body, type=kind)
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None


def decode_cluster(content: memoryview) -> Cluster:
    """Decode `cluster.json`. Raises `ValueError` if it is corrupt."""
    cluster = unseal(Cluster, content)
    if not cluster.cluster_id.isprintable():  # a restore prints it, and writes it to `meta.properties`
        raise ValueError(f"{cluster.cluster_id[:100]!r} is not a cluster id")
    return cluster


def is_in_layout(key: str) -> bool:
    """Return whether a key in one of the folders has the form that brokers write, unlike `wal/.DS_Store`."""
    return _KEY.fullmatch(key) is not None


def generation_of(configs: Configs) -> int:
    return int(configs.get(GENERATION, {}).get("generation", "0"))


def topic_folder(topic_id: uuid.UUID) -> str:
    return f"topics/{topic_id.hex}"


def partition_folder(topic_id: uuid.UUID, index: int) -> str:
    return f"{topic_folder(topic_id)}/{index}"


def partition_of_manifest(key: str) -> tuple[uuid.UUID, int] | None:
    """Return the topic id and partition index if the key is that of a manifest."""
    match key.split("/"):
        case ["topics", topic_id, index, "manifest"]:
            return uuid.UUID(topic_id), int(index)
    return None


def claim_of(name: str) -> int | None:
    """Return the claim under which an object or a page was written, or None for any other name."""
    parts = name.split("-")
    return int(parts[1]) if len(parts) == 3 and parts[1].isdecimal() else None


def wal_key(wal: str, number: int) -> str:
    return f"wal/{wal}/{number:020}"


def tail_key(generation: int, writer: str, number: int) -> str:
    return f"tails/{generation}-{writer}/{number:020}"


def arrivals_key(wall_ms: int, node_id: int) -> str:
    return f"arrivals/{wall_ms:015}-{node_id}"


def past_folder(topic_id: uuid.UUID, index: int) -> str:
    return f"past/{topic_id.hex}/{index}"


def trimmed_key(topic_id: uuid.UUID, index: int, wall_ms: int, offsets: range) -> str:
    return f"{past_folder(topic_id, index)}/{wall_ms:015}-{offsets.start:020}-{offsets.stop:020}"


def trimmed_offsets(key: str) -> range:
    """Return the offsets in an object of `past`, or none if a compaction wrote it."""
    match = re.search(r"/[0-9]+-([0-9]+)-([0-9]+)$", key)
    return range(int(match[1]), int(match[2])) if match else range(0)


def leading_number(name: str) -> int:
    """Return the generation of a folder in `tails`, or the time of an object in `arrivals` or `past`."""
    return int(name.partition("-")[0])


def fence_key(wal: str) -> str:
    return f"fences/{wal}"


def node_of(wal: str) -> int:
    return int(wal.partition("-")[0])


def tombstone_key(topic_id: uuid.UUID, generation: int) -> str:
    return f"deleted/{topic_id.hex}" + f"-{generation}" * bool(generation)


def parse_tombstone(key: str) -> tuple[uuid.UUID, int]:
    """Return the topic id and the generation. Raises `ValueError` for another key."""
    topic_id, _, generation = key.rpartition("/")[2].partition("-")
    return uuid.UUID(topic_id), int(generation or 0)


def position_key(generation: int, position: Position) -> str:
    return f"positions/{generation:010}-{max(position.offset, 0):020}-{position.term}"


def snapshot_key(generation: int, position: Position) -> str:
    return f"metadata/{generation:010}-{position.offset:020}-{position.term}.checkpoint"


def parse_position(key: str) -> tuple[int, Position] | None:
    """Return the generation and position if the key is that of a snapshot or a position."""
    match = re.fullmatch(r"\w+/([0-9]{10})-([0-9]{20})-?([0-9a-f.]*?)(?:\.checkpoint)?", key)
    return None if match is None else (int(match[1]), Position(match[3], int(match[2])))
