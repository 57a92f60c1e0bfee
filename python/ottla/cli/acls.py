"""`ottla acls`, and `ottla acl`."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from ottla._auth.acl import (
    CLUSTER_NAME,
    WILDCARD,
    Acl,
    AclFilter,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    describe_acl,
)
from ottla._auth.principals import USER
from ottla.cli.clients import run_admin
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_done, print_rows

app = typer.Typer(add_completion=False, no_args_is_help=True, help="List, add and remove ACLs.")

KINDS = {kind.name.lower().replace("_", "-"): kind for kind in ResourceType if kind > ResourceType.ANY}
OPERATIONS = {o.name.lower().replace("_", "-"): o for o in Operation if o > Operation.ANY}

User = Annotated[str, typer.Argument(help="A user name, or * for all users.")]
OperationName = Annotated[
    str, typer.Argument(metavar="OPERATION", help="read, write, create, all, ...", autocompletion=lambda: [*OPERATIONS])
]
Resource = Annotated[
    str,
    typer.Argument(help="topic:NAME, group:NAME, transactional-id:NAME or cluster; a trailing * matches a prefix."),
]
Host = Annotated[str, typer.Option("--host", help="Only from this address.")]


def principal_of(user: str) -> str:
    """Return the principal for a user name: `alice` becomes `User:alice`."""
    return user if user.startswith(f"{USER}:") else f"{USER}:{user}"


def operation_of(word: str) -> Operation:
    found = OPERATIONS.get(word.lower().replace("_", "-"))
    if found is None:
        raise typer.BadParameter(f"{word!r} is not an operation; use one of {', '.join(OPERATIONS)}")
    return found


def resource_of(text: str) -> tuple[ResourceType, PatternType, str]:
    """Parse `topic:clicks`, `topic:click*`, `topic:*` or `cluster` into resource type, pattern type and name."""
    word, colon, name = text.partition(":")
    kind = KINDS.get(word.lower().replace("_", "-"))
    if kind is ResourceType.CLUSTER and name in ("", CLUSTER_NAME):
        return kind, PatternType.LITERAL, CLUSTER_NAME
    if kind is None or not colon or not name:
        raise typer.BadParameter(f"{text!r} is not one of cluster, {', '.join(f'{k}:NAME' for k in KINDS)}")
    if name != WILDCARD and name.endswith(WILDCARD):
        return kind, PatternType.PREFIXED, name.removesuffix(WILDCARD)
    return kind, PatternType.LITERAL, name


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
    name = acl.name + (WILDCARD if acl.pattern == PatternType.PREFIXED else "")
    return {
        "user": acl.principal.removeprefix(f"{USER}:"),
        "permission": acl.permission.name.lower(),
        "operation": acl.operation.name.lower().replace("_", "-"),
        "resource": f"{acl.resource.name.lower().replace('_', '-')}:{name}",
        "host": acl.host,
    }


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
    kind, pattern, name = resource_of(resource)
    acl = Acl(
        resource=kind,
        name=name,
        pattern=pattern,
        principal=principal_of(user),
        host=host,
        operation=operation_of(operation),
        permission=Permission.DENY if deny else Permission.ALLOW,
    )

    run_admin(bootstrap_server, lambda admin: admin.access.create_acls([acl]))
    print_done(f"An ACL {describe_acl(acl)}.", as_json=as_json, **_row(acl))


@app.command()
def remove(
    user: User,
    operation: OperationName,
    resource: Resource,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    as_json: AsJson = False,
) -> None:
    """Remove the ACLs of a user for one operation on a resource, whether they allow or deny.

    Example: ottla acls remove alice read topic:clicks
    """
    kind, pattern, name = resource_of(resource)
    meant = AclFilter(
        resource_type=kind,
        resource_name=name,
        pattern_type=pattern,
        principal=principal_of(user),
        operation=operation_of(operation),
    )

    count = run_admin(bootstrap_server, lambda admin: admin.access.delete_acls([meant]))
    if not count:
        raise typer.BadParameter("there is no such ACL; `ottla acl list` shows them")
    print_done(f"Removed {count} ACL{'s' if count > 1 else ''}.", as_json=as_json, removed=count)
