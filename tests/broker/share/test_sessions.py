"""Share sessions: epochs, partitions, and ownership."""

from __future__ import annotations

import uuid
from collections.abc import Iterable
from typing import Any

import pytest

from ottla.broker.share.core.sessions import EPOCH_MAX, SessionKey, ShareSession, ShareSessions
from ottla.errors import ErrorCode, KafkaError

TOPIC = uuid.UUID(int=1)
KEY = SessionKey("g", "m")


def fetch(sessions: ShareSessions, epoch: int, *wanted: int, key: SessionKey = KEY, **fields: Any) -> ShareSession:
    given = {"connection_id": 1, "owner": "a", "forgotten": (), "acknowledges": False, "partitions_max": 5} | fields
    given["forgotten"] = [(TOPIC, i) for i in given["forgotten"]]
    return sessions.fetch(key, epoch, wanted=[(TOPIC, i) for i in wanted], **given)


def rejection(sessions: ShareSessions, epoch: int, *, wanted: Iterable[int] = (), **fields: Any) -> ErrorCode:
    with pytest.raises(KafkaError) as rejected:
        fetch(sessions, epoch, *wanted, **fields)
    return rejected.value.code


def test_a_session_advances_epoch_by_epoch() -> None:
    sessions = ShareSessions(10)
    assert rejection(sessions, 1) is ErrorCode.SHARE_SESSION_NOT_FOUND
    assert rejection(sessions, 0, acknowledges=True) is ErrorCode.INVALID_REQUEST
    session = fetch(sessions, 0, 1, 2)
    assert fetch(sessions, 1, 3, forgotten=(1,)) is session
    assert list(session.partitions) == [(TOPIC, 2), (TOPIC, 3)]
    for wrong in (1, 3, -2):
        assert rejection(sessions, wrong) is ErrorCode.INVALID_SHARE_SESSION_EPOCH
    assert sessions.acknowledge(KEY, 2) is session
    assert rejection(sessions, 2) is ErrorCode.INVALID_SHARE_SESSION_EPOCH
    fetch(sessions, 3)
    session.epoch = EPOCH_MAX
    fetch(sessions, EPOCH_MAX)
    assert session.epoch == 1


def test_the_first_request_of_a_session_cannot_acknowledge() -> None:
    with pytest.raises(KafkaError) as rejected:
        ShareSessions(10).acknowledge(KEY, 0)
    assert rejected.value.code is ErrorCode.INVALID_SHARE_SESSION_EPOCH


def test_the_last_request_changes_nothing() -> None:
    sessions = ShareSessions(10)
    session = fetch(sessions, 0, 1)
    assert fetch(sessions, -1, 2) is session
    assert list(session.partitions) == [(TOPIC, 1)]
    sessions.end(KEY)
    assert rejection(sessions, -1) is ErrorCode.SHARE_SESSION_NOT_FOUND


def test_sessions_end_with_their_connection() -> None:
    sessions = ShareSessions(10)
    other = SessionKey("g", "n")
    fetch(sessions, 0, connection_id=1)
    fetch(sessions, 0, key=other, connection_id=1)
    fetch(sessions, 0, connection_id=2)
    assert sessions.on_connection_closed(1) == [other], "the first has moved to another connection"
    assert len(sessions) == 1
    assert sessions.has_group("g")
    assert sessions.on_connection_closed(1) == []
    assert sessions.on_connection_closed(2) == [KEY]
    assert not sessions.has_group("g")


def test_the_number_of_sessions_is_limited() -> None:
    sessions = ShareSessions(1)
    fetch(sessions, 0)
    fetch(sessions, 0)
    assert rejection(sessions, 0, key=SessionKey("g", "n")) is ErrorCode.SHARE_SESSION_LIMIT_REACHED
    sessions.end(KEY)
    fetch(sessions, 0, key=SessionKey("g", "n"))


def test_the_partitions_of_a_session_are_limited() -> None:
    sessions = ShareSessions(10)
    assert rejection(sessions, 0, wanted=range(6)) is ErrorCode.INVALID_REQUEST
    session = fetch(sessions, 0, 0, 1, 2, 3)
    assert rejection(sessions, 1, wanted=(4, 5)) is ErrorCode.INVALID_REQUEST
    fetch(sessions, 1, 0, 1, 2, 4, forgotten=(0,))
    assert len(session.partitions) == 4


def test_acknowledgements_between_fetches_skip_no_partition() -> None:
    sessions = ShareSessions(10)
    session, firsts = fetch(sessions, 0, 0, 1), []
    for _ in range(4):
        firsts.append(session.rotated()[0][1])
        sessions.acknowledge(KEY, session.epoch)
        fetch(sessions, session.epoch)
    assert firsts == [0, 1, 0, 1]


def test_partitions_are_served_round_robin() -> None:
    sessions = ShareSessions(10)
    session = fetch(sessions, 0, 0, 1, 2)
    firsts = []
    for epoch in range(1, 7):
        firsts.append(session.rotated()[0][1])
        assert sorted(session.rotated()) == [(TOPIC, i) for i in range(3)]
        fetch(sessions, epoch)
    assert firsts == [0, 1, 2, 0, 1, 2]


def test_one_principal_cannot_keep_all_sessions() -> None:
    sessions = ShareSessions(4)
    displaced: list[SessionKey] = []
    sessions.on_displaced = displaced.append
    keys = [SessionKey("g", str(number)) for number in range(7)]
    for key, owner in zip(keys[:6], "aaaabb", strict=True):
        fetch(sessions, 0, 1, key=key, owner=owner)
    for owner in "ab":
        assert rejection(sessions, 0, key=keys[6], owner=owner) is ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert displaced == keys[:2]
    assert rejection(sessions, 1, key=keys[0]) is ErrorCode.SHARE_SESSION_NOT_FOUND


def test_the_partitions_of_all_sessions_are_bounded_and_divided_between_principals() -> None:
    sessions = ShareSessions(10, total_partitions_max=6)
    second, third = SessionKey("g", "second"), SessionKey("g", "third")
    fetch(sessions, 0, 1, 2, 3)
    fetch(sessions, 0, 1, 2, key=second)
    assert rejection(sessions, 0, wanted=(1, 2), key=third) is ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert rejection(sessions, 1, wanted=(4, 5)) is ErrorCode.SHARE_SESSION_LIMIT_REACHED
    fetch(sessions, 1, forgotten=(3,))
    fetch(sessions, 2, 4, 5)
    assert len(sessions) == 2
    fetch(sessions, 0, 1, 2, key=third, owner="b")
    assert sessions.get(KEY) is None
    fetch(sessions, 1, 3, 4, key=second)
    assert len(sessions) == 2
