"""Shell completion of names, fetched from the broker. A broker that does not respond quickly yields none."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import typer

TIMEOUT_MS = 2_000


def complete_topics(context: typer.Context, incomplete: str) -> list[str]:
    """Return the topic names with this prefix."""

    async def names(admin: Any) -> list[str]:
        return [topic.name for topic in await admin.topics.list_topics(internal=incomplete.startswith("_"))]

    return _known(context, incomplete, names)


def complete_groups(context: typer.Context, incomplete: str) -> list[str]:
    """Return the group IDs with this prefix."""

    async def names(admin: Any) -> list[str]:
        return [group.group_id for group in await admin.groups.list_groups()]

    return _known(context, incomplete, names)


def complete_queues(context: typer.Context, incomplete: str) -> list[str]:
    """Return the queue names with this prefix."""
    return _known(context, incomplete, lambda admin: admin.queues.list_queues())


def complete_transactional_ids(context: typer.Context, incomplete: str) -> list[str]:
    """Return the transactional IDs with this prefix."""

    async def names(admin: Any) -> list[str]:
        return [found.transactional_id for found in await admin.transactions.list_transactions()]

    return _known(context, incomplete, names)


def complete_resources(context: typer.Context, incomplete: str) -> list[str]:
    """Complete a name of the resource type in the previous argument, as in `ottla configs set topic ...`."""
    complete = {"topic": complete_topics, "group": complete_groups}.get(context.params.get("kind") or "")
    return complete(context, incomplete) if complete else []


def _known(context: typer.Context, incomplete: str, names: Callable[[Any], Awaitable[list[str]]]) -> list[str]:
    import anyio

    from ottla.cli.options import BOOTSTRAP_DEFAULT, resolve_servers
    from ottla.cli.output import run
    from ottla.client import Admin
    from ottla.errors import KafkaError

    found: list[str] = []

    async def fetch() -> None:
        servers = resolve_servers(context.params.get("bootstrap_server") or BOOTSTRAP_DEFAULT)
        with anyio.move_on_after(TIMEOUT_MS / 1000):
            async with Admin(servers) as admin:
                found.extend(await names(admin))

    with suppress(KafkaError, OSError, ValueError, typer.BadParameter, BaseExceptionGroup):
        run(fetch)
    return [name for name in found if name.startswith(incomplete)]
