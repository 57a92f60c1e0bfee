"""Clients of the parent in a forked child."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable

import pytest

import ottla
from ottla.client._network.forks import ForkedClient
from ottla.client.sync import Admin, Consumer, Producer


def raises(use: Callable[[], object], results: multiprocessing.SimpleQueue[str]) -> None:
    try:
        use()
    except ForkedClient as error:
        results.put(str(error))
    else:
        results.put("nothing was raised")


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_clients_raise_in_a_forked_child_and_the_parent_continues() -> None:
    fork = multiprocessing.get_context("fork")
    results = fork.SimpleQueue()
    with ottla.embedded() as broker:
        servers = broker.bootstrap_servers
        with Producer(servers) as producer, Consumer(servers, group_id="g") as consumer, Admin(servers) as admin:
            producer.send_and_wait("letters", b"a")
            uses = (
                lambda: producer.send("letters", b"b"),
                consumer.poll,
                producer.send("others", b"x").wait,
                admin.topics.list_topics,
            )
            for use in uses:
                child = fork.Process(target=raises, args=(use, results), daemon=True)
                child.start()
                child.join(60)
                assert child.exitcode == 0
                assert "create a new one in the child" in results.get()
            producer.send_and_wait("letters", b"c")
        broker.assert_records("letters", ["a", "c"])
