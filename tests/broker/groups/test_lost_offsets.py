"""Which commits a loss point applies to when the clock has gone back."""

from __future__ import annotations

import pytest

from ottla.broker.groups.core.lost_offsets import precedes_despite_clock
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.metadata.core.loss_points import LossCause, LossPoint

DAY_MS = 24 * 3600 * 1000
NOW_MS = 100 * DAY_MS


@pytest.mark.parametrize(
    ("point_ms", "committed_ms", "precedes"),
    [
        pytest.param(NOW_MS - 1000, NOW_MS + DAY_MS, True, id="this-startup"),
        pytest.param(NOW_MS - 30 * DAY_MS, NOW_MS + 1000, False, id="an-old-point"),
        pytest.param(NOW_MS - 1000, NOW_MS - 500, False, id="a-later-commit"),
    ],
)
def test_a_commit_from_the_future_precedes_only_a_new_point(point_ms: int, committed_ms: int, precedes: bool) -> None:
    point = LossPoint(leader_epoch=3, offset=100, time_ms=point_ms, cause=LossCause.POWER_FAILURE)
    value = OffsetCommitValue(offset=5_000_000, commit_timestamp_ms=committed_ms)
    assert precedes_despite_clock(value, point, NOW_MS) is precedes
