"""Pages for job queues: their jobs by state, their dead letters, and redrive."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from ottla._common.dead_letters import origin_of
from ottla.client import ConsumerRecord
from ottla.console.formatting import counted
from ottla.console.pages.groups import FRESH_MS
from ottla.console.site import Handler, PageError, Site, integer, matching, name_of, paged, segment
from ottla.console.watch import now_ms
from ottla.errors import KafkaError

LETTERS_SHOWN: Final = 20


async def queues(site: Site, request: Request) -> Response:
    known = site.snapshot.queues
    rows = paged(
        request,
        [known[name] for name in matching(request, sorted(known))],
        name=lambda queue: queue.description.name,
        waiting=lambda queue: queue.waiting_history.last,
        delayed=lambda queue: queue.description.delayed or 0,
        dead=lambda queue: queue.description.dead or 0,
    )
    return site.page(request, "queues.html", rows=rows)


async def queue(site: Site, request: Request) -> Response:
    name = name_of(request)
    state = site.snapshot.queues.get(name)
    letters: list[ConsumerRecord] = []
    async with site.request_slot():
        if state is None or not 0 <= now_ms() - state.seen_ms <= FRESH_MS:
            state = await site.watcher.poll_queue(name)
        if state.description.dead:
            with suppress(KafkaError):  # the user may be authorized to describe a topic but not to read it
                letters = await site.admin.queues.dead_letters(name, max_records=LETTERS_SHOWN)
    shown = [(letter, origin_of(letter.headers)) for letter in reversed(letters)]
    return site.page(request, "queue.html", queue=state, letters=shown)


async def create(site: Site, request: Request) -> Response:
    form = await request.form()
    name = str(form.get("name", "")).strip()
    async with site.request_slot():
        await site.admin.queues.create(name, max_attempts=integer(form, "attempts", 0) or None)
    return site.done(request, f"Created the queue {name}.", go=f"/queues/{segment(name)}")


async def redrive(site: Site, request: Request) -> Response:
    async with site.request_slot():
        result = await site.admin.queues.redrive(name_of(request))
    message = f"Moved {counted(result.moved, 'dead letter')} back into {name_of(request)}."
    if result.kept:
        raise PageError(409, message + "".join(f" Kept {count}: {why}." for why, count in result.kept.items()))
    return site.done(request, message)


async def delete(site: Site, request: Request) -> Response:
    async with site.request_slot():
        await site.admin.queues.delete(name_of(request))
    site.snapshot.queues.pop(name_of(request), None)
    site.snapshot.queue_names = [name for name in site.snapshot.queue_names if name != name_of(request)]
    return site.done(request, f"Deleted the queue {name_of(request)}.", go="/queues")


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /queues": queues,
    "POST /queues": create,
    "GET /queues/{name}": queue,
    "POST /queues/{name}/redrive": redrive,
    "POST /queues/{name}/delete": delete,
}
