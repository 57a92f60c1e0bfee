"""The page for ACLs, SCRAM users and quotas. Only a logged-in user can change them, as far as the brokers allow."""

from __future__ import annotations

import math
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final, TypeVar
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response

from ottla._auth.acl import CLUSTER_NAME, SUPPORTED_OPERATIONS, WILDCARD, describe_acl
from ottla._auth.principals import USER
from ottla._auth.scram import MECHANISMS
from ottla.client import AccessClient, Acl, AclOperation, AclPattern, AclPermission, AclResource
from ottla.console.filters import BadInput
from ottla.console.site import Handler, PageError, Site, paged
from ottla.errors import KafkaError

E = TypeVar("E", bound=IntEnum)

ENTITY_TYPES: Final = ("user", "client-id", "ip")
QUOTAS: Final = {
    "producer_byte_rate": "bytes per second",
    "consumer_byte_rate": "bytes per second",
    "request_percentage": "percent of one thread",
    "controller_mutation_rate": "partitions per second",
    "connection_creation_rate": "connections per second, for an IP address",
}
_NOT_CONCRETE: Final = ("UNKNOWN", "ANY", "MATCH")
"""Values for filters. With one of them, a request to delete one ACL would delete many."""


async def security(site: Site, request: Request) -> Response:
    """Show ACLs, users and quotas. Each list may be disabled or unauthorized independently."""
    access = site.admin.access
    found: dict[str, Any] = {}
    rejected = {}
    async with site.request_slot():
        for name in ("acls", "users", "quotas"):
            try:
                found[name] = await getattr(access, name)()
            except KafkaError as error:
                if error.retriable:
                    raise
                found[name], rejected[name] = {}, str(error)
    text = request.query_params.get("q", "").lower()
    acls = [acl for acl in found["acls"] if text in f"{acl.principal} {acl.name} {acl.operation.name}".lower()]
    acls.sort(key=lambda acl: (acl.principal, acl.resource, acl.name, acl.operation))
    is_editable = site.user is not None and not site.options.read_only
    return site.page(
        request,
        "security.html",
        rows=paged(request, acls),
        rejected=rejected,
        may_alter=is_editable and site.may(AclOperation.ALTER),
        may_set_quotas=is_editable and site.may(AclOperation.ALTER_CONFIGS),
        acl_query=_acl_query,
        describe_acl=describe_acl,
        quota_query=_quota_query,
        resources=_choices(AclResource),
        operations=_choices(AclOperation),
        quota_units=QUOTAS,
        **found,
    )


def _access(site: Site) -> AccessClient:
    if site.user is None:
        raise PageError(403, "ACLs, users and quotas can be changed only in a console that was started with a login.")
    return site.admin.access


def _choices(kind: type[E]) -> dict[str, E]:
    return {member.name.lower(): member for member in kind if member.name not in _NOT_CONCRETE}


def _choice(values: Mapping[str, Any], field: str, kind: type[E]) -> E:
    choices, text = _choices(kind), str(values.get(field, ""))
    if text not in choices:
        raise BadInput(f"The {field} must be one of {', '.join(choices)}, not {text!r}.")
    return choices[text]


def _acl_of(values: Mapping[str, Any]) -> Acl:
    return Acl(
        resource=_choice(values, "resource", AclResource),
        name=str(values.get("name", "")),
        pattern=_choice(values, "pattern", AclPattern),
        principal=str(values.get("principal", "")),
        host=str(values.get("host", "")),
        operation=_choice(values, "operation", AclOperation),
        permission=_choice(values, "permission", AclPermission),
    )


def _acl_query(acl: Acl) -> str:
    kinds = {field: getattr(acl, field).name.lower() for field in ("resource", "pattern", "operation", "permission")}
    return urlencode({**kinds, "name": acl.name, "principal": acl.principal, "host": acl.host}, errors="replace")


