"""Which node is the active controller, as far as is known here."""

from __future__ import annotations

import trio


class KnownLeader:
    """`node_id` is -1 while nobody is known; `changed` is set, and replaced, when it changes."""

    def __init__(self) -> None:
        self.node_id = -1
        self.changed = trio.Event()

    def set(self, node_id: int) -> None:
        if node_id != self.node_id:
            self.node_id = node_id
            self.changed.set()
            self.changed = trio.Event()
