"""Task assignment, and the topics that an application needs."""

from __future__ import annotations

import uuid

import pytest

from ottla.streams import (
    JoinWindows,
    Materialized,
    StreamsBuilder,
    StreamsConfig,
    StreamsError,
    Suppressed,
    TopologyError,
)
from ottla.streams.runtime.assignment import (
    MemberState,
    Rules,
    Share,
    assign,
    decode_assigned,
    decode_state,
    encode_assigned,
    encode_state,
)
from ottla.streams.runtime.layout import Layout, TaskId, plan_layout
from ottla.streams.runtime.offset_metadata import (
    changelog_marker,
    decode_times,
    encode_times,
    part_count,
    window_marker,
    with_parts,
)

TASKS = [TaskId(0, partition) for partition in range(4)]
CONFIG = StreamsConfig.parse({"application.id": "app"})


def member(process: str, *active: TaskId, **more: object) -> MemberState:
    return MemberState(process_id=process, active=active, **more)  # type: ignore[arg-type]


def sizes(shares: dict[str, Share]) -> list[int]:
    return [len(share.active) for share in shares.values()]


def test_tasks_stay_where_they_are() -> None:
    first = assign({"a": member("1")}, TASKS, {0}, Rules())
    assert first["a"].active == TASKS
    second = assign({"a": member("1", *TASKS), "b": member("2")}, TASKS, {0}, Rules())
    assert sizes(second) == [2, 2]
    third = assign({m: member(m, *share.active) for m, share in second.items()}, TASKS, {0}, Rules())
    assert third == second
    gone = assign({"b": member("2", *second["b"].active)}, TASKS, {0}, Rules())
    assert set(gone["b"].active) == set(TASKS)


def test_standbys_run_on_other_instances_and_take_over() -> None:
    members = {name: member(name) for name in "abc"}
    shares = assign(members, TASKS, {0}, Rules(standby_replicas=1))
    for share in shares.values():
        assert not set(share.active) & set(share.standby)
    assert sorted(task for share in shares.values() for task in share.standby) == TASKS
    lost = shares.pop("a")
    after = {
        name: member(name, *share.active, progress=dict.fromkeys([*share.active, *share.standby], 50_000))
        for name, share in shares.items()
    }
    for task in lost.active:
        (heir,) = [name for name, share in shares.items() if task in share.standby]
        assert task in assign(after, TASKS, {0}, Rules(standby_replicas=1))[heir].active


def test_a_member_without_the_state_warms_up_first() -> None:
    progress = dict.fromkeys(TASKS, 1_000_000)
    members = {"old": member("1", *TASKS, progress=progress), "new": member("2")}
    shares = assign(members, TASKS, {0}, Rules(acceptable_lag=100, max_warmups=1))
    assert shares["old"].active == TASKS
    assert len(shares["new"].warmup) == 1
    (warm,) = shares["new"].warmup
    members["new"] = member("2", progress={warm: 999_950})
    shares = assign(members, TASKS, {0}, Rules(acceptable_lag=100, max_warmups=1))
    assert warm in shares["new"].active


def test_user_data_round_trips() -> None:
    state = member("1", *TASKS, host="h:1", transactional_id="t", progress={TASKS[0]: 5}, tags={"zone": "a"})
    assert decode_state(encode_state(state)) == state
    members = {"a": state, "b": member("2")}
    shares = assign(members, TASKS, {0}, Rules())
    assigned = decode_assigned(encode_assigned("a", shares, members))
    assert assigned.share == shares["a"]
    assert assigned.members["a"].host == "h:1"


def laid_out(builder: StreamsBuilder, **counts: int) -> Layout:
    return plan_layout(builder.build(), CONFIG, counts)


def test_internal_topics_inherit_the_partition_count_of_their_source() -> None:
    builder = StreamsBuilder()
    builder.stream("in").group_by(lambda key, value: value).count(Materialized(name="n")).to_stream().to("out")
    layout = laid_out(builder, **{"in": 3, "out": 1})
    assert {name: topic.partitions for name, topic in layout.internal.items()} == {
        "app-n-repartition": 3,
        "app-n-changelog": 3,
    }
    assert layout.stateful == {1}
    assert len(layout.inputs) == 6


def test_a_stream_that_is_joined_has_the_partitions_of_the_table() -> None:
    builder = StreamsBuilder()
    table = builder.table("table")
    builder.stream("in").select_key(lambda key, value: value).join(table, lambda one, other: one).to("out")
    layout = laid_out(builder, **{"in": 5, "table": 2})
    assert [topic.partitions for name, topic in layout.internal.items() if name.endswith("-repartition")] == [2]


