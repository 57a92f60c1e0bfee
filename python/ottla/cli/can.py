"""`ottla can`."""

from __future__ import annotations

import typer

from ottla._auth.acl import WILDCARD, PatternType
from ottla._auth.acl_words import principal_of
from ottla.broker.config import AUTHORIZER_KEYS
from ottla.broker.config.protection import allows_without_acl, super_users
from ottla.broker.security.core.authorizer import Authorizer, Decision
from ottla.cli.acls import Host, OperationName, Resource, User, operation_of, resource_of
from ottla.cli.clients import open_admin
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_done, run
from ottla.client import Admin, ResourceType
from ottla.errors import ErrorCode, KafkaError

app = typer.Typer(add_completion=False, help="Check whether a user is authorized, and by which ACL.")


async def _authorizer_settings(admin: Admin) -> dict[str, str | None]:
    """Return one broker's authorizer settings. A value that the broker withholds is None."""
    await admin.network.refresh(())
    broker_id = min(admin.network.view.brokers)
    try:
        entries = await admin.configs.describe(ResourceType.BROKER, str(broker_id), keys=AUTHORIZER_KEYS)
    except KafkaError as error:
        if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            raise
        return dict.fromkeys(AUTHORIZER_KEYS)
    return {entry.name: entry.value for entry in entries}


@app.command()
def can(
    user: User,
    operation: OperationName,
    resource: Resource,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    host: Host = WILDCARD,
    as_json: AsJson = False,
) -> None:
    """Check whether a user is authorized for an operation, and by which ACL. The exit status is 1 if not.

    The check takes super.users and allow.everyone.if.no.acl.found into account. If the broker withholds them,
    as Apache Kafka does, the output notes that.

    Example: ottla can alice read topic:clicks
    """
    kind, _, name = resource_of(resource)
    wanted = operation_of(operation)

    async def main() -> tuple[Decision, list[str]]:
        async with open_admin(bootstrap_server) as admin:
            acls = await admin.access.acls(resource=kind, name=name, pattern=PatternType.MATCH)
            settings = await _authorizer_settings(admin)
        known = {key: value for key, value in settings.items() if value is not None}
        authorizer = Authorizer(
            acls, super_users=super_users(known), allow_everyone_if_no_acl_found=allows_without_acl(known)
        )
        return authorizer.decide(principal_of(user), host, wanted, kind, name), sorted(settings.keys() - known.keys())

    decision, withheld = run(main)
    verdict, reason = "yes" if decision.is_allowed else "no", str(decision)
    if withheld and not decision.is_allowed:
        reason += f" (not considered, because the broker withholds it: {', '.join(withheld)})"
    print_done(f"{verdict}: {reason}", as_json=as_json, allowed=decision.is_allowed, reason=reason)
    if not decision.is_allowed:
        raise typer.Exit(1)
