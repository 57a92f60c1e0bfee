"""Pages for connectors, through the REST API of an Ottla or Apache Kafka Connect worker."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import anyio
from starlette.requests import Request
from starlette.responses import Response

from ottla.client import AclOperation, ConsumerRecord
from ottla.console.formatting import counted
from ottla.console.messages import search
from ottla.console.pages.messages import ranges_of
from ottla.console.site import Handler, PageError, Site, is_poll, matching, name_of, paged, pairs, segment

FAILURES_TIMEOUT_S: Final = 5.0
LETTERS_SHOWN: Final = 20
HIDDEN: Final = "••••••••"
"""The placeholder for a stored secret, which is never sent to the browser."""
_SECRET: Final = re.compile(
    r"password|passwd|secret|token|credential|jaas|authoriz|user\.info|(api|access|private|store).?key", re.I
)
_SECRET_VALUE: Final = re.compile(r"://[^/@\s:]*:[^/@\s]*@|password=|authorization", re.I)
_ORDER: Final = {
    state: i for i, state in enumerate(("FAILED", "UNASSIGNED", "RESTARTING", "PAUSED", "STOPPED", "RUNNING"))
}
_ACTIONS: Final = {
    "pause": ("PUT", "/pause", "Pausing"),
    "resume": ("PUT", "/resume", "Resuming"),
    "stop": ("PUT", "/stop", "Stopping"),
    "restart": ("POST", "/restart?includeTasks=true", "Restarting"),
    "delete": ("DELETE", "", "Deleted"),
}


@dataclass(frozen=True, slots=True)
class Connector:
    name: str
    status: Mapping[str, Any]
    config: Mapping[str, str]

    @property
    def parts(self) -> list[Mapping[str, Any]]:
        return [self.status.get("connector", {"state": "UNASSIGNED"}), *self.status.get("tasks", ())]

    @property
    def state(self) -> str:
        """The worst state among the connector and its tasks."""
        return min((str(part["state"]) for part in self.parts), key=lambda state: _ORDER.get(state, 1))

    @property
    def trace(self) -> str:
        return next((str(part["trace"]).strip() for part in self.parts if part.get("trace")), "")

    @property
    def cause(self) -> str:
        """The trace's last line that is not a stack frame: Java's root cause, or Python's exception."""
        lines = [line for line in self.trace.splitlines() if line and not line[0].isspace()]
        return re.sub(r"^(Caused by: )?([a-z_0-9]+\.)*(?=[A-Z])", "", lines[-1]) if lines else ""


async def _request(site: Site, request: Request, rest: str, method: str = "GET", body: Any = None) -> Any:
    return await site.rest(site.options.connect, f"/connectors/{segment(name_of(request))}{rest}", method, body)


async def _all(site: Site) -> list[Connector]:
    found = await site.rest(site.options.connect, "/connectors?expand=status&expand=info")
    return [
        Connector(name, one.get("status", {}), one.get("info", {}).get("config", {})) for name, one in found.items()
    ]


async def visible_connectors(site: Site) -> tuple[list[Connector], str]:
    """Return the connectors that the user may view, for other pages, and the reason if the worker gave none."""
    if site.options.connect is None:
        return [], ""
    with anyio.move_on_after(FAILURES_TIMEOUT_S):
        try:
            await site.require(AclOperation.DESCRIBE_CONFIGS, "Viewing connectors", site.options.connect)
            return await _all(site), ""
        except PageError as error:
            return [], "" if error.status == 403 else str(error)
    return [], f"The worker did not respond within {FAILURES_TIMEOUT_S:.0f} s."


async def connectors(site: Site, request: Request) -> Response:
    if site.options.connect is None:
        return site.page(request, "connectors.html")
    rows = [row for row in await _all(site) if matching(request, [row.name])]
    rows.sort(key=lambda row: (_ORDER.get(row.state, 1), row.name))
    return site.page(request, "connectors.html", rows=paged(request, rows))


async def failures(site: Site, request: Request) -> Response:
    """Render the overview's failed connectors. They load separately, so a slow worker delays nothing else."""
    found, error = {}, f"The worker did not respond within {FAILURES_TIMEOUT_S:.0f} s."
    with anyio.move_on_after(FAILURES_TIMEOUT_S):
        try:
            found, error = await site.rest(site.options.connect, "/connectors?expand=status"), ""
        except PageError as rejection:
            error = str(rejection)
    known = (Connector(name, found[name].get("status", {}), {}) for name in sorted(found))
    return site.page(request, "connector_failures.html", failed=[c for c in known if c.state == "FAILED"], error=error)


def _is_letter_of(name: str, record: ConsumerRecord) -> bool:
    """Return whether the connector's replay takes this dead letter. Connectors may share a dead-letter topic."""
    return dict(record.headers).get("__connect.errors.connector.name") in (None, b"", name.encode())


async def connector(site: Site, request: Request) -> Response:
    found = Connector(
        name_of(request), await _request(site, request, "/status"), await _request(site, request, "/config")
    )
    topics, progress, letters, waiting = [], [], [], 0
    with suppress(PageError):  # topic tracking can be off, and only Ottla's workers report progress
        topics = (await _request(site, request, "/topics"))[found.name]["topics"]
        progress = [
            task for task in await site.rest(site.options.connect, "/progress") if task["connector"] == found.name
        ]
    queue = found.config.get("errors.deadletterqueue.topic.name", "")
    if (topic := site.snapshot.topics.get(queue)) is not None:
        async with site.request_slot():
            ranges = await ranges_of(site, topic)
            for p, done in (await site.admin.offsets.committed(f"connect-{found.name}-replay", list(ranges))).items():
                ranges[p] = range(max(ranges[p].start, done.offset), ranges[p].stop)
            own = await search(
                site.admin.network, ranges, partial(_is_letter_of, found.name), limit=LETTERS_SHOWN, backwards=True
            )
            letters = own.records
            waiting = len(letters) + sum(map(len, own.left.values()))
    return site.page(
        request,
        "connector.html",
        connector=found,
        topics=topics,
        progress=progress,
        queue=queue,
        letters=letters,
        waiting=waiting,
    )


