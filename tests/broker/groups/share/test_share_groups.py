"""Share groups: records against Kafka's bytes, membership, state initialization and deletion, and descriptions."""

from __future__ import annotations

import json
import uuid
from base64 import urlsafe_b64decode
from pathlib import Path
from typing import Any, Final

import pytest

from ottla._protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
)
from ottla.broker.coordinator.core.record_schema import RecordContent
from ottla.broker.coordinator.core.timeline import Timeline
from ottla.broker.groups.core import records
from ottla.broker.groups.share.core.admin import AlteredOffsets, StateDeletion
from ottla.broker.groups.share.core.group import NamedSet, ShareGroup, ShareMember, StatePartitions
from ottla.broker.groups.share.core.records import ShareGroupKey, ShareMemberMetadataValue
from ottla.errors import ErrorCode
from tests.kit.groups.context import GROUP
from tests.kit.groups.sharers import ShareContext

GOLDEN: Final = Path(__file__).parents[3] / "golden" / "share_group_state" / "groups-4.3.1.jsonl"
TOPIC: Final = uuid.UUID(bytes=urlsafe_b64decode("MkU3OEVBNTcwNTJENDM2Qg=="))
MEMBER: Final = ShareMember(
    member_id="m",
    metadata=ShareMemberMetadataValue(rack_id="r", client_id="c", client_host="/h", subscribed_topic_names=("a", "b")),
    member_epoch=3,
    previous_member_epoch=2,
    assigned={TOPIC: frozenset({1})},
)
BLANK: Final = ShareGroup("g", Timeline())
EXPECTED: Final = {
    "member": BLANK.metadata_record(MEMBER),
    "epoch": BLANK.epoch_record(4, -5),
    "target_epoch": BLANK.target_records({}, 4, 1_700_000_000_000)[0],
    "target": BLANK.target_record("m", MEMBER.assigned),
    "assignment": BLANK.assignment_record(MEMBER),
    "states": StatePartitions(
        {TOPIC: NamedSet("a", frozenset({1}))}, {TOPIC: NamedSet("a", frozenset({0}))}, {TOPIC: "b"}
    ).record("g"),
    "gone": BLANK.group_record(ShareGroupKey, None),
}


@pytest.mark.parametrize("row", [json.loads(line) for line in GOLDEN.read_text().splitlines()], ids=lambda r: r["name"])
def test_records_match_kafka(row: dict[str, Any]) -> None:
    ours = EXPECTED[row["name"]]
    assert (ours.key.hex(), None if ours.value is None else ours.value.hex()) == (row["key"], row["value"])
    decoded = records.decode(ours.key, ours.value)
    assert isinstance(decoded, RecordContent)
    assert decoded == ours.content


def begun(topics: dict[str, int] | None = None, *members: str) -> ShareContext:
    """A group whose partitions have states, with members at their targets."""
    context = ShareContext(topics=topics)
    for member_id in members or ("a",):
        context.enter(member_id, tuple(context.image.topic_ids))
    context.respond_to_pending()
    for member_id in members or ("a",):
        context.enter(member_id, tuple(context.image.topic_ids))
    return context


def partitions(context: ShareContext, member_id: str) -> set[int]:
    group = context.machine.table.shares.get(GROUP)
    member = None if group is None else group.members.get(member_id)
    return set() if member is None else {p for found in member.assigned.values() for p in found}


def test_partitions_are_assigned_once_their_states_are_initialized() -> None:
    context = ShareContext()
    response = context.enter("a")
    assert (response.member_epoch, context.assigned(response)) == (2, {})
    assert context.states() == ({"topic": {0, 1, 2, 3}}, {}, set())
    (requested,) = context.respond_to_pending()
    assert (requested.group_id, requested.state_epoch) == (GROUP, 2)
    assert context.states() == ({}, {"topic": {0, 1, 2, 3}}, set())
    response = context.beat("a", 2)
    assert (response.member_epoch, context.assigned(response)) == (3, {"topic": (0, 1, 2, 3)})
    assert context.beat("a", 3).assignment is None
    assert context.machine.share_heartbeats.take_initializations() == []


