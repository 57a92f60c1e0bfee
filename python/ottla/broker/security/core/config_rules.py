"""The permissions to read and to change configurations."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from ottla._auth.acl import CLUSTER_NAME, Operation, ResourceType
from ottla.broker.config.group import DEAD_LETTER_TOPIC
from ottla.broker.security.core.authorization import ERROR_OF, AuthorizationContext, Rule, Verdict

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER

_CONFIGURED: Final = {2: TOPIC, 4: CLUSTER, 8: CLUSTER, 16: CLUSTER, 32: GROUP}
"""ACL resource types by config resource type. Brokers, broker loggers and client metrics belong to the cluster."""


def configs(operation: Operation, into: str) -> Rule:
    """Return a rule that requires `operation` on each resource whose configuration is read or changed."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        kept: list[Any] = []
        rejections: list[Any] = []
        for resource in request.resources:
            kind = _CONFIGURED.get(resource.resource_type)
            name = CLUSTER_NAME if kind is CLUSTER else resource.resource_name
            if kind is not None and not context.allows(operation, kind, name):
                rejections += context.reject_entries(into, [resource], ERROR_OF[kind])
            elif kind is GROUP and operation is Operation.ALTER_CONFIGS and not _may_send_letters(context, resource):
                rejections += context.reject_entries(into, [resource], ERROR_OF[TOPIC])
            else:
                kept.append(resource)
        if not rejections:
            return Verdict(request)

        def finish(response: Any) -> Any:
            response = context.nothing() if response is None else response
            return replace(response, **{into: (*getattr(response, into), *rejections)})

        return Verdict(replace(request, resources=tuple(kept)) if kept else None, finish)

    return check


def _may_send_letters(context: AuthorizationContext, group: Any) -> bool:
    """Require WRITE or CREATE on a new dead-letter topic, because the brokers write to it without a further check."""
    names = {(config.value or "").strip() for config in group.configs if config.name == DEAD_LETTER_TOPIC}
    return all(
        context.allows(Operation.CREATE, CLUSTER, CLUSTER_NAME, is_requested=False)
        or context.allows(Operation.CREATE, TOPIC, name, is_requested=False)
        or context.allows(Operation.WRITE, TOPIC, name)
        for name in names - {""}
    )
