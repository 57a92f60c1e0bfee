"""Commands that remove users, ACLs and quotas remove only what they name."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import pytest

from ottla import embedded
from ottla.client import Acl, AclFilter, AclOperation, AclPattern, AclPermission, AclResource
from ottla.client.sync import Admin
from ottla.project.core.plan import plan_changes
from ottla.project.core.state import Declared, Observed
from tests.kit.commands import Ottla, ottla
from tests.kit.projects import Apply, apply
from tests.kit.waiting import wait_until

__all__ = ["apply", "ottla"]


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    with embedded(settings=settings | {"super.users": "User:ANONYMOUS"}) as broker:
        yield broker.bootstrap_servers


@pytest.fixture
def run(ottla: Ottla, servers: str) -> Ottla:
    return lambda line, **more: ottla(*line.split(), "-b", servers, **more)


def wait_listed(run: Ottla, kind: str, columns: str, *expected: str) -> None:
    def listed() -> list[str]:
        return sorted(" ".join(str(row[name]) for name in columns.split()) for row in run(f"{kind} list --json").json)

    wait_until(lambda: listed() == sorted(expected), listed)


def test_a_user_is_deleted_with_all_mechanisms(run: Ottla) -> None:
    wait = partial(wait_listed, run, "users", "user mechanism")
    for words in "alice", "alice --mechanism scram-sha-256", "bob":
        assert run(f"users set {words}", stdin=b"secret\n").status == 0
    wait("alice SCRAM-SHA-256", "alice SCRAM-SHA-512", "bob SCRAM-SHA-512")
    assert run("users delete alice -y").status == 0
    wait("bob SCRAM-SHA-512")
    assert "there is no user alice" in run("users delete alice").err


ALLOW = Acl(resource=AclResource.GROUP, name="pay", principal="User:ann", operation=AclOperation.READ)
SIMILAR = {
    "allow": ALLOW,
    "deny": replace(ALLOW, permission=AclPermission.DENY),
    "allow-from-host": replace(ALLOW, host="10.0.0.7"),
    "deny-from-host": replace(ALLOW, permission=AclPermission.DENY, host="::1"),
    "prefix": replace(ALLOW, pattern=AclPattern.PREFIXED),
    "literal-with-asterisk": replace(ALLOW, name="pay*"),
    "wildcard": replace(ALLOW, name="*"),
    "asterisk-as-prefix": replace(ALLOW, name="*", pattern=AclPattern.PREFIXED),
    "all-operations": replace(ALLOW, operation=AclOperation.ALL),
    "spaces-and-quotes": replace(ALLOW, name="ann's $pay roll", principal="User:CN=Ann Lee"),
    "user-like-an-option": replace(ALLOW, principal="User:--deny"),
    "user-like-a-principal": replace(ALLOW, principal="User:User:ann"),
    "cluster": replace(ALLOW, resource=AclResource.CLUSTER, name="kafka-cluster", operation=AclOperation.ALTER),
}


@pytest.fixture
def admin(servers: str) -> Iterator[Admin]:
    """A client of the broker, which has no ACLs."""
    with Admin(servers) as admin:
        admin.access.delete_acls(AclFilter())
        yield admin


@pytest.mark.parametrize(
    ("options", "removed"),
    [
        ("", "allow"),
        ("--deny", "deny"),
        ("--host 10.0.0.7", "allow-from-host"),
        ("--deny --host ::1", "deny-from-host"),
    ],
)
def test_only_the_named_acl_is_removed(run: Ottla, admin: Admin, options: str, removed: str) -> None:
    admin.access.create_acls(list(SIMILAR.values()))
    assert run(f"acls remove ann read group:pay {options} --json").json["removed"] == 1
    assert set(admin.access.acls()) == set(SIMILAR.values()) - {SIMILAR[removed]}


def test_a_denial_stays_unless_it_is_named(run: Ottla, admin: Admin) -> None:
    admin.access.create_acls(SIMILAR["deny"])
    ran = run("acls remove ann read group:pay")
    assert (ran.status, admin.access.acls()) == (1, [SIMILAR["deny"]])
    assert "`ottla acls remove ann read group:pay --deny`" in ran.err


def test_a_removal_reports_the_access_that_stays_for_a_host(run: Ottla, admin: Admin) -> None:
    admin.access.create_acls([ALLOW, SIMILAR["allow-from-host"]])
    assert "`ottla acls remove ann read group:pay --host 10.0.0.7`" in run("acls remove ann read group:pay").err


@pytest.mark.parametrize("acl", SIMILAR.values(), ids=SIMILAR)
def test_the_command_that_apply_prints_removes_only_its_acl(ottla: Ottla, servers: str, admin: Admin, acl: Acl) -> None:
    admin.access.create_acls(list(SIMILAR.values()))
    (note,) = plan_changes(Declared(principals={acl.principal}), Observed(acls={acl})).notes
    assert ottla(*shlex.split(note.split("`")[1])[1:], "-b", servers).status == 0
    assert set(admin.access.acls()) == set(SIMILAR.values()) - {acl}


def test_an_allow_that_became_a_deny_in_the_project_stays_denied(
    run: Ottla, apply: Apply, servers: str, admin: Admin
) -> None:
    entry = '[[acls]]\nuser = "ann"\n{} = ["read"]\nresources = ["group:{}"]\n'
    base = "[users.ann]\n" + entry.format("allow", "p*")
    assert apply(base + entry.format("allow", "pay"), "-b", servers).status == 0
    (note,) = apply(base + entry.format("deny", "pay"), "-b", servers, "--json").json["notes"]
    assert run(note.split("`")[1].removeprefix("ottla ")).status == 0
    assert run("can ann read group:pay").out.startswith(b"no")


def test_one_quota_of_one_entity_is_unset(run: Ottla) -> None:
    wait = partial(wait_listed, run, "quotas", "quota value")
    assert run("quotas set --user alice producer_byte_rate=1.5e6 request_percentage=50.5").status == 0
    assert run("quotas set --user alice --client-id web request_percentage=20.5").status == 0
    assert run("quotas unset --user alice request_percentage producer_byte_rate").status == 0
    wait("request_percentage 20.5")


def test_the_note_about_an_acl_has_no_control_character(ottla: Ottla, apply: Apply, servers: str) -> None:
    assert ottla("acls", "add", "bea", "read", "group:a\tb", "-b", servers).status == 0
    assert "group:a\\tb" in apply("[users.bea]\n", "-b", servers).err
