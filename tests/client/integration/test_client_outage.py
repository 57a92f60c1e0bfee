"""A client outlasts an outage of all brokers, however many attempts that takes."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from ottla.client._network.network import Network
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.testing.broker import EmbeddedBroker


def test_attempts_follow_each_other_and_do_not_nest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refresh, depths = Network.refresh, [0]

    async def counted(*arguments: object, **options: object) -> None:
        if arguments[0] is not admin._core._network:  # do not count calls from other fixtures' clients
            await refresh(*arguments, **options)
            return
        depths.append(depths[-1] + 1)
        admin._core.network._lost_nodes.add(1)  # simulate a producer that concurrently fails to reach its leader
        try:
            await refresh(*arguments, **options)
        finally:
            depths.append(depths[-1] - 1)

    with ExitStack() as stack:
        with EmbeddedBroker(tmp_path / "broker") as broker:
            admin = stack.enter_context(Admin(broker.bootstrap_servers))
            admin.topics.list_topics()
        monkeypatch.setattr(Network, "refresh", counted)
        admin._core.network.request_timeout_ms = 1_000
        with pytest.raises(KafkaError):
            admin.topics.list_topics()
    assert 1 <= max(depths) <= 2