def test_a_failed_state_initialization_is_retried() -> None:
    context = ShareContext()
    context.enter("a")
    assert context.respond_to_pending(fails=True)
    assert context.states() == ({}, {}, set())
    context.beat("a", 2)
    assert context.respond_to_pending()
    assert context.beat("a", 2).member_epoch == 3


def test_an_initialization_without_a_response_is_retried_after_a_delay_or_a_restart() -> None:
    context = ShareContext()
    context.enter("a")
    assert len(context.machine.share_heartbeats.take_initializations()) == 1
    context.beat("a", 2)
    assert context.machine.share_heartbeats.take_initializations() == []
    context.advance(30_000)
    context.beat("a", 2)
    assert len(context.machine.share_heartbeats.take_initializations()) == 1
    other = context.restarted()
    other.beat("a", 2)
    assert len(other.machine.share_heartbeats.take_initializations()) == 1


def test_a_topic_that_grows_gets_more_states() -> None:
    context = begun({"topic": 2})
    context.set_topics({"topic": 3})
    context.beat("a", 3)
    (requested,) = context.respond_to_pending()
    assert [set(topic.partitions) for topic in requested.topics.values()] == [{2}]
    context.enter("a")
    assert partitions(context, "a") == {0, 1, 2}


def test_more_members_than_partitions_share_them() -> None:
    context = begun({"topic": 2}, "a", "b", "c")
    for member_id in ("a", "b", "c"):
        context.enter(member_id)
    each = [partitions(context, member_id) for member_id in ("a", "b", "c")]
    assert set.union(*each) == {0, 1}
    assert all(each)


def test_invalid_epochs_are_fenced() -> None:
    context = begun()
    assert context.beat("a", 2).error_code is ErrorCode.NONE, "the response with the new epoch may have been lost"
    assert context.beat("a", 1).error_code is ErrorCode.FENCED_MEMBER_EPOCH
    assert context.beat("a", 4).error_code is ErrorCode.FENCED_MEMBER_EPOCH
    assert context.beat("b", 3).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    assert context.beat("a", 3, group_id="other").error_code is ErrorCode.GROUP_ID_NOT_FOUND


def test_members_that_time_out_together_are_removed_together() -> None:
    context = begun({"topic": 4}, "a", "b", "c")
    context.advance(20_000)
    context.enter("c")
    appends = context.appends
    context.advance(30_000)
    group = context.machine.table.shares.get(GROUP)
    assert group is not None
    assert [member_id for member_id, _ in group.members.items()] == ["c"]
    assert context.appends == appends + 1
    context.enter("c")
    assert partitions(context, "c") == {0, 1, 2, 3}


def test_a_restart_gives_every_member_a_full_session() -> None:
    context = begun()
    context.advance(40_000)
    other = context.restarted()
    other.advance(40_000)
    assert other.beat("a", 3).error_code is ErrorCode.NONE
    other.advance(45_000)
    last = other.machine.history.of_group(GROUP)[-1]
    assert (last.member_id, last.change, last.waited_ms) == ("a", "session_timeout", 45_000)
    assert other.beat("a", 3).error_code is ErrorCode.UNKNOWN_MEMBER_ID


def test_replaying_the_log_restores_the_state() -> None:
    context = begun({"topic": 3, "more": 1}, "a", "b")
    context.beat("a", -1)
    assert context.restarted().durable() == context.durable()


def test_a_full_group_rejects_new_members() -> None:
    context = ShareContext()
    for i in range(context.config.share_group_max_size):
        assert context.enter(f"m{i}").error_code is ErrorCode.NONE
    assert context.enter("one more").error_code is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert context.enter("m0").error_code is ErrorCode.NONE


def test_states_are_deleted_with_their_topic() -> None:
    context = begun({"topic": 2, "other": 1})
    context.set_topics({"other": 1})
    assert context.states() == ({}, {"other": {0}}, set())


