"""Pages for Streams applications. The group lists the instances, and each one serves its status over HTTP."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import anyio
from starlette.requests import Request
from starlette.responses import Response

from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.streams_group_describe import StreamsGroupDescribeRequest
from ottla._protocol.versions import ApiKey
from ottla.client.lowlevel import MalformedSubscription, decode_subscription
from ottla.console.site import Handler, PageError, Site, matching, name_of, paged
from ottla.console.topology import Application

ASSIGNORS: Final = ("ottla-streams", "stream")
"""The assignor names of Streams applications in classic groups: Ottla's and Java's."""
INSTANCES_MAX: Final = 50
STATUS_TIMEOUT_S: Final = 3.0
STATUS_BYTES_MAX: Final = 1 << 20
_BAD_STATUS: Final = (PageError, LookupError, TypeError, ValueError, OverflowError, RecursionError)
_ADDRESS: Final = re.compile(r"([a-zA-Z0-9._-]+|\[[0-9a-fA-F:]+\]):[0-9]{1,5}")
"""Only `host:port` is accepted, so that a group member cannot choose the path that the console requests."""


async def applications(site: Site, request: Request) -> Response:
    groups = (site.snapshot.groups[name] for name in matching(request, site.snapshot.groups))
    rows = [group for group in groups if group.kind == "streams" or group.assignor in ASSIGNORS]
    return site.page(request, "streams.html", rows=paged(request, rows))


async def application(site: Site, request: Request) -> Response:
    name, network, described = name_of(request), site.admin.network, None
    addresses: set[str] = set()
    async with site.request_slot():
        group = site.snapshot.groups.get(name) or await site.watcher.poll_group(name)
        if group.kind == "streams":
            describe = StreamsGroupDescribeRequest(group_ids=(name,))
            (described,) = (await network.send_to_coordinator(name, ApiKey.STREAMS_GROUP_DESCRIBE, describe)).groups
            addresses = {f"{at.host}:{at.port}" for member in described.members if (at := member.user_endpoint)}
        else:
            response = await network.send_to_coordinator(
                name, ApiKey.DESCRIBE_GROUPS, DescribeGroupsRequest(groups=(name,))
            )
            for member in response.groups[0].members:
                with suppress(MalformedSubscription, ValueError, LookupError, TypeError, RecursionError):
                    addresses.add(str(json.loads(decode_subscription(member.member_metadata).user_data or b"")["host"]))
    if addresses or group.state == "Empty":  # a classic group hides its subscriptions during a rebalance
        group.instances = sorted(filter(_ADDRESS.fullmatch, addresses))[:INSTANCES_MAX]
    # Any user with Read on a group can join it and advertise any address. Users who log in are not trusted with the
    # console's network, so only the operator's list counts for them.
    queried = [address for address in group.instances if site.user is None or address in site.options.streams]
    found, unresponsive = Application(), set(queried)

    async def query(address: str) -> None:
        with anyio.move_on_after(STATUS_TIMEOUT_S), suppress(*_BAD_STATUS):
            url = site.options.streams.get(address, f"http://{address}")
            status = await site.rest(url, "/status", max_bytes=STATUS_BYTES_MAX)
            if status["application_id"] == name:
                found.on_status(address, status)
                unresponsive.discard(address)

    async with anyio.create_task_group() as tasks:
        for address in queried:
            tasks.start_soon(query, address)
    if described is not None and not found.graphs:
        found.on_described(described)
    found.tasks.sort(key=lambda task: (task.state != "restoring", len(task.task_id), task.task_id, task.instance))
    return site.page(
        request,
        "application.html",
        group=group,
        app=found,
        unresponsive=sorted(unresponsive),
        unlisted=[address for address in group.instances if address not in queried],
        rows=paged(request, found.tasks),
    )


ROUTES: Final[Mapping[str, Handler]] = {"GET /streams": applications, "GET /streams/{name}": application}
