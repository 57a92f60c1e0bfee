"""Topics and groups that the source hides from the login."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from ottla import embedded
from ottla.client import Acl, AclOperation, AclPermission, AclResource, TopicPartition
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import numbered, produce

GUARDED = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
TOPIC, GROUP, CLUSTER = AclResource.TOPIC, AclResource.GROUP, AclResource.CLUSTER


@pytest.fixture(scope="module")
def source() -> Iterator[EmbeddedBroker]:
    with embedded(settings=GUARDED) as broker:
        for name in ("open", "secret"):
            produce(broker.bootstrap_servers, broker.create_topic(name), numbered(2))
            broker.admin.groups.set_offsets(name, {TopicPartition("open", 0): 1})
        yield broker


@pytest.fixture
def grant(source: EmbeddedBroker) -> Any:
    """Replace the login's rights. It keeps Alter on the cluster for that, which implies Describe unless denied."""

    def grant(topic: str | None, group: str | None, *, cluster: bool = False) -> None:
        def acl(resource: AclResource, name: str, operation: str, **more: Any) -> Acl:
            fields = {"principal": "User:*", "operation": AclOperation[operation]} | more
            return Acl(resource=resource, name=name, **fields)

        denial = acl(CLUSTER, "kafka-cluster", "DESCRIBE", permission=AclPermission.DENY)
        access = source.admin.access
        access.delete_acls([denial])
        if before := [each for each in access.acls() if each.resource is not CLUSTER]:
            access.delete_acls(before)
        acls = [acl(kind, "*", "ALL", principal="User:other") for kind in (TOPIC, GROUP)]
        acls += [acl(TOPIC, topic, name) for name in ("READ", "DESCRIBE_CONFIGS") if topic]
        acls += [acl(GROUP, group, "DESCRIBE")] if group else []
        access.create_acls([*acls, acl(CLUSTER, "kafka-cluster", "ALTER"), *([] if cluster else [denial])])

    return grant


@pytest.mark.parametrize(
    ("rights", "options", "errors", "doubts"),
    [
        (("*", "*", False), [], [], []),
        (("*", "*", True), [], [], []),
        (("open", "open", False), [], [], ["topics", "groups"]),
        (("open", "open", False), ["--topics", "open", "--groups", "open"], [], []),
        (("open", "open", False), ["--topics", "open", "--groups", "open,secret"], ["hidden group secret"], []),
        (("open", "open", True), [], ["group secret", "hidden topic secret"], []),
        (("open", "open", True), ["--exclude", "secret", "--groups", "open"], [], []),
        (("*", None, False), [], ["hidden groups"], []),
        (("*", None, False), ["--groups", ""], [], []),
    ],
)
def test_what_the_login_cannot_see_is_an_error_or_is_named(
    source: EmbeddedBroker,
    new: EmbeddedBroker,
    grant: Any,
    run: Any,
    rights: tuple[str, str | None, bool],
    options: list[str],
    errors: list[str],
    doubts: list[str],
) -> None:
    grant(*rights[:2], cluster=rights[2])
    found = run(source, new, "--dry-run", *options, status=1 if errors else 0).json
    assert sorted(error.partition(":")[0] for error in found["errors"]) == errors
    assert all("needs Describe" in error for error in found["errors"])
    assert [text.split()[1] for text in found["not_copied"] if "may not describe" in text] == doubts


def test_a_hidden_topic_prevents_the_promotion(source: EmbeddedBroker, grant: Any, run: Any) -> None:
    with embedded() as new:
        grant("open", "*", cluster=True)
        assert run(source, new, "--promote", status=1).json["promoted"] == []
        run(source, new, "--verify", status=1)
        grant("*", "*")
        assert run(source, new, "--promote", "--verify").json["promoted"] == ["open", "secret"]
