"""A cluster node during shutdown."""

from __future__ import annotations

from unittest.mock import Mock

import trio

from ottla._native import QuorumNotLeaderError
from ottla.broker.controller.cluster_node import ClusterNode


def test_a_node_whose_quorum_has_stopped_does_not_look_for_a_leader() -> None:
    """Closing the leader connection at shutdown triggers a leader search, which may run after the quorum stopped."""
    node = Mock(_is_seeking=False)
    node._runtime.quorum.voters.return_value = ()
    node._runtime.quorum_status.side_effect = QuorumNotLeaderError("the quorum is not running")
    trio.run(ClusterNode._seek_leader, node, 2, 0.0)
    node._runtime.quorum.campaign.assert_not_called()