def alter(context: ShareContext, **offsets: int) -> AlteredOffsets:
    caller = context.caller(version=0)
    topics = tuple(
        AlterShareGroupOffsetsRequestTopic(
            topic_name=topic,
            partitions=(AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=offset),),
        )
        for topic, offset in offsets.items()
    )
    request = AlterShareGroupOffsetsRequest(group_id=GROUP, topics=topics)
    context.run(context.machine.share_states.alter(request, caller))
    moved = context.reply_to(caller.token)
    assert isinstance(moved, AlteredOffsets)
    return moved


def delete_offsets(context: ShareContext, *topics: str) -> StateDeletion:
    caller = context.caller(version=0)
    context.run(context.machine.share_states.begin_offset_deletion(GROUP, topics, caller))
    deletion = context.reply_to(caller.token)
    assert isinstance(deletion, StateDeletion)
    return deletion


def test_offsets_can_be_altered_only_for_an_empty_group() -> None:
    context = begun()
    assert alter(context, topic=3).response.error_code is ErrorCode.NON_EMPTY_GROUP
    context.beat("a", -1)
    moved = alter(context, topic=3, nowhere=1)
    assert moved.offsets == {context.topic_id("topic"): {0: 3}}
    assert moved.state_epoch == 4
    codes = [p.error_code for topic in moved.response.responses for p in topic.partitions]
    assert codes == [ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert context.states()[0] == {"topic": {0}}


def test_altering_offsets_creates_the_group() -> None:
    context = ShareContext()
    alter(context, topic=3)
    assert context.machine.share_states.describe(GROUP).group_state == "Empty"
    assert context.restarted().machine.share_states.describe(GROUP).group_state == "Empty"


def test_states_are_deleted_in_two_steps() -> None:
    context = begun({"topic": 2, "other": 1})
    assert delete_offsets(context, "topic").error is ErrorCode.NON_EMPTY_GROUP
    context.beat("a", -1)
    deletion = delete_offsets(context, "topic", "nowhere")
    assert {topic.name for topic in deletion.topics.values()} == {"topic"}
    assert [topic.error_code for topic in deletion.rejected] == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert context.states() == ({}, {"other": {0}}, {"topic"})
    assert {topic.name for topic in delete_offsets(context, "topic").topics.values()} == {"topic"}, (
        "the first try may have failed"
    )
    caller = context.caller(version=0)
    context.run(context.machine.share_states.end_offset_deletion(GROUP, deletion.topics.keys(), caller))
    assert context.states() == ({}, {"other": {0}}, set())
    assert not delete_offsets(context, "topic").topics


def test_deleted_states_are_reinitialized_when_a_member_returns() -> None:
    context = begun({"topic": 1})
    context.beat("a", -1)
    delete_offsets(context, "topic")
    context.enter("a")
    assert context.states() == ({"topic": {0}}, {}, set())


def test_deleting_a_group_leaves_nothing() -> None:
    context = begun()
    caller = context.caller(version=0)
    context.run(context.machine.share_states.begin_deletion(GROUP, caller))
    rejected = context.reply_to(caller.token)
    assert isinstance(rejected, StateDeletion)
    assert rejected.error is ErrorCode.NON_EMPTY_GROUP
    context.beat("a", -1)
    caller = context.caller(version=0)
    context.run(context.machine.share_states.begin_deletion(GROUP, caller))
    deletion = context.reply_to(caller.token)
    assert isinstance(deletion, StateDeletion)
    assert [set(topic.partitions) for topic in deletion.topics.values()] == [{0, 1, 2, 3}]
    caller = context.caller(version=0)
    context.run(context.machine.directory.delete([GROUP], caller))
    assert context.machine.table.shares.get(GROUP) is None
    assert context.restarted().machine.table.shares.get(GROUP) is None


def test_all_group_types_share_one_namespace() -> None:
    context = begun()
    assert [group.group_type for group in context.machine.directory.list((), ())] == ["share"]
    assert context.machine.directory.list(("stable",), ("share",))
    assert not context.machine.directory.list(("empty",), ())
    assert context.join("").error_code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert context.machine.describe_consumers(GROUP).error_code is ErrorCode.GROUP_ID_NOT_FOUND
