"""This node's view of which node is the active controller."""

from __future__ import annotations

import trio


class KnownLeader:
    """The active controller's `node_id` (-1 if unknown). The `changed` event is set and replaced on each change."""

    def __init__(self) -> None:
        self.node_id = -1
        self.changed = trio.Event()

    def set(self, node_id: int) -> None:
        if node_id != self.node_id:
            self.node_id = node_id
            self.changed.set()
            self.changed = trio.Event()
