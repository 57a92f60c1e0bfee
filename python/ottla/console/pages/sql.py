"""The SQL page. Each query runs in a new process, which reads the topics with the user's credentials."""

from __future__ import annotations

import logging
import os
import signal
import sys
from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any, Final

import anyio
import msgspec
import trio
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from ottla.console.site import CLIENT_ID, Handler, Site, matching, with_own_timeout
from ottla.console.sql_process import STARTUP_S, Columns, Job, Outcome

log = logging.getLogger("ottla.console")

QUERY_LENGTH_MAX: Final = 4000
QUEUE_S: Final = 10.0
TOPICS_SHOWN: Final = 30
COLUMNS_KEPT_S: Final = 10.0
_ENVIRONMENT: Final = {"ARROW_DEFAULT_MEMORY_POOL": "system", "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
"""Arrow's default allocator and the thread pools reserve memory, which would count towards the limit."""


@with_own_timeout
async def sql(site: Site, request: Request) -> Response:
    """Show the form. A link only fills it in, so another site cannot start a query."""
    is_installed = _is_installed()
    if "hx-request" not in request.headers:  # an open page starts no process for columns that it has already
        for name in [name for name, (at_s, _) in site.columns.items() if anyio.current_time() - at_s > COLUMNS_KEPT_S]:
            del site.columns[name]
    query, outcome = request.query_params.get("query", "").strip(), None
    if query and is_installed and request.headers.get("hx-trigger") == "sql":
        outcome = await _run(site, query, skips_invalid="skip" in request.query_params)
    status = 200 if outcome is None else outcome.status
    shown = _topics(site, request)
    return site.page(request, "sql.html", status=status, is_installed=is_installed, outcome=outcome, **shown)


def _is_installed() -> bool:
    return all(map(find_spec, ("duckdb", "pyarrow")))


def _topics(site: Site, request: Request) -> dict[str, Any]:
    """Return the values of sql_topics.html: the columns of the first matching topics, or None where not read yet."""
    names = sorted(matching(request, (name for name, topic in site.snapshot.topics.items() if not topic.is_internal)))
    topics = {name: site.columns.get(name, (0, None))[1] for name in names[:TOPICS_SHOWN]}
    return {"topics": topics, "more": len(names) - len(topics)}


@with_own_timeout
async def columns(site: Site, request: Request) -> Response:
    """Read the columns that the list of topics still lacks. They may need a sample, so that takes a process too."""
    missing = [name for name, found in _topics(site, request)["topics"].items() if found is None]
    is_possible = _is_installed() and site.snapshot.current_error is None and not site.options.describing.locked()
    if missing and is_possible and request.headers.get("hx-trigger") == "columns":
        async with site.options.describing:
            outcome = await _in_process(replace(await _job(site, "", skips_invalid=True), topics=missing))
        found = outcome.topics or {missing[0]: Columns(failure=outcome.failure)}
        site.columns.update({name: (anyio.current_time(), one) for name, one in found.items()})
    return site.page(request, "sql_topics.html", **_topics(site, request))


async def _run(site: Site, query: str, *, skips_invalid: bool) -> Outcome:
    options = site.options
    if len(query) > QUERY_LENGTH_MAX:
        return Outcome(status=400, failure=f"A query has at most {QUERY_LENGTH_MAX} characters here. Use ottla sql.")
    site.request_slot()  # raises if the cluster is down
    user_lock = options.query_locks.setdefault(site.user.name if site.user else "", anyio.Lock())
    with anyio.move_on_after(QUEUE_S) as waiting:
        async with (
            user_lock,
            options.query_slots,
        ):
            waiting.deadline = anyio.current_time() + STARTUP_S + options.sql_timeout_s + 1
            return await _in_process(await _job(site, query, skips_invalid=skips_invalid))
    return Outcome(status=503, failure="The console is busy with other queries. Try again.")


async def _job(site: Site, query: str, *, skips_invalid: bool) -> Job:
    options = site.options
    return Job(
        query=query,
        client={"servers": site.snapshot.servers, "client_id": CLIENT_ID, **await _credentials(site)},
        registry=options.registry,
        registry_config=dict(await site.registry_config()),
        skips_invalid=skips_invalid,
        timeout_s=options.sql_timeout_s,
        memory_bytes=options.sql_memory_bytes,
    )


async def _credentials(site: Site) -> dict[str, Any]:
    """Return the user's client settings. Without a login, the process finds the console's own in its environment."""
    settings: dict[str, Any] = {} if site.user is None else dict(site.user.security)
    if callable(token := settings.get("sasl_token")):
        settings["sasl_token"] = await trio.to_thread.run_sync(token, abandon_on_cancel=True)
    return settings


async def _in_process(job: Job) -> Outcome:
    async def kill(process: trio.Process) -> None:
        process.kill()

    done = await trio.run_process(
        [sys.executable, "-P", "-m", "ottla.console.sql_process"],
        stdin=msgspec.json.encode(job, enc_hook=os.fspath),
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        deliver_cancel=kill,
        env=os.environ | _ENVIRONMENT,
    )
    if done.returncode == 0:
        return msgspec.json.decode(done.stdout, type=Outcome)
    if done.returncode == -signal.SIGALRM:
        advice = "Filter on _timestamp, _offset or _partition, or use ottla sql."
        return Outcome(status=504, failure=f"The query exceeded the time limit of {job.timeout_s:g} s. {advice}")
    log.warning("A query ended with status %d: %r", done.returncode, done.stderr[-500:].decode(errors="replace"))
    return Outcome(
        status=400, failure="The query has failed, probably for lack of memory. Narrow it, or use ottla sql."
    )


ROUTES: Final[Mapping[str, Handler]] = {"GET /sql": sql, "GET /sql/columns": columns}