async def add_acl(site: Site, request: Request) -> Response:
    access, form = _access(site), {name: str(value).strip() for name, value in (await request.form()).items()}
    if form.get("resource") == "cluster":
        form |= {"name": CLUSTER_NAME, "pattern": "literal"}
    if not (user := form.get("user")) or not form.get("name"):
        raise BadInput("An ACL needs a user and a resource name. Use * for all.")
    if form["name"].endswith(WILDCARD) and (form["name"], form.get("pattern")) != (WILDCARD, "literal"):
        raise BadInput("Only the exact name * is a wildcard. For a prefix, choose “Prefix” and leave out the *.")
    principal = user if user.startswith(f"{USER}:") else f"{USER}:{user}"
    acl = _acl_of(form | {"principal": principal, "host": form.get("host") or WILDCARD})
    if acl.operation not in (supported := (AclOperation.ALL, *SUPPORTED_OPERATIONS[acl.resource])):
        names = ", ".join(operation.name.lower() for operation in supported)
        raise BadInput(f"The operations on a {form['resource']} are {names}, not {form['operation']}.")
    async with site.request_slot():
        await access.create_acls([acl])
    return site.done(request, f"Added an ACL that {describe_acl(acl)}.")


async def remove_acl(site: Site, request: Request) -> Response:
    access, acl = _access(site), _acl_of(request.query_params)
    async with site.request_slot():
        if not await access.delete_acls([acl]):
            raise PageError(404, "There is no such ACL.")
    return site.done(request, f"Removed the ACL that {describe_acl(acl)}.")


async def set_password(site: Site, request: Request) -> Response:
    """Create a user, or replace the password of every mechanism, so that the old one no longer works."""
    access, form = _access(site), await request.form()
    name, password, mechanism = str(form.get("user", "")).strip(), str(form.get("password", "")), form.get("mechanism")
    if not name or not password or mechanism not in MECHANISMS:
        raise BadInput(f"A user needs a name, a password and one of the mechanisms {', '.join(MECHANISMS)}.")
    async with site.request_slot():
        mechanisms = await access.set_password(name, password, mechanism=str(mechanism))
    return site.done(request, f"{name} logs in by {' or '.join(mechanisms)}.")


async def delete_user(site: Site, request: Request) -> Response:
    access, name = _access(site), request.query_params.get("user", "")
    async with site.request_slot():
        await access.delete_user(name)
    return site.done(request, f"Deleted {name}. The user's ACLs and quotas remain.")


def _quota_query(entity: tuple[tuple[str, str | None], ...], quota: str) -> str:
    """Encode one quota. An empty name stands for the default entity."""
    return urlencode({**{kind: name or "" for kind, name in entity}, "quota": quota}, errors="replace")


async def set_quota(site: Site, request: Request) -> Response:
    access, form = _access(site), {name: str(value).strip() for name, value in (await request.form()).items()}
    entity = {kind: None if name == WILDCARD else name for kind in ENTITY_TYPES if (name := form.get(kind))}
    if not entity:
        raise BadInput("A quota needs a user, a client id, both, or an IP address. Use * for the default.")
    try:
        limit = float(form.get("limit", ""))
    except ValueError:
        limit = math.nan
    if not 0 < limit < math.inf:
        raise BadInput(f"The limit must be a positive number, not {form.get('limit', '')!r}.")
    quota = form.get("quota", "")
    async with site.request_slot():
        await access.set_quotas(entity, {quota: limit})
    return site.done(request, f"{quota} is now {form['limit']}.")


async def remove_quota(site: Site, request: Request) -> Response:
    access, query = _access(site), request.query_params
    entity, quota = {kind: query[kind] or None for kind in ENTITY_TYPES if kind in query}, query.get("quota", "")
    async with site.request_slot():
        await access.set_quotas(entity, {quota: None})
    return site.done(request, f"Removed {quota}.")


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /security": security,
    "POST /security/acls": add_acl,
    "POST /security/acls/delete": remove_acl,
    "POST /security/users": set_password,
    "POST /security/users/delete": delete_user,
    "POST /security/quotas": set_quota,
    "POST /security/quotas/delete": remove_quota,
}
