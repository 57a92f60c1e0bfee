"""The cost of many open transactions."""

from __future__ import annotations

import time
from collections.abc import Callable

from ottla.broker.coordinator.core.timeline import Timeline
from ottla.broker.groups.core.offset_store import OffsetStore
from ottla.broker.groups.core.records import OffsetCommitKey, OffsetCommitValue

MANY = 5_000


def store_with(transactions: int) -> OffsetStore:
    """Create a store with open transactions, each with a separate producer and partition."""
    store = OffsetStore(Timeline())
    for number in range(transactions):
        want(store, number)
    return store


def want(store: OffsetStore, number: int) -> None:
    key = OffsetCommitKey(group="group", topic="topic", partition=number)
    store.put(key, OffsetCommitValue(1, -1, "", 1, -1), producer_id=number, offset=number)


def seconds(work: Callable[[], object]) -> float:
    """Return this thread's CPU time for the action, as the minimum of several runs."""
    taken = []
    for _ in range(30):
        began = time.thread_time()
        work()
        taken.append(time.thread_time() - began)
    return min(taken)


def test_other_open_transactions_do_not_slow_a_transaction_down() -> None:
    def one_more(store: OffsetStore) -> None:
        for _ in range(10):
            want(store, MANY)
            assert store.is_pending("group", "topic", MANY)
            store.end_transaction(MANY, commit=True, offset=MANY)

    alone, among_many = store_with(0), store_with(MANY)
    assert seconds(lambda: one_more(among_many)) < 20 * seconds(lambda: one_more(alone))
