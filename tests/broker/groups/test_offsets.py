"""Committing, fetching, deleting and expiring offsets, and the removal of groups without offsets."""

from __future__ import annotations

import uuid

import pytest
from msgspec.structs import astuple

from ottla._protocol.messages.offset_fetch import OffsetFetchRequestGroup, OffsetFetchRequestTopics
from ottla.broker.coordinator.core.shard import LoadedRecord, TransactionMarker
from ottla.broker.groups.core import records
from ottla.broker.groups.core.config import SEVEN_DAYS_MS, GroupConfig
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.errors import ErrorCode
from tests.broker.groups.group_fakes import image_of
from tests.kit.groups.context import (
    GROUP,
    SESSION_MS,
    WALL_START_MS,
    GroupContext,
    protocols,
    subscription,
)

T0 = ("topic", 0)
OLD, NEW = uuid.UUID(int=1), uuid.UUID(int=2)
CHECK_MS = GroupConfig().offsets_retention_check_interval_ms


def test_a_group_id_that_does_not_fit_in_a_record_key_is_rejected() -> None:
    group, longest = GroupContext(), "é" * 16_383 + "g"
    assert group.commit_offsets({T0: 5}, group_id=longest + "g") == {ErrorCode.INVALID_GROUP_ID}
    assert group.join(group_id=longest + "g").error_code is ErrorCode.INVALID_GROUP_ID
    assert (group.log, group.machine.table.groups) == ([], {})
    assert group.commit_offsets({T0: 5}, group_id=longest) == {ErrorCode.NONE}
    assert group.restarted().fetch_offsets(T0, group_id=longest) == {T0: 5}


