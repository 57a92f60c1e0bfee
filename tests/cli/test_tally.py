"""The demo's verification detects the errors that it checks for."""

from __future__ import annotations

from ottla._common.topic_partition import TopicPartition
from ottla.cli.tally import GroupTally

P = TopicPartition("clicks", 0)
WRITTEN = {P: 3, TopicPartition("clicks", 1): 0}


def read(*records: tuple[int, str, int]) -> GroupTally:
    tally = GroupTally("g")
    for offset, user, sequence in records:
        tally.on_record(P, offset, user=user, sequence=sequence)
    return tally


def test_each_record_once_and_in_order_passes_the_check() -> None:
    assert read((0, "u", 0), (1, "v", 0), (2, "u", 1)).is_proven(WRITTEN)


def test_a_lost_record_fails_the_check() -> None:
    assert not read((0, "u", 0), (1, "v", 0)).is_proven(WRITTEN)


def test_a_record_read_twice_fails_the_check() -> None:
    tally = read((0, "u", 0), (1, "v", 0), (1, "v", 0), (2, "u", 1))
    assert not tally.is_proven(WRITTEN)
    assert tally.first_fault == "clicks-0: offset 1 where 2 was due"


def test_a_user_out_of_order_fails_the_check() -> None:
    tally = read((0, "u", 1), (1, "v", 0), (2, "u", 0))
    assert not tally.is_proven(WRITTEN)
    assert "u came with sequence 1 where 0 was due" in (tally.first_fault or "")
