"""Checks the records that a history of transactions left in a topic."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence


def check_history(
    seen: Sequence[str], *, committed: Collection[int], aborted: Collection[int], unknown: Collection[int], size: int
) -> None:
    """Check what a read_committed consumer saw. Values are `transaction-record`, `size` records per transaction.

    Args:
        committed: Transactions whose commit was acknowledged.
        aborted: Those whose abort was acknowledged, or whose commit was never requested.
        unknown: Those with an unknown outcome, which must be all or nothing.
    """
    times = Counter(seen)
    assert not [value for value, count in times.items() if count > 1], "seen twice"
    by_transaction = Counter(int(value.split("-")[0]) for value in seen)
    lost = {number: by_transaction[number] for number in committed if by_transaction[number] != size}
    assert not lost, f"committed and not whole: {lost}"
    assert not [number for number in aborted if by_transaction[number]], "aborted and seen"
    torn = {number: by_transaction[number] for number in unknown if by_transaction[number] not in (0, size)}
    assert not torn, f"neither committed nor aborted as a whole: {torn}"
    assert by_transaction.keys() <= {*committed, *unknown}
    order = [value for value in seen if int(value.split("-")[0]) in by_transaction]
    expected = sorted(order, key=lambda value: tuple(map(int, value.split("-"))))
    assert order == expected, "out of order"
