"""The identity of the metadata's history."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from ottla.broker.metadata.core import history
from ottla.broker.metadata.core.delta import InconsistentMetadata, MetadataDelta
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage
from ottla.broker.metadata.core.records import MetadataRecord, NoOpRecord
from tests.kit.thresholds import Limits


def appended(image: MetadataImage, records: Sequence[MetadataRecord]) -> MetadataImage:
    return MetadataDelta(image).replay_all(records).image(offset=image.offset + len(records), epoch=image.epoch)


def election(image: MetadataImage, random_bits: int | None) -> list[MetadataImage]:
    """Return the images after the control record, the end of the last term and, with a broker, the next term."""
    elected = MetadataDelta(image).image(offset=image.offset + 1, epoch=image.epoch + 1)
    ended = appended(elected, history.end_term(elected.configs, elected.offset - 1))
    begun = [] if random_bits is None else history.begin_term(ended.configs, ended.epoch, random_bits)
    return [elected, ended, appended(ended, begun)]


def continues(later: MetadataImage, earlier: MetadataImage) -> bool:
    return history.continues(later.configs, later.offset, history.position_of(earlier))


def test_every_state_continues_all_earlier_ones() -> None:
    images = [EMPTY_IMAGE]
    for random_bits in (None, 7, None, None, 3, 5):
        images += election(images[-1], random_bits)
        images.append(appended(images[-1], [NoOpRecord()]))
    for number, later in enumerate(images):
        for earlier in images[: number + 1]:
            assert continues(later, earlier)
            history.check_same_history(later, earlier)
            history.check_same_history(earlier, later)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_copy_does_not_continue_what_happened_after_it(has_restarted: bool) -> None:
    copy = election(EMPTY_IMAGE, 1)[-1]
    original = election(copy, 2)[-1] if has_restarted else appended(copy, [NoOpRecord()])
    for random_bits in (3, 4):
        copy = election(copy, random_bits)[-1]
        assert not continues(copy, original)
        for own, received in ((original, copy), (copy, original)):
            with pytest.raises(InconsistentMetadata, match="ottla restore"):
                history.check_same_history(own, received)


def test_only_terms_with_a_broker_evict_earlier_ones(limits: Limits) -> None:
    count = limits.lower("broker.metadata.core.history.TERMS_MAX", 3)
    image = first = election(EMPTY_IMAGE, 1)[-1]
    for random_bits in (*[None] * 10, *range(2, count + 1)):
        image = election(image, random_bits)[-1]
    assert continues(image, first)
    later = election(image, count + 1)[-1]
    assert (len(later.configs[history.TERMS]), continues(later, image), continues(later, first)) == (count, True, False)
