"""Test brokers skip the syncs that only a power failure would need."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla._common.topics import SYNC_ENABLE
from ottla.broker.config.sync import SKIP_SYNCS

SKIP_VARIABLE: Final = "TEST_OTTLA_SKIP_SYNCS"
"""With `1`, brokers in subprocesses skip syncs too. With `0`, not even embedded brokers do."""


def without_syncs(settings: Mapping[str, str]) -> dict[str, str]:
    """Return broker settings under which no topic is synced, unless they set `ottla.sync.enable` themselves."""
    if SYNC_ENABLE in settings:
        return dict(settings)
    return {SKIP_SYNCS: "true", **settings}
