"""Read-only copies in a cluster with a bucket."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla._protocol.messages.alter_mirror_state import SourceEpoch
from ottla.broker.metadata.core.mirrors import EPOCHS
from ottla.client import EARLIEST
from ottla.errors import ErrorCode
from ottla.offline.restore import restore
from ottla.testing.broker import EmbeddedBroker
from tests.kit.buckets import TIERED, bucket_settings, listed, newest_snapshot, wait_offloaded
from tests.kit.mirroring import Copy, batch_at
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

FAR = 2**32


def fill(copy: Copy, first_offset: int) -> list[int]:
    """Append a few segments with gaps."""
    wait_until(lambda: copy.try_append(-1, -1).log_end_offset == 0)  # the leader first claims its manifest
    offsets = list(range(first_offset, first_offset + 300, 5))
    copy.append(0, first_offset + 300, *map(batch_at, offsets), start=first_offset)
    return offsets


def read(copy: Copy, offset: int) -> list[int]:
    wait_until(lambda: copy.wire.fetch(copy.name, offset, max_wait_ms=100).records)
    return copy.offsets(offset)


@pytest.mark.parametrize("delay_ms", [pytest.param("0", marks=pytest.mark.soak), "600000"], ids=["deleted", "kept"])
def test_a_tiered_copy_is_created_again_and_restored(tmp_path: Path, delay_ms: str) -> None:
    bucket = tmp_path / "bucket"
    settings = bucket_settings(bucket, ottla_remote_delete_delay_ms=delay_ms)
    with EmbeddedBroker(tmp_path / "old", settings=settings) as broker, Wire(broker.port) as wire:
        assert Copy(wire).try_create(diskless_enable="true").error_code is ErrorCode.INVALID_CONFIG
        copy = Copy(wire).create(**TIERED)
        fill(copy, 1)
        wait_offloaded(broker.admin, copy.name, 200)
        wire.delete(copy.name)
        wait_until(lambda: list(bucket.glob("deleted/*")))

        offsets = fill(copy.create(**TIERED, retention_ms="1"), FAR)
        copy.report(source_epochs=(SourceEpoch(epoch=3, start_offset=FAR),))
        wait_offloaded(broker.admin, copy.name, FAR + 200)
        assert read(copy, FAR) == offsets
        copy.append(FAR + 300, FAR + 300, start=FAR + 10)
        assert listed(broker.admin, copy.name, EARLIEST) == FAR + 10
        wait_until(lambda: any(resource.type == EPOCHS for resource in newest_snapshot(bucket).configs))
        wait_until(lambda: not list(bucket.glob("deleted/*")))

    restore(f"file://{bucket}", tmp_path / "new")
    with EmbeddedBroker(tmp_path / "new", settings=settings) as broker, Wire(broker.port) as copy.wire:
        (described,) = copy.describe().topics
        assert (described.is_promoted, described.partitions[0].source_epochs[0].epoch) == (False, 3)
        end_offset = FAR + wait_until(lambda: max(copy.try_append(-1, -1).log_end_offset - FAR, 0))
        kept = [offset for offset in offsets if FAR + 10 <= offset < end_offset]
        assert len(kept) > 30
        copy.append(end_offset, FAR + 401, batch_at(FAR + 400))
        assert read(copy, FAR + 10) == [*kept, FAR + 400]
        assert copy.wire.produce(copy.name, b"x").error_code is ErrorCode.POLICY_VIOLATION
