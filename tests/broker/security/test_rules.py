"""Rules that depend on a response's content, which Kafka's recorded responses do not cover."""

from __future__ import annotations

from uuid import UUID

import pytest

from ottla._auth.acl import Acl, Operation, PatternType, Permission, ResourceType
from ottla._protocol.messages import streams_group_describe as streams
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla._protocol.versions import ApiKey
from ottla.broker.security.core.authorization import AuthorizationContext
from ottla.broker.security.core.authorizer import Authorizer
from ottla.broker.security.core.rules import rule_of
from ottla.errors import ErrorCode


def by_ann(api: ApiKey, version: int) -> AuthorizationContext:
    """Return the context of Ann, who may describe the group and the topic `open`. The broker has no topics."""
    acls = [
        Acl(
            resource=kind,
            name="open",
            pattern=PatternType.LITERAL,
            principal="User:ann",
            host="*",
            operation=Operation.DESCRIBE,
            permission=Permission.ALLOW,
        )
        for kind in (ResourceType.GROUP, ResourceType.TOPIC)
    ]
    authorizer = Authorizer(acls, super_users=frozenset(), allow_everyone_if_no_acl_found=False)
    return AuthorizationContext(
        api=api,
        version=version,
        principal="User:ann",
        host="127.0.0.1",
        authorizer=authorizer,
        topic_name=lambda _: None,
        exists=lambda _: False,
        creates_topics=False,
    )


@pytest.mark.parametrize(
    ("topic", "code"), [("open", ErrorCode.NONE), ("hidden", ErrorCode.TOPIC_AUTHORIZATION_FAILED)]
)
def test_a_streams_group_does_not_reveal_topics(topic: str, code: ErrorCode) -> None:
    response = by_ann(ApiKey.STREAMS_GROUP_DESCRIBE, 0)
    verdict = rule_of(response.api)(response, streams.StreamsGroupDescribeRequest(group_ids=("open",)))
    topology = streams.Topology(subtopologies=(streams.Subtopology(source_topics=(topic,)),))
    (group,) = verdict.finish(
        streams.StreamsGroupDescribeResponse(groups=(streams.DescribedGroup(group_id="open", topology=topology),))
    ).groups
    assert (group.group_id, group.error_code) == ("open", code)
    assert "hidden" not in repr(group)


@pytest.mark.parametrize(
    ("version", "wanted", "code"),
    [
        (5, DeleteTopicsRequest(topic_names=("open",)), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (6, DeleteTopicsRequest(topics=(DeleteTopicState(name="open"),)), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (
            6,
            DeleteTopicsRequest(topics=(DeleteTopicState(name=None, topic_id=UUID(int=7)),)),
            ErrorCode.UNKNOWN_TOPIC_ID,
        ),
    ],
)
def test_an_unauthorized_deletion_never_reaches_the_controller(
    version: int, wanted: DeleteTopicsRequest, code: ErrorCode
) -> None:
    """The controller may already have a topic that the broker does not know yet."""
    verdict = rule_of(ApiKey.DELETE_TOPICS)(by_ann(ApiKey.DELETE_TOPICS, version), wanted)
    assert verdict.request is None
    assert [result.error_code for result in verdict.finish(None).responses] == [code]
