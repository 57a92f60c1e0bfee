"""`ottla acls`."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Annotated, Any

import typer

from ottla._auth import acl_words
from ottla._auth.acl import (
    WILDCARD,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    describe_acl,
)
from ottla._auth.acl_words import OPERATIONS, principal_of, removal_command, resource_text, word_of
from ottla._auth.principals import USER
from ottla._common.terminal import printable
from ottla.cli.clients import run_admin
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_done, print_notice, print_rows
from ottla.client import Admin
from ottla.errors import AuthorizationError, ErrorCode, KafkaError

app = typer.Typer(add_completion=False, no_args_is_help=True, help="List, add and remove ACLs.")

User = Annotated[str, typer.Argument(help="A user name, or * for all users.")]
OperationName = Annotated[
    str, typer.Argument(metavar="OPERATION", help="read, write, create, all, ...", autocompletion=lambda: [*OPERATIONS])
]
Resource = Annotated[
    str,
    typer.Argument(help="topic:NAME, group:NAME, transactional-id:NAME or cluster; a trailing * matches a prefix."),
]
Host = Annotated[str, typer.Option("--host", help="Only from this address.")]


def operation_of(word: str) -> Operation:
    try:
        return acl_words.operation_of(word)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


def resource_of(text: str) -> tuple[ResourceType, PatternType, str]:
    try:
        return acl_words.resource_of(text)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


@app.command("list")
def list_acls(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    user: Annotated[str | None, typer.Option("--user", help="Only the ACLs of this user.")] = None,
    resource: Annotated[str | None, typer.Option("--resource", help="Only ACLs that apply to topic:NAME, ...")] = None,
    as_json: AsJson = False,
) -> None:
    """List ACLs.

    Example: ottla acls list --resource topic:clicks
    """
    principal = None if user is None else principal_of(user)
    kind, _, name = (None, None, None) if resource is None else resource_of(resource)
    pattern = None if resource is None else PatternType.MATCH

    acls = run_admin(
        bootstrap_server,
        lambda admin: admin.access.acls(resource=kind, name=name, pattern=pattern, principal=principal),
    )
    rows = list(map(_row, acls))
    rows.sort(key=lambda row: [str(value) for value in row.values()])
    columns = ["user", "permission", "operation", "resource", "host"]
    print_rows(rows, columns, as_json=as_json, empty="There are no ACLs.")


def _row(acl: Acl) -> dict[str, Any]:
    return {
        "user": acl.principal.removeprefix(f"{USER}:"),
        "permission": acl.permission.name.lower(),
        "operation": word_of(acl.operation),
        "resource": resource_text(acl),
        "host": acl.host,
    }


def _acl_of(user: str, operation: str, resource: str, *, deny: bool, host: str) -> Acl:
    kind, pattern, name = resource_of(resource)
    return Acl(
        resource=kind,
        name=name,
        pattern=pattern,
        principal=principal_of(user),
        host=host,
        operation=operation_of(operation),
        permission=Permission.DENY if deny else Permission.ALLOW,
    )


@app.command()
def add(
    user: User,
    operation: OperationName,
    resource: Resource,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    deny: Annotated[bool, typer.Option("--deny", help="Deny the operation. Overrides allow ACLs.")] = False,
    host: Host = WILDCARD,
    as_json: AsJson = False,
) -> None:
    """Allow or deny a user an operation on a resource.

    Example: ottla acls add alice read topic:clicks
    """
    acl = _acl_of(user, operation, resource, deny=deny, host=host)
    run_admin(bootstrap_server, lambda admin: admin.access.create_acls([acl]))
    print_done(f"An ACL {describe_acl(acl)}.", as_json=as_json, **_row(acl))


@app.command()
def remove(
    user: User,
    operation: OperationName,
    resource: Resource,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    deny: Annotated[bool, typer.Option("--deny", help="Remove the ACL that denies, not the one that allows.")] = False,
    host: Annotated[str, typer.Option("--host", help="Remove the ACL for this address.")] = WILDCARD,
    literal: Annotated[bool, typer.Option("--literal", help="A trailing * is part of the name.")] = False,
    as_json: AsJson = False,
) -> None:
    """Remove the one ACL that `ottla acls add` creates with the same arguments.

    Example: ottla acls remove alice read topic:clicks
    """
    acl = _acl_of(user, operation, resource, deny=deny, host=host)
    if literal and acl.pattern is PatternType.PREFIXED:
        acl = replace(acl, pattern=PatternType.LITERAL, name=acl.name + WILDCARD)

    async def main(admin: Admin) -> int:
        count = await admin.access.delete_acls([acl])
        with suppress(AuthorizationError):  # the caller may have removed its own right
            for other in await _similar(admin, acl):
                text = f"an ACL that {describe_acl(other)} stays. `{removal_command(other)}` removes it"
                print_notice(printable(text))
        return count

    count = run_admin(bootstrap_server, main)
    if not count:
        text = f"there is no ACL that {describe_acl(acl)}; `ottla acls list` shows them"
        raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, text)
    print_done(f"Removed the ACL that {describe_acl(acl)}.", as_json=as_json, removed=count)


async def _similar(admin: Admin, acl: Acl) -> list[Acl]:
    """Return the other ACLs that the same user, operation and resource name, with other options."""
    found = await admin.access.acls(resource=acl.resource, principal=acl.principal, operation=acl.operation)
    similar = (other for other in found if other != acl and resource_text(other) == resource_text(acl))
    return sorted(similar, key=removal_command)
