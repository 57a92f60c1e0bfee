"""Pages for the records of a topic: search, live tail, download, produce and resend."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from anyio import to_thread
from starlette.requests import Request
from starlette.responses import Response

from ottla._common.dead_letters import Origin, origin_of
from ottla._common.extras import MissingExtra
from ottla._common.queues import dead_letter_topic
from ottla._common.topic_partition import TopicPartition
from ottla._schemas.registry.lookup import Schemas
from ottla.client import EARLIEST, LATEST, ConsumerRecord, SecuritySettings
from ottla.client.lowlevel import list_offsets
from ottla.console.decoding import Decoder
from ottla.console.filters import BadInput, Filter, parse_filter, parse_time
from ottla.console.markup import text_of
from ottla.console.messages import search
from ottla.console.pages.topics import topic_named
from ottla.console.site import CLIENT_ID, Handler, PageError, Site, integer, is_poll, name_of, pairs
from ottla.console.snapshot import TopicState
from ottla.console.watch import now_ms
from ottla.errors import AuthorizationError

SHOWN: Final = 50
DOWNLOADED: Final = 10_000
PARTITIONS_MAX: Final = 200
"""The maximum number of partitions per search. Others must be selected by number."""

Ranges = dict[TopicPartition, range]


async def ranges_of(site: Site, topic: TopicState, index: int = -1, *, read_committed: bool = False) -> Ranges:
    """Return the offset ranges of one partition, or of the first `PARTITIONS_MAX`.

    Partitions whose leaders do not respond are omitted. If none responds, raise `PageError`.
    """
    name, network = topic.view.name, site.admin.network
    if index >= 0 and index not in topic.view.partitions:
        raise BadInput(f"{name} has no partition {index}.")
    chosen = [TopicPartition(name, i) for i in islice(topic.view.partitions if index < 0 else [index], PARTITIONS_MAX)]
    starts = await list_offsets(network, chosen, EARLIEST)
    ends = await list_offsets(network, starts, LATEST, read_committed=read_committed)
    if not ends:
        raise PageError(503, f"No leader of {name} responds.")
    return {partition: range(starts[partition].offset, end.offset) for partition, end in ends.items()}


def _cursor(offsets: Mapping[TopicPartition, int]) -> str:
    return "_".join(f"{partition.partition}.{offset}" for partition, offset in offsets.items())


def _parse_cursor(topic: str, text: str) -> dict[TopicPartition, int]:
    return {TopicPartition(topic, int(i)): int(at) for i, at in re.findall(r"([0-9]{1,9})\.([0-9]{1,18})", text)}


def _start_time_ms(start: str, query: Mapping[str, str]) -> int | None:
    """Return the time that the `from` parameter names, if it names one. May raise `BadInput`."""
    if start in ("latest", "earliest") or (start.isdecimal() and len(start) < 19):
        return None
    if "cursor" in query and "from_ms" in query:  # a time such as -15m must not move from page to page
        return integer(query, "from_ms", 0, bits=62)
    return parse_time(start, now_ms())


def _not_before(from_ms: int, matches: Filter) -> Filter:
    """Older records can follow the offset of a time, because it may be a transaction marker's or out of order."""
    return lambda record: record.timestamp_ms >= from_ms and matches(record)


async def _narrowed(
    site: Site, ranges: Ranges, start: str, from_ms: int | None, cursor: Mapping[TopicPartition, int]
) -> Ranges:
    """Restrict the ranges to the `from` parameter, or to the `cursor` of the previous page."""
    if start == "latest":
        return {p: range(r.start, min(r.stop, cursor.get(p, 0))) for p, r in ranges.items()} if cursor else ranges
    if cursor:
        firsts = cursor
    elif from_ms is None:
        firsts = dict.fromkeys(ranges, 0 if start == "earliest" else int(start))
    else:
        listed = await list_offsets(site.admin.network, ranges, from_ms)
        firsts = {partition: found.offset for partition, found in listed.items() if found.offset >= 0}
    return {p: range(max(r.start, firsts[p]), r.stop) for p, r in ranges.items() if p in firsts}


async def messages(site: Site, request: Request) -> Response:
    topic = await topic_named(site, name_of(request))
    try:
        return await _messages(site, request, topic)
    except BadInput as error:
        return site.page(request, "messages.html", status=400, topic=topic, mistake=str(error))


