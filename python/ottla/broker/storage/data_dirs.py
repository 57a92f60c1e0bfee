"""The identity of a broker's data directories: `meta.properties`, in Kafka's format (KIP-858).

An empty directory is formatted automatically. One that belongs to another node or cluster is rejected. One that cannot
be used, for example on a failed disk, stays offline until the next startup, and the broker runs without it.
"""

from __future__ import annotations

import base64
import contextlib
import os
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._common.files import sync_path
from ottla._common.platform import lock_file
from ottla._common.topics import METADATA_PARTITION
from ottla._config.properties import format_properties, parse_properties

META_PROPERTIES: Final = "meta.properties"
VERSIONS: Final = ("0", "1")
"""The versions of `meta.properties`: 0 before KRaft, 1 with KRaft."""
EARLY_DIRECTORY_ID: Final = Path(METADATA_PARTITION) / "directory-id"
"""Holds the id of an unformatted metadata directory until `meta.properties` can be written."""
LOCK: Final = ".lock"
MANIFEST: Final = "log-manifest"
"""Exists in a log directory once a partition has had records there."""
SECURITY: Final = "security"
"""The subdirectory for the keys and passwords of `ottla serve --secure`. It may exist before formatting."""
UNFINISHED: Final = "restore-unfinished"
"""Marks a data directory whose restore has not finished. No node starts on it, and another restore may overwrite it."""
FORK_ID: Final = "fork-id"
"""Only in a restored cluster: which restore a log directory's partitions, or a metadata log, continue."""
VOLUME_ENTRIES: Final = frozenset(
    {"lost+found", ".snapshot", ".snapshots", ".zfs", ".DS_Store", ".gitignore", ".gitkeep", ".keep"}
)
"""What a new volume or a mounted project folder may contain. Other names with a leading dot can be partitions."""
DIRECTORY_IDS_RESERVED: Final = 100
"""The number of reserved ids, starting at 0. Source: Kafka's DirectoryId.reserved."""


class InvalidDataDirectory(Exception):
    """A data directory that this broker must not use."""


class DataDirs(Struct, frozen=True, kw_only=True):
    """The identity stored in the data directories: the cluster id, the node id and each directory's id."""

    cluster_id: str
    node_id: int
    directory_ids: Mapping[str, uuid.UUID]
    """The ids of the online directories, by path."""
    offline: Mapping[str, str] = {}
    """The reason why each offline directory is offline, by path."""

    def without(self, failed: Mapping[str, str]) -> DataDirs:
        """Return a copy in which the `failed` directories (path to reason) are offline too."""
        online = {path: directory_id for path, directory_id in self.directory_ids.items() if path not in failed}
        return replace(self, directory_ids=online, offline={**self.offline, **failed})


def kafka_uuid(value: uuid.UUID) -> str:
    """Format a UUID as in Kafka's files and configuration: URL-safe base64 without padding."""
    return base64.urlsafe_b64encode(value.bytes).decode().rstrip("=")


def _parse_directory_id(path: Path, text: str) -> uuid.UUID:
    try:
        directory_id = uuid.UUID(bytes=base64.urlsafe_b64decode(text + "=="))
    except ValueError:
        raise InvalidDataDirectory(f"{path}: directory.id {text!r} is not a valid id") from None
    if directory_id.int < DIRECTORY_IDS_RESERVED:
        raise InvalidDataDirectory(f"{path}: directory.id {text!r} is reserved")
    return directory_id


def _new_uuid() -> uuid.UUID:
    """Return a random id that does not start with a dash, which tools would parse as an option. Kafka does the same."""
    while kafka_uuid(value := uuid.uuid4()).startswith("-"):
        continue
    return value


def same_directory(path: str, known: Sequence[str]) -> str:
    """Return the entry of `known` that refers to the same directory as `path`, or else `path`."""
    return next((other for other in known if os.path.abspath(other) == os.path.abspath(path)), path)