def test_an_unchanged_offset_is_renewed_before_it_expires() -> None:
    group = GroupContext()
    for _ in range(300):  # one and a half retention periods
        assert group.commit_offsets({T0: 5}, skips_repeats=True) == {ErrorCode.NONE}
        group.advance(SEVEN_DAYS_MS // 200)
        assert group.fetch_offsets() == {T0: 5}
    assert len(group.log) == 150
    assert group.restarted().fetch_offsets() == {T0: 5}


def test_a_client_without_group_membership_may_commit_offsets() -> None:
    group = GroupContext()
    assert group.commit_offsets({T0: 5}) == {ErrorCode.NONE}
    assert group.fetch_offsets(T0, ("topic", 1)) == {T0: 5, ("topic", 1): -1}
    assert group.state() == "Empty"
    assert group.restarted().fetch_offsets() == {T0: 5}


@pytest.mark.parametrize(("version", "error"), [(8, ErrorCode.ILLEGAL_GENERATION), (9, ErrorCode.GROUP_ID_NOT_FOUND)])
def test_a_generation_of_an_unknown_group_is_rejected(version: int, error: ErrorCode) -> None:
    assert GroupContext().commit_offsets({T0: 5}, generation_id=1, member_id="m", version=version) == {error}


def test_a_group_with_members_accepts_commits_only_from_its_generation() -> None:
    group = GroupContext()
    generation, (leader,) = group.stable_group(1)
    assert group.commit_offsets({T0: 5}) == {ErrorCode.UNKNOWN_MEMBER_ID}
    assert group.commit_offsets({T0: 5}, member_id=leader) == {ErrorCode.ILLEGAL_GENERATION}
    assert group.commit_offsets({T0: 5}, member_id="other", generation_id=generation) == {ErrorCode.UNKNOWN_MEMBER_ID}
    assert group.commit_offsets({T0: 5}, member_id=leader, generation_id=generation) == {ErrorCode.NONE}


def test_a_member_that_knows_its_generation_but_not_its_assignment_cannot_commit() -> None:
    group = GroupContext()
    member_id, joining = group.begin_joining()
    group.advance(0)
    generation = group.reply_to(joining).generation_id
    error = group.commit_offsets({T0: 5}, member_id=member_id, generation_id=generation)
    assert error == {ErrorCode.REBALANCE_IN_PROGRESS}


def test_committing_renews_the_session_during_the_join_phase_too() -> None:
    group = GroupContext()
    generation, (leader, other) = group.stable_group(2)
    group.begin_join(leader)
    for _ in range(2):
        group.advance(SESSION_MS - 1)
        error = group.commit_offsets({T0: 5}, member_id=other, generation_id=generation)
        assert error == {ErrorCode.NONE}


@pytest.mark.parametrize(
    ("metadata", "fits"),
    [
        ("x" * 4096, True),
        ("x" * 4097, False),
        ("é" * 4096, True),
        ("\U0001f600" * 2048, True),
        ("\U0001f600" * 2049, False),
    ],
)
def test_metadata_length_is_measured_as_in_java(metadata: str, fits: bool) -> None:
    error = GroupContext().commit_offsets({T0: 5}, metadata=metadata)
    assert error == {ErrorCode.NONE if fits else ErrorCode.OFFSET_METADATA_TOO_LARGE}


def test_an_offset_commit_is_visible_and_acknowledged_only_once_committed() -> None:
    group = GroupContext()
    group.commit_offsets({T0: 5})
    with group.holding_commits():
        token = group.begin_commit({T0: 6})
        stable = group.begin_fetch_stable(T0)
        assert group.is_parked(token)
        assert group.is_parked(stable)
        assert group.fetch_offsets(T0) == {T0: 5}
    group.reply_to(token)
    assert group.reply_to(stable).topics[0].partitions[0].committed_offset == 6
    assert group.fetch_offsets(T0) == {T0: 6}


def test_a_lost_commit_is_rolled_back() -> None:
    group = GroupContext()
    group.commit_offsets({T0: 5})
    group.holding = True
    tokens = [group.begin_commit({T0: 6}), group.begin_commit({("topic", 1): 1}, group_id="other")]
    group.lose_uncommitted()
    assert [group.error_of(t) for t in tokens] == [ErrorCode.KAFKA_STORAGE_ERROR] * 2
    assert group.fetch_offsets() == {T0: 5}
    assert group.begin_fetch_stable(T0) in group.replies
    assert "other" not in group.machine.table.groups


def test_a_rejected_append_changes_nothing() -> None:
    group = GroupContext()
    group.append_error = ErrorCode.KAFKA_STORAGE_ERROR
    assert group.error_of(group.begin_commit({T0: 6})) is ErrorCode.KAFKA_STORAGE_ERROR
    group.append_error = None
    assert group.fetch_offsets(T0) == {T0: -1}
    assert group.list() == {}


def test_offsets_of_topics_in_use_cannot_be_deleted() -> None:
    group = GroupContext()
    generation, (leader,) = group.stable_group(1)
    group.commit_offsets({T0: 5, ("old", 0): 6}, member_id=leader, generation_id=generation)
    response = group.delete_offsets(T0, ("old", 0))
    assert [t.partitions[0].error_code for t in response.topics] == [
        ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC,
        ErrorCode.NONE,
    ]
    assert group.fetch_offsets() == {T0: 5}


def test_offsets_of_a_non_consumer_group_are_deleted_only_when_it_is_empty() -> None:
    group = GroupContext()
    _, (leader,) = group.stable_group(1, protocol_type="connect", using=protocols(x=b""))
    assert group.delete_offsets(T0).error_code is ErrorCode.NON_EMPTY_GROUP
    group.leave(leader)
    assert group.delete_offsets(T0).error_code is ErrorCode.NONE
    assert group.delete_offsets(T0, group_id="unknown").error_code is ErrorCode.GROUP_ID_NOT_FOUND


def test_deleting_a_group_deletes_its_offsets() -> None:
    group = GroupContext()
    generation, (leader,) = group.stable_group(1)
    group.commit_offsets({T0: 5}, member_id=leader, generation_id=generation)
    assert group.delete_groups(GROUP, "unknown") == {
        GROUP: ErrorCode.NON_EMPTY_GROUP,
        "unknown": ErrorCode.GROUP_ID_NOT_FOUND,
    }
    group.leave(leader)
    assert group.delete_groups(GROUP) == {GROUP: ErrorCode.NONE}
    assert group.list() == {}
    assert group.restarted().durable() == ({}, {})


def test_a_lost_deletion_restores_the_group() -> None:
    group = GroupContext()
    _, (leader,) = group.stable_group(1)
    group.leave(leader)
    group.holding = True
    caller = group.caller(version=2)
    group.run(group.machine.directory.delete([GROUP], caller))
    assert GROUP not in group.machine.table.groups
    group.lose_uncommitted()
    assert group.error_of(caller.token) is ErrorCode.KAFKA_STORAGE_ERROR
    assert group.machine.table.groups[GROUP].generation_id == 2


def test_offsets_and_group_expire_one_retention_period_after_the_group_became_empty() -> None:
    group = GroupContext()
    generation, (leader,) = group.stable_group(1, session_ms=1_800_000)
    group.commit_offsets({T0: 5}, member_id=leader, generation_id=generation)
    for _ in range(SEVEN_DAYS_MS // CHECK_MS + 1):
        group.advance(CHECK_MS)
        group.heartbeat(leader, generation)
    assert group.fetch_offsets() == {T0: 5}
    group.leave(leader)
    group.advance(SEVEN_DAYS_MS - CHECK_MS)
    assert group.fetch_offsets() == {T0: 5}
    group.advance(2 * CHECK_MS)
    assert group.fetch_offsets() == {}
    assert group.list() == {}
    assert group.restarted().durable() == ({}, {})


def test_offsets_of_unsubscribed_topics_expire_in_an_active_group() -> None:
    group = GroupContext(config=GroupConfig(offsets_retention_ms=CHECK_MS))
    generation, (leader,) = group.stable_group(1, session_ms=1_800_000)
    group.commit_offsets({T0: 5, ("old", 0): 6}, member_id=leader, generation_id=generation)
    group.advance(CHECK_MS)
    assert group.fetch_offsets() == {T0: 5}


@pytest.mark.parametrize("protocol_type", ["connect", "consumer"])
def test_nothing_expires_in_an_active_group_with_unknown_subscriptions(protocol_type: str) -> None:
    """This test and the next match Apache Kafka 4.3.1 with a retention of one minute."""
    group = GroupContext(config=GroupConfig(offsets_retention_ms=CHECK_MS))
    unreadable = protocols(any=b"?")
    generation, (leader,) = group.stable_group(1, session_ms=1_800_000, using=unreadable, protocol_type=protocol_type)
    group.commit_offsets({T0: 5}, member_id=leader, generation_id=generation)
    group.advance(2 * CHECK_MS)
    assert group.fetch_offsets() == {T0: 5}
    group.leave(leader)
    group.advance(CHECK_MS)
    assert group.fetch_offsets() == {}


def test_offsets_that_are_set_for_an_empty_group_expire_with_the_others() -> None:
    group = GroupContext(config=GroupConfig(offsets_retention_ms=3 * CHECK_MS))
    generation, (leader,) = group.stable_group(1)
    group.commit_offsets({T0: 5}, member_id=leader, generation_id=generation)
    group.leave(leader)
    group.advance(2 * CHECK_MS)
    group.commit_offsets({T0: 3, ("topic", 1): 5})
    group.advance(CHECK_MS - 1)
    assert group.fetch_offsets() == {T0: 3, ("topic", 1): 5}
    group.advance(1)
    assert group.fetch_offsets() == {}


def test_offsets_without_a_group_expire_after_their_commit() -> None:
    group = GroupContext()
    group.commit_offsets({T0: 5})
    group.advance(SEVEN_DAYS_MS // 2)
    group.commit_offsets({("topic", 1): 5})
    group.advance(SEVEN_DAYS_MS // 2 + CHECK_MS)
    assert group.fetch_offsets() == {("topic", 1): 5}


def test_old_clients_may_request_a_custom_retention() -> None:
    group = GroupContext()
    group.commit_offsets({T0: 5}, retention_ms=CHECK_MS - 1, version=4)
    group.advance(CHECK_MS)
    assert group.fetch_offsets() == {}


def test_an_empty_group_without_offsets_is_removed_unless_a_member_is_pending() -> None:
    group = GroupContext()
    member_id = group.request_member_id(session_ms=1_800_000)
    group.advance(CHECK_MS)
    assert group.list() == {GROUP: "Empty"}
    group.leave(member_id)
    group.advance(CHECK_MS)
    assert group.list() == {}


def test_offsets_are_deleted_with_their_topics() -> None:
    group = GroupContext()
    group.machine.follow(Topics(image_of({"topic": (NEW, 2)})))
    group.commit_offsets({T0: 5, ("topic", 1): 6}, topic_id=OLD)
    group.commit_offsets({("other", 0): 7})
    group.commit_offsets({T0: 8}, group_id="second")
    group.commit_offsets({T0: 9}, group_id="third", topic_id=NEW)
    group.run(group.machine.on_topics_deleted({"topic": OLD}))
    assert group.fetch_offsets() == {("other", 0): 7}
    assert len(group.machine.table.offsets.items(GROUP)) == 1
    assert group.fetch_offsets(group_id="second") == {}
    assert group.fetch_offsets(group_id="third") == {T0: 9}


def test_offsets_of_an_earlier_topic_of_the_same_name_are_ignored() -> None:
    group = GroupContext()
    group.commit_offsets({T0: 5}, topic_id=OLD)
    for wanted, offset in ((OLD, 5), (NEW, -1), (None, 5)):
        request = OffsetFetchRequestGroup(
            group_id=GROUP,
            topics=(OffsetFetchRequestTopics(name="topic", partition_indexes=(0,), topic_id=wanted),),
        )
        assert group.machine.offsets.fetch(request).topics[0].partitions[0].committed_offset == offset


def test_group_state_and_type_filters_are_case_insensitive() -> None:
    group = GroupContext()
    group.stable_group(1)
    group.commit_offsets({T0: 5}, group_id="simple")
    assert group.list() == {GROUP: "Stable", "simple": "Empty"}
    assert group.list(states=["sTABLE"]) == {GROUP: "Stable"}
    assert group.list(states=["Dead"], types=["Classic"]) == {}
    assert group.list(types=["classic"]) == group.list()
    assert group.list(types=["consumer"]) == {}


def test_records_of_other_types_are_counted_and_ignored() -> None:
    group = GroupContext()
    for key in (b"\0\x12rest", b"\0\x12more", b"\x77\x77"):
        group.machine.replay(LoadedRecord(0, key, b"\0\0"))
    group.machine.replay(LoadedRecord(0, b"\0\1", b"\0\0"))
    assert group.machine.load_report() == {
        "groups": 0,
        "ignored_kind_18": 2,
        "ignored_kind_30583": 1,
        "malformed": 1,
    }


class TestTransactions:
    """Offsets committed in transactions, as another broker may have left them in the log."""

    @staticmethod
    def begun(group: GroupContext, offset: int = 9) -> None:
        value = records.OffsetCommitValue(offset, commit_timestamp_ms=WALL_START_MS)
        record = records.offset_commit(GROUP, "topic", 0, value)
        group.machine.replay(LoadedRecord(len(group.log), record.key, record.value, 42))

    def test_an_open_transaction_makes_offsets_unstable(self) -> None:
        group = GroupContext()
        group.commit_offsets({T0: 5})
        self.begun(group)
        unstable = group.reply_to(group.begin_fetch_stable(T0, ("topic", 1))).topics
        assert [t.partitions[0].error_code for t in unstable] == [ErrorCode.UNSTABLE_OFFSET_COMMIT, ErrorCode.NONE]
        assert group.fetch_offsets(T0) == {T0: 5}

    @pytest.mark.parametrize(("commit", "offset"), [(True, 9), (False, 5)])
    def test_ending_a_transaction_keeps_or_drops_its_offsets(self, commit: bool, offset: int) -> None:
        group = GroupContext()
        group.commit_offsets({T0: 5})
        self.begun(group)
        group.machine.replay_marker(TransactionMarker(len(group.log) + 1, 42, commit))
        group.machine.commit(len(group.log) + 2)
        assert group.fetch_offsets(T0) == {T0: offset}
        assert group.reply_to(group.begin_fetch_stable(T0)).topics[0].partitions[0].committed_offset == offset

    def test_a_later_non_transactional_commit_wins(self) -> None:
        group = GroupContext()
        self.begun(group)
        group.log += [records.offset_commit_tombstone("x", "x", 0)]
        group.machine.replay(
            LoadedRecord(1, *astuple(records.offset_commit(GROUP, "topic", 0, records.OffsetCommitValue(11)))[:2])
        )
        group.machine.replay_marker(TransactionMarker(2, 42, True))
        group.machine.commit(3)
        assert group.fetch_offsets(T0) == {T0: 11}


def test_an_unparsable_subscription_protects_every_topic() -> None:
    group = GroupContext()
    generation, (leader,) = group.stable_group(1, using=protocols(range=b"\x7f"))
    group.commit_offsets({T0: 5}, member_id=leader, generation_id=generation)
    assert group.delete_offsets(T0).topics[0].partitions[0].error_code is ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    again = group.begin_join(leader, using=protocols(range=subscription("other")))
    group.sync(leader, group.reply_to(again).generation_id, {})
    assert group.delete_offsets(T0).topics[0].partitions[0].error_code is ErrorCode.NONE
