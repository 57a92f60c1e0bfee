"""The record of a schemas topic that keeps its registry from issuing an id twice. Other registries ignore it."""

from __future__ import annotations

import json
from typing import Final

ISSUED_IDS: Final = "ottla.ids"
"""The subject in the key of that record, whose type is NOOP."""


def encode_issued_ids(highest_id: int, context: str = "") -> tuple[bytes, bytes]:
    """Return the key and value that reserve all ids up to `highest_id` in one context, or by default in all."""
    key = {"keytype": "NOOP", "subject": f"{ISSUED_IDS}{context}", "magic": 0}
    return json.dumps(key, separators=(",", ":")).encode(), b'{"id":%d}' % highest_id
