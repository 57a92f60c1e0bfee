"""Filters, and the bytes of records as HTML."""

from __future__ import annotations

import re

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ottla._common.batch_times import first_timestamp_ms
from ottla._native import ConsumerRecord, build_batch
from ottla.console.filters import parse_filter, parse_time
from ottla.console.markup import block, line

RECORD = ConsumerRecord(
    topic="t",
    partition=0,
    offset=0,
    timestamp_ms=0,
    key=b'{"id": 7}',
    value=b'{"total": 12, "price": "4.50", "items": [{"name": "salt and pepper"}], "note": null}',
    headers=[("trace.id", b"42"), ("empty", None)],
)


@pytest.mark.parametrize(
    ("matching", "other"),
    [
        ("salt", "sugar"),
        ("total > 10 and total <= 12", "total > 10 and total < 12"),
        ('items[0].name = "salt and pepper"', "items[1].name ~ ."),
        ("items[0].name ~ ^salt", "items[0].name ~ ^pepper"),
        ("price > 4", "items > 4"),
        ("key.id = 7", "key = 7"),
        ("header.trace.id = 42", "header.trace.id != 42"),
        ("note = null", "value = null"),
    ],
)
def test_filters(matching: str, other: str) -> None:
    assert parse_filter(matching)(RECORD)
    assert not parse_filter(other)(RECORD)


def test_a_time_means_the_same_on_every_host() -> None:
    assert parse_time("1970-01-01T01:00", 0) == parse_time("1970-01-01T02:00+01:00", 0) == 3_600_000
    assert parse_time("-2m", 200_000) == 80_000
    assert parse_time("1969-12-31T23:59:59.999", 0) == 0, "-1 would mean latest"


@given(st.binary() | st.text('<b>"{}[]:, \\1').map(str.encode))
@example(b'{"<b>": ["</span><b>", 1]}')
@example(b'["' + b"<b>" * 200 + b'"]')
@example(b"\xff<b>")
@settings(deadline=None)
def test_no_record_becomes_markup(data: bytes) -> None:
    assert "<" not in re.sub(r'<(span|i) class="[a-z-]+">[^<]*</\1>', "", line(data) + block(data))


def test_a_transaction_marker_does_not_count_as_an_unread_record() -> None:
    batch = build_batch([(None, b"v", 1234, ())])
    marker = batch[:22] + b"\x30" + batch[23:]
    assert first_timestamp_ms(marker) is None
    assert first_timestamp_ms(marker + batch[:50]) == 1234


def test_a_filter_has_a_limited_number_of_conditions() -> None:
    with pytest.raises(ValueError, match="at most 10 conditions"):
        parse_filter(" and ".join(["a != 1"] * 11))
