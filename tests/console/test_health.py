"""The diagnoses of "Why?", and pages for very large clusters."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
import trio
from msgspec.structs import replace

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.describe_log_dirs import (
    BucketUse,
    DescribeLogDirsResult,
    RemotePartition,
    StrayPartitions,
)
from ottla.client._admin.cluster import QuorumDescription, QuorumReplica
from ottla.client._admin.group_descriptions import GroupDescription, GroupMember
from ottla.client._admin.groups import PartitionLag
from ottla.client._admin.replicas import Reassignment
from ottla.client._network.core.cluster import Broker, PartitionView, TopicView
from ottla.console.health import of_brokers, of_cluster, of_group, of_strays, of_topic
from ottla.console.history import KEPT_MS, POINTS_MAX, Series
from ottla.console.server import application
from ottla.console.site import Options, Site
from ottla.console.snapshot import ClusterSnapshot, Finding, GroupState, TopicState

ORDERS = TopicPartition("orders", 0)
START_MS = 1_000_000


def watched(
    committed: Callable[[int], int], member_id: Callable[[int], str] = lambda _: "m", name: str = "g"
) -> Finding:
    """Return the worst finding after a minute. The partition has 1000 records, and gets 10 more per second."""
    snapshot, group = ClusterSnapshot("host:1"), GroupState(name)
    topic = snapshot.topics["orders"] = TopicState(TopicView("orders", None, False, {}))
    for second in range(0, 61, 2):
        now_ms, end, at = START_MS + second * 1000, 1000 + second * 10, committed(second)
        members = (
            GroupMember(
                member_id=member_id(second),
                group_instance_id=None,
                client_id="app",
                client_host="/h",
                topics=(),
                assignment=(ORDERS,),
            ),
        )
        description = GroupDescription(
            group_id="g",
            kind="classic",
            state="Stable",
            protocol_type="",
            assignor="",
            coordinator_id=1,
            members=members,
        )
        lag = PartitionLag(
            partition=ORDERS, committed=at, log_start_offset=50, log_end_offset=end, lag=end - at, members=members
        )
        topic.on_ends({0: end}, now_ms)
        group.on_described(description, [lag], None, now_ms)
        group.waits_ms = {ORDERS: (end - at) * 100}
    return of_group(snapshot, group, now_ms)[0]


@pytest.mark.parametrize(
    ("committed", "severity", "why"),
    [
        (lambda s: 1000 + s // 7 * 70, "good", "40 records and 4 s behind"),
        (lambda s: 100, "bad", "app sent heartbeats but committed nothing in orders-0 for at least 60 s"),
        (lambda s: 100 + s * 4, "warning", "Producers write 10 records per second, and it reads 4."),
        (lambda s: 100 + s * 15, "note", "catches up by 5 records per second, and needs about 2 min"),
        (lambda s: 0, "bad", "deleted before the group read them"),
    ],
)
def test_why_a_group_lags(committed: Callable[[int], int], severity: str, why: str) -> None:
    finding = watched(committed)
    assert (finding.severity, why in finding.why) == (severity, True), finding


@pytest.mark.parametrize(
    ("name", "remedy"),
    [("connect-pg", "ottla connect status"), ("connect-pg-replay", "of the connector pg,"), ("g", "member's log")],
)
def test_the_lag_of_a_sink_is_referred_to_its_connector(name: str, remedy: str) -> None:
    assert remedy in watched(lambda _: 100, name=name).remedy


def test_rebalances_are_observed_if_the_broker_reports_none() -> None:
    finding = watched(lambda s: 1000 + s * 10, member_id=lambda s: f"m{s // 20}")
    assert finding.what == "Group g keeps rebalancing: 3 changes in 40 s"
    assert "20 s ago app at h left or was removed." in finding.why


def test_a_reset_that_is_seen_twice_in_a_millisecond_is_not_taken_for_a_consumer() -> None:
    group = GroupState("g")
    empty = GroupDescription(
        group_id="g", kind="classic", state="Empty", protocol_type="", assignor="", coordinator_id=1, members=()
    )
    for now_ms, at in ((START_MS, 10), (START_MS + 2000, 40), (START_MS + 2000, 40)):
        lag = PartitionLag(
            partition=ORDERS, committed=at, log_start_offset=0, log_end_offset=60, lag=60 - at, members=()
        )
        group.on_described(empty, [lag], None, now_ms)
    assert of_group(ClusterSnapshot("host:1"), group, now_ms)[0].why == "It has no members."


def test_each_missing_replica_has_its_own_cause() -> None:
    snapshot = ClusterSnapshot("host:1", brokers={node: Broker(node, "host", node) for node in (1, 3, 4, 5)})
    view = PartitionView(1, 0, replicas=(1, 2, 3, 4, 5), isr=(1,), offline_replicas=(2, 3))
    snapshot.topics["orders"] = TopicState(TopicView("orders", None, False, {0: view}))
    snapshot.degraded, snapshot.lost_ms, snapshot.sizes = (
        {"orders": [0]},
        {2: 1000},
        {(ORDERS, 1): 900, (ORDERS, 4): 300},
    )
    snapshot.reassignments = {ORDERS: Reassignment(replicas=view.replicas, adding=(5,), removing=())}
    assert [finding.why for finding in of_topic(snapshot, "orders", 8000)] == [
        "Broker 2 is down or fenced. It left the cluster 7 s ago.",
        "The disk with the replica on broker 3 has failed, or was unmounted or replaced.",
        "Broker 4 runs but is out of sync: it has 300 B of the leader's 900 B.",
        "A reassignment copies to broker 5, which has 0 B of the leader's 900 B.",
    ]


@pytest.mark.parametrize(("brokers", "expected"), [(2, []), (3, ["__consumer_offsets, _schemas"])])
def test_internal_topics_with_one_replica_are_reported_on_a_larger_cluster(brokers: int, expected: list[str]) -> None:
    snapshot = ClusterSnapshot("host:1", brokers={node: Broker(node, "host", node) for node in range(brokers)})
    counts = {"__consumer_offsets": 1, "__transaction_state": 2, "__share_group_state": 1, "_schemas": 1, "orders": 1}
    for name, count in counts.items():
        view = PartitionView(0, 0, replicas=(0, 1)[:count], isr=(0, 1)[:count], offline_replicas=())
        snapshot.topics[name] = TopicState(TopicView(name, None, name.startswith("__"), {0: view}))
    snapshot.remote = {(TopicPartition("__share_group_state", 0), 0): RemotePartition(is_diskless=True)}
    assert [finding.what.partition(": ")[2] for finding in of_cluster(snapshot, 0)] == expected


def test_a_bucket_that_was_never_opened_has_no_figures() -> None:
    snapshot = ClusterSnapshot("host:1", buckets={1: BucketUse(error="It is unreachable.")})
    snapshot.remote = {(ORDERS, 1): RemotePartition(upload_lag_bytes=70)}
    assert of_topic(snapshot, "orders", 0)[-1].why == "70 B are not uploaded yet.\nNo broker has opened the bucket yet."


@pytest.mark.parametrize(
    ("end", "heard_ms", "why"),
    [(-1, -1, "since its election."), (998, START_MS - 40_000, "for 40 s. It lacks 2 metadata records.")],
)
def test_a_controllers_lag_is_reported_only_if_the_leader_knows_it(end: int, heard_ms: int, why: str) -> None:
    voters = tuple(
        QuorumReplica(node_id=node, directory_id=None, log_end_offset=at, last_fetch_ms=ms, last_caught_up_ms=ms)
        for node, at, ms in ((1, 1000, START_MS), (2, end, heard_ms))
    )
    snapshot = ClusterSnapshot("host:1")
    snapshot.quorum = QuorumDescription(
        leader_id=1, leader_epoch=2, high_watermark=1000, voters=voters, observers=(), listeners={}
    )
    assert [found.why for found in of_brokers(snapshot, START_MS)] == [f"The leader has not heard from it {why}"]


@pytest.mark.parametrize("name", ["disk-stray", "it's $HOME"])
def test_the_command_for_stray_partitions_deletes_nothing_else(tmp_path: Path, name: str) -> None:
    for directory in ("stray-0", "gone-0.1-stray"):
        (tmp_path / name / directory).mkdir(parents=True)
    disk = DescribeLogDirsResult(log_dir=str(tmp_path / name), strays=(StrayPartitions(count=1),))
    snapshot = ClusterSnapshot("host:1")
    snapshot.log_dirs = {1: (disk,), 2: (replace(disk, log_dir=""),)}
    found, without_path = of_strays(snapshot)
    subprocess.run(["sh", "-c", found.command], check=True)
    assert [path.name for path in (tmp_path / name).iterdir()] == ["stray-0"]
    assert without_path.command.startswith("find LOG_DIR ")


def test_a_series_keeps_half_an_hour_in_bounded_memory() -> None:
    series = Series()
    for now_ms in range(0, 3 * KEPT_MS, 2000):
        series.add(now_ms, now_ms)
        assert len(series.points) <= POINTS_MAX
    assert now_ms - series.points[0][0] == pytest.approx(KEPT_MS, rel=0.02)


def test_a_million_partitions_make_a_page_of_a_hundred_links() -> None:
    partitions = dict.fromkeys(range(1_000_000), PartitionView(1, 0, (1,), (1,), ()))
    snapshot = ClusterSnapshot("host:1", topics={"huge": TopicState(TopicView("huge", None, False, partitions))})
    offline: Any = SimpleNamespace(snapshot=snapshot)  # these pages must not query a broker

    async def get(path: str) -> str:
        transport = httpx.ASGITransport(application(Site(offline, offline, Options()), Options()))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            return (await client.get(path)).raise_for_status().text

    last = trio.run(get, "/topics/huge?page=99999")
    assert (last.count("?partition="), "?partition=999999" in last, "of 10,000" in last) == (100, True, True)
    assert "1,000,000" in trio.run(get, "/topics")


@pytest.mark.parametrize("committed", [None, 1000])
def test_a_group_without_offsets_has_an_unknown_lag_instead_of_zero(committed: int | None) -> None:
    lag = None if committed is None else 0
    description = GroupDescription(
        group_id="g", kind="classic", state="Empty", protocol_type="", assignor="", coordinator_id=1, members=()
    )
    row = PartitionLag(
        partition=ORDERS, committed=committed, log_start_offset=0, log_end_offset=1000, lag=lag, members=()
    )
    group = GroupState("g")
    group.on_described(description, [row], None, START_MS)
    assert (group.lag_ms, group.known_lag) == (lag, lag)