def lock_directory(path: str) -> IO[bytes]:
    """Lock a directory as the data plane locks a log directory. Closing the returned file releases the lock.

    Blocking.

    Raises:
        InvalidDataDirectory: Another process holds the lock.
        OSError: The lock file cannot be opened.
    """
    file = (Path(path) / LOCK).open("ab")
    try:
        lock_file(file)
    except BlockingIOError:
        file.close()
        raise InvalidDataDirectory(f"{path} is locked by another process") from None
    return file


def known_identity(
    paths: Sequence[str], *, node_id: int | None, metadata_dir: str, node_id_default: int = 1
) -> tuple[str | None, int]:
    """Return the stored cluster id (None if unformatted) and the node id, without formatting any directory.

    This is for a node of a multi-node cluster, which learns the cluster id from the others. Blocking. Raises as
    `open_data_dirs`.
    """
    read: dict[str, dict[str, str]] = {}
    for text in dict.fromkeys((metadata_dir, *paths)):
        try:
            found = _read(Path(text) / META_PROPERTIES, others=(METADATA_PARTITION,))
        except OSError:
            if text == metadata_dir:
                raise
            continue
        if found is not None:
            read[text] = found
    return _agreed(read, "cluster.id"), _node_id(_agreed(read, "node.id", "broker.id"), node_id, node_id_default)


def check_restored(paths: Sequence[str]) -> None:
    """Raise `InvalidDataDirectory` for a directory that `ottla restore` has filled only in part. Blocking."""
    for path in paths:
        if os.path.exists(Path(path) / UNFINISHED):
            raise InvalidDataDirectory(f"the restore into {path} has not finished: run `ottla restore` again")


def write_fork_id(log_dir: Path, fork_id: int) -> None:
    """Record the restore that a log directory belongs to. Blocking. May raise `OSError`."""
    _replace(log_dir / FORK_ID, str(fork_id))


def read_fork_id(directory: Path) -> int:
    """Return the restore that a directory belongs to, 0 for none, or -1 if its file is corrupt. Blocking."""
    path = directory / FORK_ID
    found = path.read_bytes().strip() if os.path.exists(path) else b"0"
    return int(found) if found.isdigit() else -1


def check_fork_id(has_partitions: Mapping[Path, bool], fork_id: int) -> None:
    """Reject log directories with partitions from the other side of a restore, and mark those without any. Blocking.

    A restore keeps the ids of the cluster and its topics. An old broker would take its replicas for reassigned or
    diverged ones, and delete what may be the only copy of their records.

    Args:
        has_partitions: By log directory.
        fork_id: Identifies the cluster's latest restore, or is 0 without one.

    Raises:
        InvalidDataDirectory, OSError: A directory cannot be used.
    """
    for log_dir, is_used in has_partitions.items():
        if (found := read_fork_id(log_dir)) == fork_id:
            continue
        if is_used:
            when = "a cluster that was restored from this one" if found > fork_id else "before the cluster was restored"
            raise InvalidDataDirectory(
                f"{log_dir} has partitions from {when}, and nothing was changed. They may have records that the "
                "bucket lacks, which `ottla dump` prints. To add this node, start it on an empty directory"
            )
        write_fork_id(log_dir, fork_id)


def check_cluster_id(stored: str | None, configured: str | None) -> None:
    """Raise `InvalidDataDirectory` if the directories belong to another cluster than the configured one."""
    if stored and configured and stored != configured:
        problem = f"the data belongs to cluster {stored}, the configuration says cluster {configured}"
        raise InvalidDataDirectory(f"{problem}: correct ottla.cluster.id (CLUSTER_ID) or log.dirs")


def metadata_directory_id(metadata_dir: str) -> uuid.UUID:
    """Return the directory id that a node uses in the quorum. Generate and persist one if there is none.

    A voter needs it before the cluster has an id. Blocking.

    Raises:
        InvalidDataDirectory, OSError: The directory cannot be used.
    """
    path, early = Path(metadata_dir) / META_PROPERTIES, Path(metadata_dir) / EARLY_DIRECTORY_ID
    values = _read(path, others=(METADATA_PARTITION,)) or {}
    directory_id = _directory_id(path, values)
    if "directory.id" not in values:
        early.parent.mkdir(exist_ok=True)
        _replace(early, kafka_uuid(directory_id))
    return directory_id


