"""Acknowledgements that members send for acquired records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from msgspec import Struct

from ottla.errors import ErrorCode, KafkaError


class AcknowledgeType(IntEnum):
    """The acknowledgement types, with their protocol values (Kafka's `AcknowledgeType`, plus 0 for a gap)."""

    GAP = 0
    """There is no record at this offset."""
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


GAP, ACCEPT, RELEASE, REJECT, RENEW = AcknowledgeType
_TYPES: Final = tuple(AcknowledgeType)


class Acknowledgement(Struct, frozen=True, gc=False):
    """The acknowledgement of an inclusive offset range, with one type for all offsets or one for each."""

    first_offset: int
    last_offset: int
    types: Sequence[int]

    def parts(self) -> list[tuple[int, int, AcknowledgeType]]:
        """Return (first offset, last offset, type) for each range of consecutive offsets with the same type."""
        types = self.types
        if len(types) == 1:
            return [(self.first_offset, self.last_offset, _TYPES[types[0]])]
        begin, found = 0, []
        for i, kind in enumerate(types):
            if kind != types[begin]:
                found.append((self.first_offset + begin, self.first_offset + i - 1, _TYPES[types[begin]]))
                begin = i
        return [*found, (self.first_offset + begin, self.last_offset, _TYPES[types[begin]])]

    def counts(self, start_offset: int) -> list[tuple[AcknowledgeType, int]]:
        """Return (type, number of records) for the offsets from `start_offset` on."""
        if len(self.types) == 1:
            return [(_TYPES[self.types[0]], max(0, self.last_offset - max(self.first_offset, start_offset) + 1))]
        counts = Counter(self.types[max(0, start_offset - self.first_offset) :])
        return [(_TYPES[kind], count) for kind, count in counts.items()]


def check_acknowledgements(acknowledgements: Sequence[Acknowledgement], *, may_renew: bool) -> None:
    """Validate the form of acknowledgements, like Kafka's `KafkaApis.validateAcknowledgementBatches`.

    Args:
        may_renew: Whether the request declares that it renews locks.

    Raises:
        KafkaError: INVALID_REQUEST.
    """
    type_max = RENEW if may_renew else REJECT
    before = -1
    for one in acknowledgements:
        if one.last_offset < one.first_offset or one.first_offset < before:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The offsets of acknowledgements go backwards.")
        if len(one.types) != 1 and len(one.types) != one.last_offset - one.first_offset + 1:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "There must be one type for all offsets, or one for each.")
        if min(one.types) < 0 or max(one.types) > type_max:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The types of acknowledgements are 0 to {type_max:d} here.")
        before = one.last_offset