async def _messages(site: Site, request: Request, topic: TopicState) -> Response:
    """Render a search. A live page polls with `tail`, its last read offsets, and gets the newer records."""
    query, name = request.query_params, topic.view.name
    if is_poll(request) and "tail" not in query:
        return site.page(request, "layout.html")
    matches, start = parse_filter(query.get("where", "")), query.get("from", "").strip() or "latest"
    backwards, committed, index = start == "latest", "committed" in query, integer(query, "partition", -1)
    tail = _parse_cursor(name, query.get("tail", ""))
    if (from_ms := _start_time_ms(start, query)) is not None:
        matches = _not_before(from_ms, matches)
    async with site.request_slot():
        whole = await ranges_of(site, topic, index, read_committed=committed)
        ranges = await _narrowed(site, whole, start, from_ms, _parse_cursor(name, query.get("cursor", "")))
        ranges = {p: range(max(r.start, tail.get(p, 0)), r.stop) for p, r in ranges.items()}
        limit = DOWNLOADED if "download" in query else SHOWN
        found = await search(
            site.admin.network,
            ranges,
            matches,
            limit=limit,
            schemas=await site.schemas(),
            backwards=backwards,
            read_committed=committed,
        )
    if "download" in query:
        lines = (json.dumps(_exported(record)) + "\n" for record in found.records[:: -1 if backwards else 1])
        suffix = "-partial" if found.left or found.undecodable else ""
        headers = {"content-disposition": f'attachment; filename="{name}{suffix}.jsonl"'}
        return Response("".join(lines), media_type="application/jsonl", headers=headers)
    return site.page(
        request,
        "messages_tail.html" if "tail" in query else "messages.html",
        topic=topic,
        found=found,
        backwards=backwards,
        from_ms=from_ms,
        unread=0 if index >= 0 else len(topic.view.partitions) - len(whole),
        left=sum(map(len, found.left.values())),
        cursor=_cursor({p: r.stop if backwards else r.start for p, r in found.left.items()}),
        tail=_cursor(tail | {p: r.stop for p, r in whole.items()}) if backwards and "cursor" not in query else None,
    )


def _exported(record: ConsumerRecord) -> dict[str, Any]:
    def data(raw: bytes | None) -> object:
        text = None if raw is None else text_of(raw)
        return {"base64": base64.b64encode(raw).decode()} if raw is not None and text is None else text

    return {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        "key": data(record.key),
        "value": data(record.value),
        "headers": [[name, data(value)] for name, value in record.headers],
    }


async def _record(site: Site, request: Request) -> tuple[TopicState, ConsumerRecord]:
    index, offset = integer(request.path_params, "partition", 0), integer(request.path_params, "offset", 0, bits=62)
    return await _record_at(site, name_of(request), index, offset)


async def _record_at(site: Site, name: str, index: int, offset: int) -> tuple[TopicState, ConsumerRecord]:
    topic = await topic_named(site, name)
    async with site.request_slot():
        ranges = {p: range(offset, offset + 1) for p, r in (await ranges_of(site, topic, index)).items() if offset in r}
        found = await search(site.admin.network, ranges, lambda _: True, limit=1)
    if not found.records:
        raise PageError(404, f"{topic.view.name}-{index} has no record at offset {offset}.")
    return topic, found.records[0]


async def message(site: Site, request: Request) -> Response:
    if is_poll(request):
        return site.page(request, "layout.html")
    topic, record = await _record(site, request)
    if "download" in request.query_params:
        headers = {
            "content-disposition": f'attachment; filename="{record.topic}-{record.partition}-{record.offset}.bin"'
        }
        return Response(record.value or b"", media_type="application/octet-stream", headers=headers)
    decoder = Decoder(await site.schemas())
    record = await decoder.decode(record)
    found: dict[str, Any] = {"record": record, "problem": decoder.problem, "schema_id": decoder.schema_id}
    return site.page(request, "message.html", topic=topic, origin=_origin(record), **found)


def _origin(record: ConsumerRecord) -> Origin | None:
    origin = origin_of(record.headers)
    return origin if origin is not None and origin.topic != record.topic else None