def _directory_id(path: Path, values: Mapping[str, str]) -> uuid.UUID:
    if "directory.id" in values:
        return _parse_directory_id(path, values["directory.id"])
    early = path.parent / EARLY_DIRECTORY_ID
    return _parse_directory_id(early, early.read_text()) if os.path.exists(early) else _new_uuid()


def open_data_dirs(
    paths: Sequence[str],
    *,
    node_id: int | None,
    node_id_default: int = 1,
    metadata_dir: str | None = None,
    cluster_id: str | None = None,
) -> DataDirs:
    """Read the identity of the directories, and write it where it is missing. Blocking.

    Args:
        paths: The log directories.
        node_id: The configured id. None means the stored id, or `node_id_default` for unformatted directories.
        metadata_dir: The metadata directory, which must be usable. If it is not in `paths`, the result omits it.
        cluster_id: The id that the cluster has agreed on. None lets a single node generate one if needed.

    Raises:
        InvalidDataDirectory: The directories are corrupt, inconsistent, or belong to another node.
        OSError: `metadata_dir` is unusable, or failures leave no formatted directory or no usable log directory.
    """
    if len(set(paths)) < len(paths):
        raise InvalidDataDirectory(f"a data directory is named twice: {', '.join(paths)}")
    # Format the metadata directory first, so that a crash never leaves it as the only unformatted directory.
    wanted = dict.fromkeys(paths if metadata_dir is None else (metadata_dir, *paths))
    read: dict[str, dict[str, str]] = {}
    failed: dict[str, OSError] = {}
    for text in wanted:
        try:
            found = _read(Path(text) / META_PROPERTIES, others=() if cluster_id is None else (METADATA_PARTITION,))
        except OSError as error:
            if text == metadata_dir:
                raise
            failed[text] = error
        else:
            if found is not None:
                read[text] = found
    if failed and not read:
        raise next(iter(failed.values()))
    if metadata_dir is not None:
        _check_metadata_location(metadata_dir, read)
    cluster_id = _agreed(read, "cluster.id") or cluster_id or kafka_uuid(_new_uuid())
    node_id = _node_id(_agreed(read, "node.id", "broker.id"), node_id, node_id_default)
    ids: dict[str, uuid.UUID] = {}
    for text in (text for text in wanted if text not in failed):
        path, values = Path(text) / META_PROPERTIES, read.get(text, {})
        directory_id = _directory_id(path, values)
        if directory_id in ids.values():
            raise InvalidDataDirectory(f"{path}: another data directory has the same directory.id: is it a copy?")
        properties = {
            "version": "1",
            "cluster.id": cluster_id,
            "node.id": str(node_id),
            "directory.id": kafka_uuid(directory_id),
        }
        try:
            if values != properties:
                _replace(path, format_properties(properties))
        except OSError as error:
            if text == metadata_dir:
                raise
            failed[text] = error
        else:
            ids[text] = directory_id
    log_dirs = {text: ids[text] for text in paths if text in ids}
    if failed and not log_dirs:
        raise next(iter(failed.values()))
    offline = {text: str(failed[text]) for text in paths if text in failed}
    return DataDirs(cluster_id=cluster_id, node_id=node_id, directory_ids=log_dirs, offline=offline)


def _check_metadata_location(metadata_dir: str, read: Mapping[str, Mapping[str, str]]) -> None:
    """Raise `InvalidDataDirectory` unless the metadata log is in `metadata_dir`.

    A broker that started without its metadata would know no topics, and treat all partitions as strays. Source: Kafka's
    MetaPropertiesEnsemble.verify.
    """
    for text in read:
        if text != metadata_dir and os.path.exists(Path(text) / METADATA_PARTITION):
            problem = f"{text} holds metadata ({METADATA_PARTITION}), which should be in {metadata_dir}"
            raise InvalidDataDirectory(f"{problem}: check the order of log.dirs, and metadata.log.dir")
    if read and metadata_dir not in read:
        raise InvalidDataDirectory(f"{metadata_dir} should hold the metadata but is empty: is its disk mounted?")


