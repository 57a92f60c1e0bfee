"""Pages for subjects and their versions, through the REST API of a schema registry."""

from __future__ import annotations

import difflib
import hashlib
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from anyio import to_thread
from msgspec import Struct
from starlette.requests import Request
from starlette.responses import Response

from ottla._common.time_limit import TimeLimitExceeded, call_within
from ottla._schemas.formats.codec import FORMAT_NAMES
from ottla._schemas.registry.subjects import topic_of
from ottla.client import AclOperation
from ottla.console.filters import BadInput
from ottla.console.site import Handler, PageError, Site, integer, is_poll, matching, name_of, paged, pairs, segment

DIFF_LINES_MAX: Final = 5000
DIFF_LENGTH_MAX: Final = 1 << 20
DIFF_S: Final = 3.0


class Draft(Struct, frozen=True):
    """The fields of the form for a new schema."""

    subject: str = ""
    type: str = "AVRO"
    schema: str = ""
    references: str = ""


async def _visible(site: Site, names: list[str]) -> list[str]:
    """Return the subjects that the user's ACLs cover, if the registry sees only the console's own login.

    `TOPIC-key` and `TOPIC-value` need Describe on the topic. DescribeConfigs on the cluster covers all subjects.
    """
    if await site.login_to(site.options.registry) is not None:
        return names
    if site.may(AclOperation.DESCRIBE_CONFIGS):
        await site.require(AclOperation.DESCRIBE_CONFIGS, "Viewing all subjects")
        return names
    async with site.request_slot():
        await site.watcher.poll_metadata()
    topics = site.snapshot.topics
    return [name for name in names if topic_of(name) in topics]


async def subjects(site: Site, request: Request) -> Response:
    if site.options.registry is None:
        return site.page(request, "schemas.html")
    if "register" in request.query_params:
        return await _form(site, request)
    names = await _visible(site, sorted(matching(request, await site.rest(site.options.registry, "/subjects"))))
    return site.page(request, "schemas.html", rows=paged(request, names))


async def subject(site: Site, request: Request) -> Response:
    if is_poll(request):
        return site.page(request, "layout.html")
    if not await _visible(site, [name_of(request)]):
        raise PageError(403, "Viewing a subject needs Describe on its topic, or DescribeConfigs on the cluster.")
    registry, name = site.options.registry, segment(name_of(request))
    path = f"/subjects/{name}/versions"
    versions = await site.rest(registry, path)
    shown = await site.rest(registry, f"{path}/{integer(request.query_params, 'version', versions[-1])}")
    config = await site.rest(registry, f"/config/{name}?defaultToGlobal=true")
    previous = max((version for version in versions if version < shown["version"]), default=None)
    changes: list[str] | None = []
    if previous is not None:
        before = await site.rest(registry, f"{path}/{previous}")
        changes = await _changes(before["schema"], shown["schema"])
    return site.page(
        request, "schema.html", schema=shown, versions=versions, config=config, previous=previous, changes=changes
    )


async def _changes(before: str, after: str) -> list[str] | None:
    """Return the lines of a unified diff, or None if the schemas are too large to compare."""

    def compare() -> list[str] | None:
        old, new = _indented(before).splitlines(), _indented(after).splitlines()
        if max(len(old), len(new)) > DIFF_LINES_MAX:
            return None
        return [line[:1000] for line in difflib.unified_diff(old, new, lineterm="")][3:]

    if max(len(before), len(after)) > DIFF_LENGTH_MAX:
        return None
    try:
        return await to_thread.run_sync(call_within, DIFF_S, compare, abandon_on_cancel=True)
    except TimeLimitExceeded:
        return None


def _indented(schema: str) -> str:
    """Indent a schema in JSON, unless that multiplies its size."""
    with suppress(ValueError, RecursionError):  # Protobuf is not JSON
        if schema.count("{") + schema.count("[") + schema.count(",") < 2 * DIFF_LINES_MAX:
            return json.dumps(json.loads(schema), indent=2, ensure_ascii=False)
    return schema


async def _latest(site: Site, name: str) -> Any:
    """Return a subject's latest version, or None."""
    try:
        return await site.rest(site.options.registry, f"/subjects/{segment(name)}/versions/latest")
    except PageError as error:
        if error.status != 404:
            raise
        return None


async def _authorize(site: Site) -> None:
    """A registry without the cluster's logins sees only the console's own, and a schema can reference any subject."""
    await site.require(AclOperation.DESCRIBE_CONFIGS, "Registering a schema", site.options.registry)
    await site.require(AclOperation.ALTER, "Registering a schema", site.options.registry)


async def _form(site: Site, request: Request) -> Response:
    """Show the form, with the subject's latest schema as the draft."""
    if is_poll(request):
        return site.page(request, "layout.html")
    await _authorize(site)
    draft = Draft(name := request.query_params["register"])
    if name and (latest := await _latest(site, name)) is not None:
        references = "\n".join(f"{r['name']} = {r['subject']} {r['version']}" for r in latest.get("references") or ())
        text = await to_thread.run_sync(_indented, latest["schema"], abandon_on_cancel=True)
        draft = Draft(name, latest.get("schemaType") or "AVRO", text, references)
    return site.page(request, "schema_form.html", draft=draft, formats=FORMAT_NAMES)


def _request_body(draft: Draft) -> dict[str, Any]:
    if draft.subject in ("", ".", "..") or not draft.schema.strip() or draft.type not in FORMAT_NAMES:
        raise BadInput("A schema needs a subject, a format and a text.")
    references = []
    for name, target in pairs(draft.references, "="):
        if (found := re.fullmatch(r"(.*\S) ([0-9]{1,9})", target)) is None:
            raise BadInput(f"The reference {name!r} is not of the form name = subject version.")
        references.append({"name": name, "subject": found[1], "version": int(found[2])})
    return {"schema": draft.schema, "schemaType": draft.type, "references": references}


async def register(site: Site, request: Request) -> Response:
    """Show a draft's changes and compatibility. Register it only if exactly that result has been confirmed."""
    await _authorize(site)
    form, registry = await request.form(), site.options.registry
    fields = (str(form.get(name, "")).replace("\r\n", "\n") for name in Draft.__struct_fields__)
    draft = Draft(next(fields).strip(), *fields)
    body, name = _request_body(draft), segment(draft.subject)
    latest = await _latest(site, draft.subject)
    digest = hashlib.sha256(json.dumps([draft.subject, body, latest and latest["version"]]).encode()).hexdigest()
    if form.get("checked") == digest:
        registered = await site.rest(registry, f"/subjects/{name}/versions", "POST", body)
        return site.done(request, f"Registered in {draft.subject} with id {registered['id']}.", go=f"/schemas/{name}")
    try:
        verdict = await site.rest(registry, f"/compatibility/subjects/{name}/versions?verbose=true", "POST", body)
        problems = [] if verdict["is_compatible"] else verdict.get("messages") or ["It is not compatible."]
    except PageError as error:
        if error.status != 422:
            raise
        problems = [str(error)]
    config = await site.rest(registry, f"/config/{name}?defaultToGlobal=true")
    preview = {
        "digest": digest,
        "problems": problems,
        "level": config.get("compatibilityLevel"),
        "latest": latest and latest["version"],
        "changes": latest and await _changes(latest["schema"], draft.schema),
        "is_repeated": "checked" in form,
    }
    return site.page(request, "schema_form.html", draft=draft, formats=FORMAT_NAMES, preview=preview)


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /schemas": subjects,
    "POST /schemas": register,
    "GET /schemas/{name}": subject,
}