async def send_again(site: Site, request: Request) -> Response:
    """Produce a record's bytes again to the same partition, or return a dead letter to its origin."""
    _, record = await _record(site, request)
    if (origin := _origin(record)) is not None:
        return await _return_to_origin(site, request, record, origin)
    fields = {"key": record.key, "headers": record.headers, "partition": record.partition}
    return await _send(site, request, record.topic, record.value, **fields)


async def _return_to_origin(site: Site, request: Request, letter: ConsumerRecord, origin: Origin) -> Response:
    if origin.offset is None:
        raise PageError(409, "This record has never been in a topic. Use Replay on the page of its connector.")
    topic = await topic_named(site, origin.topic[:300])
    name, headers = topic.view.name, origin.headers
    if topic.is_internal:  # the producer of the letter has chosen this name
        raise PageError(403, f"The letter names the internal topic {name} as its origin.")
    if headers is not None and letter.topic == dead_letter_topic(name):
        async with site.request_slot():
            if await site.admin.queues.among([name, letter.topic]):
                await site.admin.queues.redrive(name, only=(letter.partition, letter.offset))
                return site.done(request, f"Returned to the queue {name}.", go=f"/queues/{name}")
    if headers is None:
        original = await _original(site, letter, origin)
        letter, headers = original, original.headers
    partition = origin.partition if origin.partition in topic.view.partitions else None
    return await _send(site, request, name, letter.value, key=letter.key, headers=headers, partition=partition)


async def _original(site: Site, letter: ConsumerRecord, origin: Origin) -> ConsumerRecord:
    """Read the record of a dead letter that lacks its headers, or all its content. May raise `PageError`."""
    with suppress(PageError, BadInput):
        _, found = await _record_at(site, origin.topic, origin.partition or 0, origin.offset or 0)
        # In a topic that was created again, the offset belongs to another record.
        if (letter.key, letter.value) == (found.key, found.value):
            return found
        if letter.key is None and letter.value is None and found.timestamp_ms <= letter.timestamp_ms:
            return found
    text = (
        f"{origin.topic} no longer has the record, and this letter is not a complete copy of it. Nothing was written."
    )
    raise PageError(410, text)


async def produce(site: Site, request: Request) -> Response:
    topic, form = await topic_named(site, name_of(request)), await request.form()
    headers = [(name, value.encode()) for name, value in pairs(form.get("headers", ""), ":")]
    key, index = str(form.get("key", "")).encode() or None, integer(form, "partition", -1)
    if index >= len(topic.view.partitions):
        raise BadInput(f"{topic.view.name} has no partition {index}.")
    value = None if "tombstone" in form else str(form.get("value", "")).encode()
    if (schemas := await site.schemas()) is not None and "raw" not in form:
        key, value = [
            await to_thread.run_sync(_encoded, schemas, f"{topic.view.name}-{part}", text, abandon_on_cancel=True)
            for part, text in (("key", key), ("value", value))
        ]
    return await _send(
        site, request, topic.view.name, value, key=key, headers=headers, partition=None if index < 0 else index
    )


def _encoded(schemas: Schemas, subject: str, text: bytes | None) -> bytes | None:
    """Encode JSON with a subject's latest schema, if there is one. Blocking."""
    try:
        if text is None or (schema_id := schemas.latest_id(subject)) is None:
            return text
        return schemas.write_text(schema_id, text)
    except ValueError as error:
        raise BadInput(f"Nothing was written. For the schema of {subject}, {error}.") from None
    except (ConnectionError, MissingExtra) as error:
        raise PageError(503, f"Nothing was written: {error}.") from None


async def _send(site: Site, request: Request, topic: str, value: bytes | None, **fields: Any) -> Response:
    from ottla.client import Producer

    security: SecuritySettings = {} if site.user is None else site.user.security
    async with site.request_slot(), Producer(site.snapshot.servers, client_id=CLIENT_ID, **security) as producer:
        try:
            written = await producer.send_and_wait(topic, value, **fields)
        except AuthorizationError as error:
            raise PageError(403, f"Producing needs Write on the topic {topic} ({error}).") from error
    return site.done(request, f"Written to {written.topic}-{written.partition} at offset {written.offset}.")


ROUTES: Final[Mapping[str, Handler]] = {
    "GET /topics/{name}/messages": messages,
    "POST /topics/{name}/messages": produce,
    "GET /topics/{name}/messages/{partition}/{offset}": message,
    "POST /topics/{name}/messages/{partition}/{offset}": send_again,
}
