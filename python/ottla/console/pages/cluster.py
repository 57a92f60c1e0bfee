"""Pages for the overview, brokers (with quorum and disks), transactions and the name search."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from ottla.client import ResourceType
from ottla.console import health
from ottla.console.site import Handler, PageError, Site, integer, matching, paged
from ottla.console.storage_health import of_scrubs, of_storage
from ottla.console.watch import now_ms

SHOWN: Final = 6


async def overview(site: Site, request: Request) -> Response:
    snapshot = site.snapshot
    topics = [topic for topic in snapshot.topics.values() if not topic.is_internal]
    return site.page(
        request,
        "overview.html",
        topics=topics,
        busiest=sorted(topics, key=lambda topic: (-topic.rate.last, -(topic.records or 0)))[:SHOWN],
        groups=sorted(snapshot.groups.values(), key=lambda group: -group.lag),
        round_trips={f"Broker {node}": series for node, series in sorted(snapshot.round_trips.items())},
    )


async def brokers(site: Site, request: Request) -> Response:
    snapshot = site.snapshot
    found = [*health.of_brokers(snapshot, now_ms()), *health.of_partitions(snapshot, snapshot.degraded, now_ms())]
    found += [*health.of_strays(snapshot), *of_storage(snapshot, now_ms()), *of_scrubs(snapshot, now_ms())]
    disks = [
        (node, disk, [partition.partition_size for topic in disk.topics for partition in topic.partitions])
        for node, directories in snapshot.log_dirs.items()
        for disk in directories
    ]
    rows = paged(request, snapshot.reassignments.items())
    return site.page(request, "brokers.html", findings=health.worst_first(found), disks=disks, rows=rows)


async def broker(site: Site, request: Request) -> Response:
    node = integer(request.path_params, "name", 0)
    async with site.request_slot():
        if node not in site.snapshot.brokers:
            raise PageError(404, f"Broker {node} is not in the cluster.")
        configs = {entry.name: entry for entry in await site.admin.configs.describe(ResourceType.BROKER, str(node))}
    return site.page(request, "broker.html", node=node, configs=[configs[n] for n in matching(request, configs)])


async def transactions(site: Site, request: Request) -> Response:
    async with site.request_slot():
        listed = {t.transactional_id: t for t in await site.admin.transactions.list_transactions()}
    rows = sorted((listed[name] for name in matching(request, listed)), key=lambda t: t.state != "Ongoing")
    found = (health.of_transaction(site.snapshot, t, now_ms()) for t in site.snapshot.transactions.values())
    return site.page(request, "transactions.html", rows=paged(request, rows), findings=health.worst_first(found))


async def find(site: Site, request: Request) -> Response:
    topics, groups = (
        sorted(matching(request, names), key=len)[:SHOWN] for names in (site.snapshot.topics, site.snapshot.groups)
    )
    return site.page(request, "find.html", topics=topics, groups=groups)


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /": overview,
    "GET /brokers": brokers,
    "GET /brokers/{name}": broker,
    "GET /transactions": transactions,
    "GET /find": find,
}
