"""Exponential backoff."""

from itertools import islice

from ottla._common.backoff import backoff


def test_delays_double_up_to_the_maximum() -> None:
    assert list(islice(backoff(10, 50), 5)) == [10, 20, 40, 50, 50]


def test_jitter_does_not_accumulate() -> None:
    assert list(islice(backoff(10, jitter=lambda delay: delay + 1), 3)) == [11, 21, 41]
