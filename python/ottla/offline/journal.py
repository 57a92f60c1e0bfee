"""Whether a data directory's segments may lack records that are only in its journal."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ottla._common.platform import boot_id

UNREPLAYED: Final = (
    "the broker was not stopped before its host went down or this copy was taken, so the latest acknowledged records "
    "may be only in the journal: start and stop a broker on this directory, which writes them to their segments"
)


def has_unreplayed_journal(data_dir: Path) -> bool:
    """Return whether the directory has a journal from another boot. In the same boot, every write is in its segment."""
    if not any(data_dir.glob(".journal-[01]")):
        return False
    try:
        noted = (data_dir / ".boot-id").read_text(errors="replace").partition("\n")[0]
    except OSError:
        return True
    return not noted or noted != boot_id()
