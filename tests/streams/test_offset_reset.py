"""A source's `offset_reset` overrides `auto.offset.reset`."""

from __future__ import annotations

from ottla.streams import Streams, StreamsBuilder
from tests.kit.waiting import wait_until
from tests.streams.lab import TEXT, Lab


def test_only_the_source_that_starts_at_the_end_skips_its_records(lab: Lab) -> None:
    skipping, whole, builder, seen = lab.topic("skipping", 1), lab.topic("whole", 1), StreamsBuilder(), list[str]()
    builder.stream(skipping, offset_reset="latest", **TEXT).foreach(lambda _, value: seen.append(value))
    builder.stream(whole, **TEXT).foreach(lambda _, value: seen.append(value))
    lab.write(skipping, ("k", "skipped"))
    lab.write(whole, ("k", "old"))

    def has_both() -> bool:
        lab.write(skipping, ("k", "new"))  # the source may not have found its position yet
        return {"old", "new"} <= set(seen)

    with Streams(builder.build(), lab.config()):
        wait_until(has_both)
    assert set(seen) == {"old", "new"}