def check_has_metadata(metadata_dir: str, log_dirs: Sequence[str]) -> None:
    """Raise `InvalidDataDirectory` if a single node has records, but no metadata log. Blocking.

    It would start without any topic, and rename all partitions as strays. A node of a cluster gets the metadata again.
    """
    directory = Path(metadata_dir, METADATA_PARTITION)
    used = next((path for path in log_dirs if os.path.exists(Path(path, MANIFEST))), None)
    is_formatted = os.path.exists(Path(metadata_dir, META_PROPERTIES))  # otherwise its disk is absent or has failed
    if (
        used is not None
        and is_formatted
        and not any(directory.glob("*.log"))
        and not any(directory.glob("*.checkpoint"))
    ):
        raise InvalidDataDirectory(
            f"{directory} has no metadata log, but {used} has records: restore that directory from a backup. "
            "`ottla dump --records` still prints the records"
        )


def _node_id(stored: str | None, configured: int | None, default: int) -> int:
    if stored is None:
        return default if configured is None else configured
    if not stored.isdecimal():
        raise InvalidDataDirectory(f"the data directories' node.id {stored!r} is not a number")
    if configured is not None and int(stored) != configured:
        problem = f"the data belongs to node {stored}, the configuration says node {configured}"
        raise InvalidDataDirectory(f"{problem}: correct node.id or log.dirs")
    return int(stored)


def _read(path: Path, *, others: Sequence[str] = ()) -> dict[str, str] | None:
    """Parse `meta.properties`, or return None for an unformatted directory. A missing directory is created.

    Args:
        path: The path of `meta.properties`.
        others: Additional entries that an unformatted directory may contain.

    Raises:
        InvalidDataDirectory: The file is corrupt, or is missing from a directory that is not empty.
        OSError: The directory cannot be read.
    """
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except (FileExistsError, NotADirectoryError):
        raise InvalidDataDirectory(f"{path.parent} is not a directory") from None
    with contextlib.suppress(FileNotFoundError):
        try:
            found = parse_properties(path.read_text())
        except ValueError as error:  # not UTF-8, or not a properties file
            raise InvalidDataDirectory(f"{path} is corrupt: {error}") from None
        if found.get("version") not in VERSIONS:
            raise InvalidDataDirectory(f"{path} is corrupt: its version is {found.get('version')!r}, not 0 or 1")
        if found["version"] == "1" and (lacking := {"cluster.id", "node.id"} - found.keys()):
            raise InvalidDataDirectory(f"{path} is corrupt: it has no {min(lacking)}")
        return found
    left_over = {LOCK, SECURITY, _temporary_path(path).name, *VOLUME_ENTRIES, *others}
    if foreign := {entry.name for entry in path.parent.iterdir()} - left_over:
        raise InvalidDataDirectory(
            f"{path.parent} is not empty and has no {META_PROPERTIES}: it contains {min(foreign)}. "
            f"For a new node, choose an empty directory, such as a subdirectory. Otherwise restore {META_PROPERTIES}"
        )
    return None


def _agreed(read: Mapping[str, Mapping[str, str]], *keys: str) -> str | None:
    """Return the value that all files agree on, reading from each file the first of `keys` that it has."""
    found = {value for values in read.values() if (value := next((values[k] for k in keys if k in values), None))}
    if len(found) > 1:
        raise InvalidDataDirectory(f"the data directories disagree on {keys[0]}: {', '.join(sorted(found))}")
    return next(iter(found), None)


def _temporary_path(path: Path) -> Path:
    return path.with_suffix(".properties.tmp")


def _replace(path: Path, text: str) -> None:
    """Replace a file atomically: write, sync, rename."""
    temporary = _temporary_path(path)
    with temporary.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_path(path.parent)
