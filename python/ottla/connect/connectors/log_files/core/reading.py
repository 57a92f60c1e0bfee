"""When a file's writer has finished with it. Only then is a last line without a line feed complete."""

from __future__ import annotations

from ottla.connect.connectors.log_files.core.files import File
from ottla.connect.connectors.log_files.core.names import origins


def is_concurrent(file: File, other: File, grace_s: float) -> bool:
    """Return whether a file is still written although `other` has had content for a while."""
    is_written = file.has_grown and not file.has_grown_as_copy
    return is_written and file.changed_at > max(other.data_at, other.seen_at) + grace_s


def quiet_needed_s(file: File, successor: File | None, newest: File, grace_s: float, *, is_deleted: bool) -> float:
    """Return how long a file must stay unchanged to count as finished. It is infinite for a live file.

    Args:
        file: The file.
        successor: The file that has taken its path, if that has content.
        newest: The last file of its log.
        grace_s: How long a server may keep writing to a renamed log.
        is_deleted: Whether it has no name left.
    """
    if file.is_compressed:
        return 0
    if successor:
        return grace_s * (30 if is_concurrent(file, successor, grace_s) else 1)
    if is_deleted:
        return grace_s
    # Its rotation was not observed, as for `a.log.1` at the first startup.
    if not file.has_grown and newest.listed.size and file.listed.path.startswith(newest.listed.path):
        return 5 * grace_s if newest.listed.path in origins(file.listed.path) else float("inf")
    return float("inf")
