"""Pages for groups of every type: lag, members, rebalances and offset resets."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from ottla._common.topic_partition import TopicPartition
from ottla.client import OffsetAndMetadata, PartitionLag
from ottla.console.drawing import timeline
from ottla.console.filters import BadInput, parse_time
from ottla.console.formatting import counted
from ottla.console.site import Handler, Site, is_poll, matching, name_of, paged, segment
from ottla.console.snapshot import SEVERITIES, GroupState
from ottla.console.watch import now_ms

FRESH_MS: Final = 1000
"""The time for which a group's description is cached and shared between browsers."""


async def groups(site: Site, request: Request) -> Response:
    known = site.snapshot.groups
    rows = paged(
        request,
        sorted((known[name] for name in matching(request, known)), key=lambda g: min(SEVERITIES.index(g.severity), 2)),
        name=lambda group: group.group_id,
        kind=lambda group: group.kind,
        state=lambda group: group.state,
        members=lambda group: 0 if group.description is None else len(group.description.members),
        lag=lambda group: group.lag,
        time=lambda group: group.lag_ms or 0,
    )
    return site.page(request, "groups.html", rows=rows)


async def _described(site: Site, request: Request) -> GroupState:
    async with site.request_slot():
        return await site.watcher.poll_group(name_of(request))


async def group(site: Site, request: Request) -> Response:
    """Show a group. The first render uses the snapshot, and polls describe the group again."""
    state = site.snapshot.groups.get(name_of(request))
    if (
        state is None
        or state.description is None
        or (is_poll(request) and not 0 <= now_ms() - state.seen_ms <= FRESH_MS)
    ):
        state = await _described(site, request)
    span_ms, lanes = timeline(state, now_ms())
    rows = paged(request, state.lags, name=lambda lag: lag.partition, lag=lambda lag: lag.lag or 0)
    return site.page(request, "group.html", group=state, rows=rows, span_ms=span_ms, lanes=lanes)


async def preview(site: Site, request: Request) -> Response:
    """Preview an offset reset. The form carries the offsets, so the reset sets exactly what was shown."""
    state, query = await _described(site, request), request.query_params
    lags = [lag for lag in state.lags if query.get("topic", "") in ("", lag.partition.topic)]
    wanted = await _targets(site, lags, query.get("to", "").strip())
    rows = [(lag, min(max(at, lag.log_start_offset), lag.log_end_offset)) for lag, at in zip(lags, wanted, strict=True)]
    offsets = " ".join(f"{lag.partition.topic}:{lag.partition.partition}:{offset}" for lag, offset in rows)
    return site.page(request, "reset_preview.html", group=state, rows=rows, offsets=offsets)


async def _targets(site: Site, lags: Sequence[PartitionLag], to: str) -> list[int]:
    if to in ("earliest", "latest"):
        return [lag.log_start_offset if to == "earliest" else lag.log_end_offset for lag in lags]
    if re.fullmatch(r"[+-]?[0-9]{1,18}", to):
        return [int(to) + ((lag.committed or lag.log_start_offset) if to[0] in "+-" else 0) for lag in lags]
    time_ms = parse_time(to, now_ms())
    async with site.request_slot():
        found = await site.admin.offsets.offsets_for_times({lag.partition: time_ms for lag in lags})
    return [found[lag.partition] for lag in lags]


async def reset(site: Site, request: Request) -> Response:
    state, form = await _described(site, request), await request.form()
    if state.description is not None and state.description.members:
        raise BadInput("The group has members. Stop its consumers first.")
    entries = [re.fullmatch(r"([^:]+):([0-9]{1,9}):([0-9]{1,18})", e) for e in str(form.get("offsets", "")).split()]
    offsets = {TopicPartition(e[1], int(e[2])): OffsetAndMetadata(int(e[3])) for e in entries if e}
    if not offsets or not all(entries):
        raise BadInput("Preview the offsets first.")
    async with site.request_slot():
        if state.kind == "share":
            await site.admin.groups.set_share_offsets(state.group_id, {p: at.offset for p, at in offsets.items()})
        else:
            await site.admin.groups.set_offsets(state.group_id, offsets)
    await _described(site, request)
    return site.done(request, f"Set {counted(len(offsets), 'offset')}.", go=f"/groups/{segment(state.group_id)}")


async def delete(site: Site, request: Request) -> Response:
    async with site.request_slot():
        await site.admin.groups.delete(name_of(request))
    site.snapshot.groups.pop(name_of(request), None)
    return site.done(request, f"Deleted {name_of(request)}.", go="/groups")


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /groups": groups,
    "GET /groups/{name}": group,
    "GET /groups/{name}/offsets": preview,
    "POST /groups/{name}/offsets": reset,
    "POST /groups/{name}/delete": delete,
}
