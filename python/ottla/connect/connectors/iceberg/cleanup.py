"""Deletion of the sink's files that no snapshot needs: those of expired snapshots, and those of failed commits.

A file's name has the sequence number of the commit that it was written for. Once the table has reached that number, an
unreferenced file can never be committed, however long its writer was paused. So no clock decides what is garbage.
The delay only protects running queries: a pass lists the garbage in a marker file, and a later pass deletes it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import msgspec

from ottla._objects.store import ObjectMissing
from ottla.connect.connectors.iceberg import core
from ottla.connect.connectors.iceberg.catalogs import VERSION
from ottla.connect.connectors.iceberg.files import OWN_NAME, Files, table_tag


class _Marker(msgspec.Struct, frozen=True):
    marked_ms: int
    keys: list[str]


def _garbage(files: Files, metadata: core.Metadata, version: int, check: Callable[[], None]) -> set[str]:
    used = set(core.deletion_files(metadata))
    for snapshot in metadata.get("snapshots") or ():
        check()
        used.add(files.key_of(snapshot["manifest-list"]))
        for manifest in files.manifests(snapshot):
            if (key := files.key_of(manifest.manifest_path)) not in used:
                used |= {key, *(files.key_of(entry.data_file.file_path) for entry in files.entries(manifest))}
    tag, last_sequence = table_tag(metadata["table-uuid"]), int(metadata["last-sequence-number"])

    def is_garbage(key: str) -> bool:
        if found := VERSION.fullmatch(key):
            return int(found[1]) < version - core.VERSIONS_KEPT
        own = OWN_NAME.search(key)
        return own is not None and own["table"] == tag and int(own["sequence"], 16) <= last_sequence

    return set(filter(is_garbage, {found.key for at in ("data", "metadata") for found in files.store.list(at)} - used))


def clean_up(
    files: Files, metadata: core.Metadata, version: int, *, delay_ms: int, now_ms: int, check: Callable[[], None]
) -> None:
    """Run a pass if `delay_ms` have passed since the last one. Other writers may commit meanwhile.

    Args:
        files: The table's files.
        metadata: Metadata that was committed. It need not be the current one.
        version: The number of its file, or 0 if a catalog manages these.
        delay_ms: The minimum time between the marking of a file and its deletion.
        now_ms: Unix time, because the marker outlives the process. A marker from the future is written again.
        check: Raises an exception to abandon the pass.
    """
    if not core.may_delete(metadata):
        return
    key = files.checked(f"metadata/ottla-garbage-{table_tag(metadata['table-uuid'])}")
    marked: set[str] = set()
    with suppress(ObjectMissing, msgspec.DecodeError):
        marker = msgspec.json.decode(files.store.get(key).content, type=_Marker)
        if 0 <= now_ms - marker.marked_ms < delay_ms:
            return
        marked = set(marker.keys if marker.marked_ms <= now_ms else ())
    garbage = _garbage(files, metadata, version, check)
    due = garbage & marked if delay_ms else garbage
    for each in sorted(due):
        check()
        files.store.delete(files.checked(each))
    files.store.put(key, msgspec.json.encode(_Marker(now_ms, sorted(garbage - due))))
