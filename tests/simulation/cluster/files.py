"""The files of a simulated node: what its segments hold, and their corruption while the node is down."""

from __future__ import annotations

import re
import struct
from collections import defaultdict
from collections.abc import Iterator
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, Final

from ottla._native import decode_batches
from tests.kit.corruption import Corruption, corrupted

if TYPE_CHECKING:
    from tests.simulation.cluster.clients import At
    from tests.simulation.cluster.node import Node

METADATA: Final = "__cluster_metadata-0"
PARTITION: Final = re.compile(r".+-\d+")
BATCH_PREFIX: Final = struct.Struct(">qi")
"""A batch's base offset, and the size of what follows."""
NOT_SIMULATED: Final = frozenset({".lock", "meta.properties"})
"""The server uses the real files of these names."""


def segments(node: Node, at: At) -> list[str]:
    """Return the paths of a replica's segments, oldest first."""
    directories = tuple(f"{log_dir}/{at[0]}-{at[1]}" for log_dir in node.log_dirs)
    return [path for path in node.disk.paths() if path.endswith(".log") and path.rpartition("/")[0] in directories]


def stored_batches(node: Node, at: At) -> Iterator[Any]:
    """Yield a replica's batches from its files, without the server's help. Raise `ValueError` at a corrupt one."""
    for path in segments(node, at):
        content, position = node.disk.read_file(path), 0
        while position < len(content):
            if len(content) - position < BATCH_PREFIX.size:
                raise ValueError(f"{path} is torn at byte {position}")
            end = position + BATCH_PREFIX.size + BATCH_PREFIX.unpack_from(content, position)[1]
            batches = decode_batches(content[position:end])
            if not batches:
                raise ValueError(f"{path} is torn at byte {position}")
            yield batches[0]
            position = end


def back_up(node: Node) -> None:
    """Remember what each file holds now, for `Corruption.REVERT`."""
    node.older_files = {path: node.disk.read_file(path) for path in node.disk.paths()}


def corrupt(node: Node, path: str, kind: Corruption) -> None:
    node.world.trace("CORRUPTION", node.host, path, kind.value)
    content = corrupted(node.disk.read_file(path), kind, node.world.conditions, older=node.older_files.get(path))
    overwrite(node, path, content)


def overwrite(node: Node, path: str, content: bytes | None) -> None:
    node.corrupted.add(_partition_of(path))
    node.disk.corrupt(path, content)


def corrupt_partitions(node: Node) -> None:
    """Corrupt one file in each of about half the partitions."""
    random = node.world.conditions
    for name, paths in _by_partition(node).items():
        if name not in ("", METADATA) and random.random() < 0.5:
            logs = [path for path in paths if path.endswith(".log")]
            corrupt(node, random.choice(random.choice((paths, logs or paths))), random.choice(list(Corruption)))


def corrupt_checkpoint(node: Node) -> None:
    """Corrupt one of the files that belong to a whole log directory."""
    random = node.world.conditions
    if paths := _by_partition(node)[""]:
        corrupt(node, random.choice(paths), random.choice(list(Corruption)))


def corrupt_metadata(node: Node) -> None:
    """Corrupt a file of the metadata log, unless the node is the only voter."""
    random, paths = node.world.conditions, _by_partition(node)[METADATA]
    if paths and (node.is_broker or "," in node.settings["controller.quorum.voters"]):
        path = random.choice(paths)
        node.metadata_backup = path, node.disk.read_file(path)
        corrupt(node, path, random.choice(list(Corruption)))


def _by_partition(node: Node) -> dict[str, list[str]]:
    found = defaultdict(list)
    for path in node.disk.paths():
        if PurePath(path).name not in NOT_SIMULATED:
            found[_partition_of(path)].append(path)
    return found


def _partition_of(path: str) -> str:
    """Return the name of the partition's directory that holds a file, or "" for any other file."""
    return next((name for name in path.split("/")[:-1] if PARTITION.fullmatch(name)), "")


def is_corrupted(node: Node, at: At) -> bool:
    """Whether a replica, or a file that all replicas of its node share, was corrupted at some time."""
    return bool(node.corrupted) and not node.corrupted.isdisjoint(("", f"{at[0]}-{at[1]}"))
