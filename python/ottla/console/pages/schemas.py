"""Pages for subjects and their versions, through the REST API of a schema registry."""

from __future__ import annotations

import difflib
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from ottla.client import AclOperation
from ottla.console.site import Handler, PageError, Site, integer, matching, name_of, paged, segment

DIFF_LINES_MAX: Final = 5000


async def _visible(site: Site, names: list[str]) -> list[str]:
    """Return the subjects that the user's ACLs cover. The registry sees only the console's own login.

    `TOPIC-key` and `TOPIC-value` need Describe on the topic. DescribeConfigs on the cluster covers all subjects.
    """
    if site.may(AclOperation.DESCRIBE_CONFIGS):
        await site.require(AclOperation.DESCRIBE_CONFIGS, "Viewing all subjects")
        return names
    async with site.request_slot():
        await site.watcher.poll_metadata()
    topics = site.snapshot.topics
    return [name for name in names if name.endswith(("-key", "-value")) and name.rpartition("-")[0] in topics]


async def subjects(site: Site, request: Request) -> Response:
    if site.options.registry is None:
        return site.page(request, "schemas.html")
    names = await _visible(site, sorted(matching(request, await site.rest(site.options.registry, "/subjects"))))
    return site.page(request, "schemas.html", rows=paged(request, names))


async def subject(site: Site, request: Request) -> Response:
    if not await _visible(site, [name_of(request)]):
        raise PageError(403, "Viewing a subject needs Describe on its topic, or DescribeConfigs on the cluster.")
    registry, name = site.options.registry, segment(name_of(request))
    path = f"/subjects/{name}/versions"
    versions = await site.rest(registry, path)
    shown = await site.rest(registry, f"{path}/{integer(request.query_params, 'version', versions[-1])}")
    config = await site.rest(registry, f"/config/{name}?defaultToGlobal=true")
    previous, changes = max((version for version in versions if version < shown["version"]), default=None), []
    if previous is not None:
        before = await site.rest(registry, f"{path}/{previous}")
        changes = list(difflib.unified_diff(_lines(before["schema"]), _lines(shown["schema"]), lineterm=""))[3:]
    return site.page(
        request, "schema.html", schema=shown, versions=versions, config=config, previous=previous, changes=changes
    )


def _lines(schema: str) -> list[str]:
    with suppress(ValueError, RecursionError):  # Protobuf is not JSON
        schema = json.dumps(json.loads(schema), indent=2, ensure_ascii=False)
    return schema.splitlines()[:DIFF_LINES_MAX]


ROUTES: Final[Mapping[str, Handler]] = {"GET /schemas": subjects, "GET /schemas/{name}": subject}
