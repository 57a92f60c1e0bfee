"""The findings about damaged, repaired and set-aside records."""

from __future__ import annotations

import pytest

from ottla._common.storage_conditions import ConditionKind
from ottla._protocol.messages.describe_log_dirs import ScrubProgress, StorageCondition
from ottla.broker.storage.report import EVENT_RETENTION_MS, EVENTS_MAX, StorageReport
from ottla.client._network.core.cluster import Broker, PartitionView, TopicView
from ottla.console.health import of_cluster, of_topic
from ottla.console.snapshot import ClusterSnapshot, TopicState
from ottla.console.storage_health import LINES_MAX, of_scrubs

NOW_MS = 1_000_000


def condition(kind: ConditionKind, index: int = 0) -> StorageCondition:
    return StorageCondition(
        kind=kind, topic="orders", partition_index=index, first_offset=10, end_offset=20, time_ms=NOW_MS, reason="bad"
    )


@pytest.mark.parametrize("kind", [kind for kind in ConditionKind if kind is not ConditionKind.TRUNCATED])
def test_why_cluster_names_the_offsets_of_every_kind_of_condition(kind: ConditionKind) -> None:
    (found,) = of_cluster(ClusterSnapshot("host:1", storage={2: [condition(kind)]}), NOW_MS)
    assert "orders-0" in found.what
    assert "offsets 10 to 19" in found.why


def test_why_topic_shows_only_the_requested_partition() -> None:
    snapshot = ClusterSnapshot("host:1", storage={2: [condition(ConditionKind.CORRUPT, index) for index in (0, 1)]})
    assert [found.what.rpartition(": ")[2] for found in of_topic(snapshot, "orders", NOW_MS, index=1)] == ["orders-1"]
    assert of_topic(snapshot, "other", NOW_MS) == []


def test_a_finding_lists_a_bounded_number_of_ranges() -> None:
    snapshot = ClusterSnapshot("host:1", storage={2: [condition(ConditionKind.CORRUPT, index) for index in range(99)]})
    (found,) = of_cluster(snapshot, NOW_MS)
    assert len(found.why.split("\n")) == LINES_MAX + 1


def test_a_corrupt_replica_is_not_blamed_on_its_network() -> None:
    snapshot = ClusterSnapshot("host:1", storage={2: [condition(ConditionKind.REPAIRING)]}, degraded={"orders": [0]})
    snapshot.brokers = {node: Broker(node, "host", node, None) for node in (1, 2)}
    snapshot.topics["orders"] = TopicState(TopicView("orders", None, False, {0: PartitionView(1, 0, (1, 2), (1,), ())}))
    assert "The replica on broker 2 has damaged records." in [found.why for found in of_cluster(snapshot, NOW_MS)]


@pytest.mark.parametrize(
    ("replicas", "advice"), [((2,), "Put the segment back"), ((2, 1), "Start any stopped replica")]
)
def test_the_remedy_names_other_replicas_only_if_there_are_any(replicas: tuple[int, ...], advice: str) -> None:
    snapshot = ClusterSnapshot("host:1", storage={2: [condition(ConditionKind.CORRUPT)]})
    snapshot.topics["orders"] = TopicState(
        TopicView("orders", None, False, {0: PartitionView(2, 0, replicas, (2,), ())})
    )
    (found,) = of_topic(snapshot, "orders", NOW_MS)
    assert found.remedy.startswith(advice)


def test_the_scrub_is_shown_with_its_progress() -> None:
    scrub = ScrubProgress(verified_bytes=1 << 20, total_bytes=4 << 20, passes=1, last_pass_ms=NOW_MS - 5000)
    (found,) = of_scrubs(ClusterSnapshot("host:1", scrubs={1: scrub}), NOW_MS)
    assert found.why == "Broker 1: 1.0 MiB of 4.0 MiB are verified. The last pass ended 5 s ago."


def test_many_events_of_one_kind_do_not_hide_another() -> None:
    report = StorageReport()
    for kind in (ConditionKind.LOST, *[ConditionKind.REPAIRED] * 2 * EVENTS_MAX):
        report.record(condition(kind))
    assert len(report.conditions(NOW_MS)) == EVENTS_MAX + 1


def test_events_expire_and_current_conditions_do_not() -> None:
    report = StorageReport()
    report.record(condition(ConditionKind.REPAIRED))
    report.sources.append(lambda: [condition(ConditionKind.CORRUPT)])
    assert [each.kind for each in report.conditions(NOW_MS + EVENT_RETENTION_MS)] == [ConditionKind.CORRUPT]
