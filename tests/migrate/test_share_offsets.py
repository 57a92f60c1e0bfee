"""The start offsets that a share group of Apache Kafka gets in the target."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import anyio
import pytest

from ottla.client import TopicPartition
from ottla.migrate.groups import Groups
from ottla.migrate.plan import Report, Selection


@pytest.mark.parametrize(("lag", "copied", "start"), [(0, 20, 20), (0, 15, 15), (1, 20, 0)])
def test_a_finished_partition_starts_at_the_end_of_its_copy(lag: int, copied: int, start: int) -> None:
    """Kafka 4.3.1 reports start offset 0 and lag 0 after one acknowledgement of all 20 records."""
    at, source, target, mirrors = TopicPartition("jobs", 0), AsyncMock(), AsyncMock(), AsyncMock()
    source.groups.list_groups.return_value = [SimpleNamespace(group_id="workers", kind="share", state="Empty")]
    source.groups.share_offsets.return_value = {at: 0}
    source.groups.lag.return_value = [SimpleNamespace(partition=at, committed=0, log_end_offset=20, lag=lag)]
    source.configs.list_resources.return_value = source.configs.describe.return_value = list[Any]()
    mirrors.describe.return_value.topics = [SimpleNamespace(name="jobs", is_promoted=False)]
    groups = Groups(source, target, mirrors, Selection(), Report(print), is_dry=False, source_is_ottla=False)
    anyio.run(lambda: groups.sync({at: copied}, (), is_final=True))
    target.groups.set_share_offsets.assert_awaited_once_with("workers", {at: start})
