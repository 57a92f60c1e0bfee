"""Pages for topics, their partitions and their settings."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from ottla.client import NewTopic, ResourceType
from ottla.console import health
from ottla.console.formatting import counted
from ottla.console.site import Handler, PageError, Site, integer, matching, name_of, paged, pairs, segment
from ottla.console.snapshot import TopicState
from ottla.console.watch import now_ms


async def topic_named(site: Site, name: str) -> TopicState:
    """Return a topic, refreshing metadata if the snapshot lacks it. May raise `PageError` or `KafkaError`."""
    if name not in site.snapshot.topics and re.fullmatch(r"[a-zA-Z0-9._-]{1,249}", name):
        async with site.request_slot():
            await site.admin.network.refresh([name])
            if name in site.admin.network.view.topics:
                await site.watcher.poll_metadata()
    if name not in site.snapshot.topics:
        raise PageError(404, f"There is no topic {name}.")
    return site.snapshot.topics[name]


async def topics(site: Site, request: Request) -> Response:
    known, with_internal = site.snapshot.topics, "internal" in request.query_params
    rows = paged(
        request,
        [known[name] for name in matching(request, known) if with_internal or not known[name].is_internal],
        name=lambda topic: topic.view.name,
        partitions=lambda topic: len(topic.view.partitions),
        records=lambda topic: topic.records or 0,
        rate=lambda topic: topic.rate.last,
        size=lambda topic: topic.size or 0,
        written=lambda topic: topic.written_ms or 0,
        lag=lambda topic: sum(topic.readers.values()),
    )
    unhealthy = {finding.topic for finding in site.snapshot.findings} | site.snapshot.degraded.keys()
    return site.page(request, "topics.html", rows=rows, unhealthy=unhealthy)


async def topic(site: Site, request: Request) -> Response:
    state = await topic_named(site, name_of(request))
    findings = health.of_topic(site.snapshot, state.view.name, now_ms())
    rows = paged(request, state.view.partitions.items())
    return site.page(request, "topic.html", topic=state, findings=findings, rows=rows)


async def settings(site: Site, request: Request) -> Response:
    state = await topic_named(site, name_of(request))
    async with site.request_slot():
        configs = await site.admin.configs.describe(ResourceType.TOPIC, state.view.name)
    return site.page(request, "topic_settings.html", topic=state, configs=configs)


async def create(site: Site, request: Request) -> Response:
    form = await request.form()
    new = NewTopic(
        name=str(form.get("name", "")).strip(),
        partitions=integer(form, "partitions", -1),
        replication_factor=integer(form, "replicas", -1, bits=15),
        configs=dict(pairs(form.get("configs", ""), "=")),
    )
    async with site.request_slot():
        (made,) = await site.admin.topics.create([new])
        await site.admin.network.refresh_until_known([made.name], auto_create=False, timeout_ms=30_000)
    message = f"Created {made.name} with {counted(made.partitions, 'partition')}."
    return site.done(request, message, go=f"/topics/{made.name}")


async def configure(site: Site, request: Request) -> Response:
    name, form = name_of(request), await request.form()
    key, value = str(form.get("key", "")), str(form.get("value", "")).strip()
    async with site.request_slot():
        await site.admin.configs.alter(ResourceType.TOPIC, name, {key: value or None})
    return site.done(request, f"{key} is now {value or 'the default'}.", go=f"/topics/{segment(name)}/settings")


async def grow(site: Site, request: Request) -> Response:
    name, count = name_of(request), integer(await request.form(), "count", 0)
    async with site.request_slot():
        await site.admin.topics.set_partition_count(name, count)
    return site.done(request, f"{name} now has {count} partitions.", go=f"/topics/{segment(name)}")


async def delete(site: Site, request: Request) -> Response:
    async with site.request_slot():
        await site.admin.topics.delete([name_of(request)])
        await site.watcher.poll_metadata()
    return site.done(request, f"Deleted {name_of(request)}.", go="/topics")


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /topics": topics,
    "POST /topics": create,
    "GET /topics/{name}": topic,
    "GET /topics/{name}/settings": settings,
    "POST /topics/{name}/settings": configure,
    "POST /topics/{name}/partitions": grow,
    "POST /topics/{name}/delete": delete,
}