async def act(site: Site, request: Request) -> Response:
    action = request.path_params["action"]
    if action not in _ACTIONS:
        raise PageError(404, f"There is no action {action}.")
    method, rest, said = _ACTIONS[action]
    await _request(site, request, rest, method)
    return site.done(request, f"{said} {name_of(request)}.", go="/connectors" if action == "delete" else None)


async def replay(site: Site, request: Request) -> Response:
    try:
        outcome = await _request(site, request, "/replay", "POST")
    except PageError as error:
        if error.status in (404, 405):
            raise PageError(404, f"{error} Replay needs the connector on an Ottla worker.") from error
        raise
    message = f"Replayed {counted(outcome['sent'], 'dead letter')}; {outcome['failed']} failed again."
    if skipped := outcome.get("skipped"):
        message += f" Skipped {skipped} that newer records have replaced, or that another connector wrote."
    return site.done(request, message, status=409 if outcome["failed"] else 200)


async def plugins(site: Site, request: Request) -> Response:
    if is_poll(request):
        return site.page(request, "layout.html")
    found = await site.rest(site.options.connect, "/connector-plugins")
    return site.page(request, "plugins.html", plugins=[p | {"name": p["class"].split(".")[-1]} for p in found])


async def form(site: Site, request: Request) -> Response:
    """Render or save the form of a new or existing connector. Its fields and errors come from validation."""
    if is_poll(request):
        return site.page(request, "layout.html")
    is_new, worker = request.scope["path"].startswith("/plugins/"), site.options.connect
    stored = {"connector.class": name_of(request)} if is_new else await _request(site, request, "/config")
    config, is_saved = dict(stored), False
    if request.method == "POST":
        posted = {name: str(value) for name, value in (await request.form()).items()}
        is_saved, more = posted.pop("_save", None) is not None, pairs(posted.pop("_more", ""), "=")
        config = {name: value for name, value in posted.items() if value or stored.get(name) == ""} | dict(more)
        config = {name: stored.get(name, "") if value == HIDDEN else value for name, value in config.items()}
        config |= {name: stored[name] for name in ("connector.class", "name") if name in stored}
    # Send only the changed keys, because the worker may have masked the secrets in `stored`.
    if is_saved and not is_new:
        changes = {name: config.get(name) for name in stored | config if config.get(name) != stored.get(name)}
        await _request(site, request, "/config", "PATCH", changes)
        return site.done(request, f"Saved {name_of(request)}.", go=f"/connectors/{segment(name_of(request))}")
    plugin = config["connector.class"]
    checked = await site.rest(worker, f"/connector-plugins/{segment(plugin)}/config/validate", "PUT", config)
    if is_saved and not checked["error_count"]:
        name = config.get("name", "")
        await site.rest(worker, "/connectors", "POST", {"name": name, "config": config})
        return site.done(request, f"Created {name}.", go=f"/connectors/{segment(name)}")
    entries = {entry["value"]["name"]: entry for entry in checked["configs"] if entry["value"]}
    fields = {name: e for name, e in entries.items() if e["definition"] and (e["value"]["visible"] or name in config)}
    for name, value in config.items():
        is_password = name in fields and fields[name]["definition"]["type"] == "PASSWORD"
        is_secret = is_password or _SECRET.search(name) or _SECRET_VALUE.search(value or "")
        if value and value == stored.get(name) and (is_secret or (name not in fields and "\n" in value)):
            config[name] = HIDDEN
    sections: dict[str, list[Any]] = {"Essentials": []}
    for name, entry in fields.items():
        definition = entry["definition"]
        is_own = definition["importance"] == "HIGH" and definition["group"] not in ("Transforms", "Predicates")
        if name != "connector.class":
            is_essential = definition["required"] or is_own
            sections.setdefault("Essentials" if is_essential else definition["group"] or "Options", []).append(entry)
    return site.page(
        request,
        "connector_form.html",
        plugin=plugin,
        is_new=is_new,
        sections=sections,
        config=config,
        more="\n".join(f"{name}={value}" for name, value in config.items() if name not in fields),
        errors={n: e["value"]["errors"] for n, e in entries.items() if e["value"]["errors"]}
        if request.method == "POST"
        else None,
    )


async def _authorized(handler: Handler, site: Site, request: Request) -> Response:
    """Run a handler if the user's ACLs cover it. The worker sees only the console's own login.

    A connector runs with the worker's permissions. A user with Alter on the cluster can grant any ACL anyway.
    """
    if site.options.connect is not None:
        if request.method == "POST":
            await site.require(AclOperation.ALTER, "Changing connectors", site.options.connect)
        await site.require(AclOperation.DESCRIBE_CONFIGS, "Viewing connectors", site.options.connect)
    return await handler(site, request)


_HANDLERS: Final[Mapping[str, Handler]] = {
    "GET /connectors": connectors,
    "GET /connectors/{name}": connector,
    "GET /connectors/{name}/settings": form,
    "POST /connectors/{name}/settings": form,
    "POST /connectors/{name}/replay": replay,
    "POST /connectors/{name}/{action}": act,
    "GET /failed-connectors": failures,
    "GET /plugins": plugins,
    "GET /plugins/{name}": form,
    "POST /plugins/{name}": form,
}
ROUTES: Final[Mapping[str, Handler]] = {route: partial(_authorized, handler) for route, handler in _HANDLERS.items()}
