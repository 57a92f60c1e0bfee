"""Rules that depend on a response's content, which the recorded answers of Kafka do not reach."""

from __future__ import annotations

import pytest

from ottla.errors import ErrorCode
from ottla.metadata.held_records import AccessControlEntryRecord
from ottla.protocol.messages import streams_group_describe as streams
from ottla.protocol.versions import ApiKey
from ottla.security.acl import NO_ID, Authorizer, Operation, PatternType, Permission, ResourceType
from ottla.security.authorization import Asked
from ottla.security.rules import rule_of


@pytest.mark.parametrize(
    ("topic", "code"), [("open", ErrorCode.NONE), ("hidden", ErrorCode.TOPIC_AUTHORIZATION_FAILED)]
)
def test_a_streams_group_does_not_reveal_topics(topic: str, code: ErrorCode) -> None:
    acls = [
        AccessControlEntryRecord(
            id=NO_ID,
            resource_type=kind,
            resource_name="open",
            pattern_type=PatternType.LITERAL,
            principal="User:ann",
            host="*",
            operation=Operation.DESCRIBE,
            permission_type=Permission.ALLOW,
        )
        for kind in (ResourceType.GROUP, ResourceType.TOPIC)
    ]
    authorizer = Authorizer(acls, super_users=frozenset(), allow_everyone_if_no_acl_found=False)
    asked = Asked(
        api=ApiKey.STREAMS_GROUP_DESCRIBE,
        version=0,
        principal="User:ann",
        host="127.0.0.1",
        authorizer=authorizer,
        topic_name=lambda _: None,
        exists=lambda _: True,
        creates_topics=False,
    )
    verdict = rule_of(asked.api)(asked, streams.StreamsGroupDescribeRequest(group_ids=("open",)))
    topology = streams.Topology(subtopologies=(streams.Subtopology(source_topics=(topic,)),))
    (group,) = verdict.finish(
        streams.StreamsGroupDescribeResponse(groups=(streams.DescribedGroup(group_id="open", topology=topology),))
    ).groups
    assert (group.group_id, group.error_code) == ("open", code)
    assert "hidden" not in repr(group)
