"""The rules of Kafka's StandardAuthorizer."""

from __future__ import annotations

import pytest

from ottla._auth.acl import Acl, AclFilter, Operation, PatternType, Permission, ResourceType
from ottla.broker.security.core.authorizer import Authorizer

TOPIC = ResourceType.TOPIC


def acl(
    operation: Operation = Operation.READ,
    name: str = "clicks",
    *,
    prefixed: bool = False,
    deny: bool = False,
    principal: str = "User:alice",
    host: str = "*",
    kind: ResourceType = TOPIC,
) -> Acl:
    return Acl(
        resource=kind,
        name=name,
        pattern=PatternType.PREFIXED if prefixed else PatternType.LITERAL,
        principal=principal,
        host=host,
        operation=operation,
        permission=Permission.DENY if deny else Permission.ALLOW,
    )


def allows(
    authorizer: Authorizer,
    operation: Operation = Operation.READ,
    name: str = "clicks",
    *,
    principal: str = "User:alice",
    host: str = "127.0.0.1",
) -> bool:
    return authorizer.decide(principal, host, operation, TOPIC, name).is_allowed


def test_access_without_a_matching_acl_is_denied() -> None:
    authorizer = Authorizer([acl()])
    assert allows(authorizer)
    assert not allows(authorizer, Operation.WRITE)
    assert not allows(authorizer, name="click")
    assert not allows(authorizer, principal="User:bob")
    assert not authorizer.decide("User:alice", "::1", Operation.READ, ResourceType.GROUP, "clicks").is_allowed


def test_resource_names_may_be_prefixes_or_wildcards() -> None:
    assert allows(Authorizer([acl(name="cl", prefixed=True)]))
    assert not allows(Authorizer([acl(name="cl", prefixed=True)]), name="c")
    assert allows(Authorizer([acl(name="*")]))
    assert not allows(Authorizer([acl(name="*", prefixed=True)])), "a prefix is taken as it is"
    assert allows(Authorizer([acl(principal="User:*")]), principal="User:bob")


def test_a_deny_acl_always_wins() -> None:
    everything = acl(Operation.ALL, "*")
    for denial in (acl(deny=True), acl(name="c", prefixed=True, deny=True), acl(name="*", deny=True)):
        for acls in ([everything, denial], [denial, everything]):
            authorizer = Authorizer(acls)
            assert not allows(authorizer)
            assert allows(authorizer, Operation.WRITE)
            assert authorizer.decide("User:alice", "", Operation.READ, TOPIC, "clicks").acl == denial


def test_an_allowed_operation_implies_describing_and_a_denied_one_does_not() -> None:
    for operation in (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER):
        assert allows(Authorizer([acl(operation)]), Operation.DESCRIBE)
    assert not allows(Authorizer([acl(Operation.CREATE)]), Operation.DESCRIBE)
    assert allows(Authorizer([acl(Operation.ALTER_CONFIGS)]), Operation.DESCRIBE_CONFIGS)
    assert allows(Authorizer([acl(Operation.WRITE), acl(Operation.READ, deny=True)]), Operation.DESCRIBE)


def test_hosts_are_compared_as_normalized_addresses() -> None:
    authorizer = Authorizer([acl(host="0:0:0:0:0:0:0:1"), acl(host="10.0.0.1")])
    assert allows(authorizer, host="::1")
    assert allows(authorizer, host="::ffff:10.0.0.1")
    assert not allows(authorizer, host="10.0.0.2")


def test_super_users_may_do_everything() -> None:
    authorizer = Authorizer([acl(Operation.ALL, "*", deny=True, principal="User:*")], super_users={"User:root"})
    assert allows(authorizer, principal="User:root")
    assert not allows(authorizer)


def test_only_resources_without_any_acl_may_be_open() -> None:
    authorizer = Authorizer([acl(principal="User:bob")], allow_everyone_if_no_acl_found=True)
    assert allows(authorizer, name="other")
    assert not allows(authorizer), "another principal's ACL closes it"


@pytest.mark.parametrize(
    ("acls", "expected"),
    [
        ([], False),
        ([acl(Operation.WRITE)], True),
        ([acl(Operation.READ)], False),
        ([acl(Operation.ALL, "*")], True),
        ([acl(Operation.WRITE), acl(Operation.WRITE, deny=True)], False),
        ([acl(Operation.WRITE), acl(Operation.WRITE, "cl", prefixed=True, deny=True)], False),
        ([acl(Operation.WRITE, "c", prefixed=True), acl(Operation.WRITE, "cl", prefixed=True, deny=True)], True),
        ([acl(Operation.ALL, "*"), acl(Operation.WRITE, deny=True)], True),
        ([acl(Operation.ALL, "*"), acl(Operation.ALL, "*", deny=True)], False),
    ],
)
def test_authorization_by_resource_type(acls: list[Acl], expected: bool) -> None:
    assert Authorizer(acls).allows_any("User:alice", "::1", Operation.WRITE, TOPIC) is expected


def test_filters_match_acls_or_resources() -> None:
    literal, prefixed, every = acl(), acl(name="cl", prefixed=True), acl(name="*")
    acls = [literal, prefixed, every, acl(name="other")]

    def found(**fields: object) -> list[Acl]:
        return [each for each in acls if AclFilter(**fields).matches(each)]  # type: ignore[arg-type]

    assert found(resource_name="clicks") == [literal]
    assert found(resource_name="clicks", pattern_type=PatternType.MATCH) == [literal, prefixed, every]
    assert found(pattern_type=PatternType.PREFIXED) == [prefixed]
    assert found(operation=Operation.WRITE) == []
    assert found() == acls