def own_topics(layout: Layout) -> list[int]:
    return [topic.partitions for name, topic in sorted(layout.internal.items()) if name.endswith("-repartition")]


def test_a_stream_with_new_keys_can_be_joined_twice() -> None:
    builder = StreamsBuilder()
    stream = builder.stream("in").select_key(lambda key, value: value)
    for topic in ("one", "two"):
        stream.join(builder.table(topic), max).to("out")
    assert own_topics(laid_out(builder, **{"in": 5, "one": 2, "two": 2})) == [2]


def test_joins_that_share_a_topic_agree_on_its_partitions() -> None:
    builder = StreamsBuilder()
    shared = builder.stream("in").repartition(name="shared")
    shared.join(builder.table("table"), max)
    shared.join(builder.stream("wide").repartition(name="wide"), max, JoinWindows(10))
    assert own_topics(laid_out(builder, **{"in": 1, "table": 2, "wide": 5})) == [2, 2]


def test_rekeyed_streams_are_copartitioned_in_a_cogroup() -> None:
    builder = StreamsBuilder()
    one, two = (builder.stream(topic).group_by(lambda key, value: value) for topic in ("one", "two"))
    one.cogroup(max).cogroup(two, max).cogroup(builder.stream("three").group_by_key(), max).aggregate(str)
    assert own_topics(laid_out(builder, one=1, two=5, three=3)) == [3, 3]


@pytest.mark.parametrize("downstream", ["suppress", "cogroup"])
def test_a_join_after_any_table_checks_the_partitions(downstream: str) -> None:
    builder = StreamsBuilder()
    if downstream == "suppress":
        table = builder.table("in").suppress(Suppressed.until_time_limit(10))
    else:
        table = builder.stream("in").group_by_key().cogroup(max).aggregate(str)
    table.join(builder.table("table"), max)
    with pytest.raises(TopologyError, match="in has 5, table has 2"):
        laid_out(builder, **{"in": 5, "table": 2})


def test_missing_or_mismatched_topics_are_reported() -> None:
    builder = StreamsBuilder()
    builder.stream("in", name="reader").to("out")
    with pytest.raises(StreamsError, match="reader reads topic in, which does not exist"):
        laid_out(builder)
    builder = StreamsBuilder()
    builder.stream("in").join(builder.table("table"), lambda one, other: one).to("out")
    with pytest.raises(TopologyError, match="in has 5, table has 2"):
        laid_out(builder, **{"in": 5, "table": 2})


def test_patterns_find_their_topics() -> None:
    builder = StreamsBuilder()
    builder.stream(pattern="in-.*").to("out")
    layout = laid_out(builder, **{"in-a": 1, "in-b": 2, "out": 1})
    assert layout.topics == ["in-a", "in-b"]


def test_stream_times_are_stored_in_offset_metadata() -> None:
    times = {"in": 5, "other": 7, "node/time": 9}
    text = encode_times(["in"], times)[0]["in"]
    assert decode_times("in", text) == {"in": 5, "node/time": 9}
    assert decode_times("in", "AQAAAAAAAAAF") == {"in": 5}  # the format of Kafka Streams before 3.5
    assert decode_times("in", "something else") == {}


@pytest.mark.parametrize("stores", [30, 70, 200, 5_000])
def test_the_clocks_and_markers_of_many_stores_fit_the_offset_metadata(stores: int) -> None:
    names = [f"KSTREAM-AGGREGATE-{number:010}" for number in range(stores)]
    clocks = {f"{name}/{clock}": 1_800_000_000_000 + n for n, name in enumerate(names) for clock in ("time", "closed")}
    markers = {window_marker(name): 60_000 for name in names}
    markers |= dict(changelog_marker("cluster", name, uuid.uuid5(uuid.NAMESPACE_DNS, name)) for name in names)
    metadata, parts = encode_times(["in"], {"in": 5} | clocks | markers)
    text = metadata["in"]
    assert max(map(len, [text, *parts])) <= 4096
    assert part_count(text) == len(parts)
    assert bool(parts) == (stores > 70)
    if parts:
        assert with_parts(text, parts[:-1]) is None
        text = with_parts(text, parts) or ""
    assert decode_times("in", text) == {"in": 5} | clocks | markers
