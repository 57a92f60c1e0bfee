"""Helpers for the request handlers of all group types."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from ottla.broker.coordinator.core.shard import Instant, Outcome
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import PendingReply

GROUP_OPERATIONS: Final = sum(1 << bit for bit in (3, 6, 8, 10, 11))
"""The authorized operations on a group if there is no authorizer, as a bit set of Kafka's `AclOperation`."""


def caller_of(context: RequestContext, token: int, *, is_named: bool = False) -> Caller:
    """Build the `Caller` of a request. It gets a random unique id, unless the member has an id (`is_named`)."""
    unique_id = "" if is_named else _random_uuid()
    return Caller(
        token,
        context.version,
        context.client_id or "",
        f"/{context.connection.peer[0]}",
        unique_id,
        context.may_describe,
        context.may_create,
    )


def _random_uuid() -> str:
    """Return a version 4 UUID string (RFC 9562), three times as fast as the `uuid` module."""
    digits = os.urandom(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-a{digits[17:20]}-{digits[20:]}"


def write_to_group(
    coordinator: GroupCoordinator,
    context: RequestContext,
    group_id: str,
    decide: Callable[[GroupMachine, Caller, Instant], Outcome],
    *,
    is_named: bool = True,
) -> object | PendingReply:
    """Run a write on the state machine of the group's partition, at the time `context.now`.

    That time is current only until the handler first awaits. For `is_named`, see `caller_of`. For errors, see
    `CoordinatorRuntime.write_nowait`.
    """
    return coordinator.runtime.write_nowait(
        coordinator.partition_for(group_id),
        lambda machine, token, now: decide(machine, caller_of(context, token, is_named=is_named), now),
        context.now,
    )
