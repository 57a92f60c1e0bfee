"""Corrupt or foreign records in internal topics are reported as malformed and raise no other error."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla._native import decode_batches
from ottla.broker.coordinator.core.record_schema import MalformedRecord
from ottla.broker.groups.core import records as group_records
from ottla.broker.metadata.core import records as metadata_records
from ottla.broker.share.core.coordinator import records as share_records
from ottla.broker.transactions.core import records as transaction_records
from ottla.client._consumer.core.consumer_protocol import MalformedSubscription, decode_assignment, decode_subscription

GOLDEN = Path(__file__).parents[2] / "golden"
RECORDS = [
    (record[2] or b"", record[3] or b"")
    for path in sorted(GOLDEN.rglob("*.log"))
    for batch in decode_batches(path.read_bytes())
    for record in batch.records
]
DECODERS: dict[str, Callable[[bytes, bytes], Any]] = {
    "metadata": lambda _, value: metadata_records.decode_record(value),
    "groups": group_records.decode,
    "share states": share_records.decode,
    "transactions": transaction_records.decode,
    "subscriptions": lambda _, value: decode_subscription(value),
    "assignments": lambda _, value: decode_assignment(value),
}
MALFORMED = (metadata_records.MalformedRecord, MalformedRecord, MalformedSubscription)


@st.composite
def corrupted(draw: st.DrawFn) -> bytes:
    """Draw a key or value that Kafka wrote, with some bytes deleted, inserted or changed."""
    content = bytearray(draw(st.sampled_from(draw(st.sampled_from(RECORDS)))))
    for _ in range(draw(st.integers(0, 4))):
        at = draw(st.integers(0, len(content)))
        content[at : at + draw(st.integers(0, 4))] = draw(
            st.one_of(st.binary(max_size=6), st.just(b"\x7f\xff\xff\xf0"), st.just(b"\xff\xff"))
        )
    return bytes(content[: draw(st.integers(0, len(content)))] if draw(st.booleans()) else content)


@pytest.mark.slow
@pytest.mark.parametrize("name", DECODERS)
@given(key=corrupted(), value=corrupted())
@settings(max_examples=100, deadline=None)
def test_corrupt_records_raise_only_the_malformed_error(name: str, key: bytes, value: bytes) -> None:
    try:
        DECODERS[name](key, value)
    except MALFORMED:
        return
