"""A dry run that shows the records that a connector would write."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from copy import copy
from decimal import Decimal
from typing import Any

import trio

from ottla.client import Consumer, TopicPartition
from ottla.connect.api import ConnectRecord, SourceRecord
from ottla.connect.convert.json import JsonConverter
from ottla.connect.pipeline import StageError
from ottla.connect.runtime import sink, source
from ottla.connect.runtime.calls import Calls
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.parts import Parts

Show = Callable[[ConnectRecord | StageError], None]
"""A callback that receives a record as a source writes it or a sink gets it, or its error."""


class _Payloads:
    """A reader of JSON that shows it as it is written, without its schema."""

    def __init__(self, converter: JsonConverter) -> None:
        self._has_schemas = converter.has_schemas

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[None, Any]:
        found = json.loads(data or "null", parse_float=Decimal)
        return None, found["payload"] if data and self._has_schemas else found


async def preview(parts: Parts, consumer: Mapping[str, str], *, count: int, idle_timeout_s: float, show: Show) -> int:
    """Show up to `count` records, and return how many were shown.

    Stops when no record arrives for `idle_timeout_s`. Exceptions from the connector propagate.
    """
    rows = _Rows(parts, count, idle_timeout_s, show)
    if parts.kind == "source":
        await _of_source(parts, rows)
    else:
        await _of_topics(parts, consumer, rows)
    return count - rows.left


class _Rows:
    def __init__(self, parts: Parts, count: int, idle_timeout_s: float, show: Show) -> None:
        self.left = count
        self._parts, self._idle_timeout_s, self._show = parts, idle_timeout_s, show
        self._deadline = trio.current_time() + idle_timeout_s
        self._reader = copy(parts.converters)
        for part in ("key", "value"):
            if isinstance(converter := getattr(parts.converters, part), JsonConverter):
                setattr(self._reader, part, _Payloads(converter))

    @property
    def wait_s(self) -> float:
        """The remaining time to wait for another record, or 0 if the preview is done."""
        return max(0.0, self._deadline - trio.current_time()) if self.left else 0.0

    def take(self, record: ConnectRecord | StageError) -> None:
        if not self.left:
            return
        self._deadline = trio.current_time() + self._idle_timeout_s
        if isinstance(record, ConnectRecord):
            try:
                made = self._parts.transforms.apply(record)
                if isinstance(made, SourceRecord):
                    made = self._parts.converters.as_read(made, self._reader)
            except StageError as error:
                record = error
            else:
                if made is None:
                    return
                record = made
        self.left -= 1
        self._show(record)


async def _of_source(parts: Parts, rows: _Rows) -> None:
    context, calls = source.Context(parts.name, 0), Calls()
    context.is_preview = True
    task: Any = parts.connector.task_type(parts.config, context)  # type: ignore[arg-type]
    try:
        await calls(task.start)
        while rows.wait_s:
            records = await calls(task.poll) or ()
            context.on_offsets(source.last_offsets(records))
            for record in records:
                rows.take(record)
    finally:
        with trio.CancelScope(shield=True), trio.move_on_after(2):
            await calls(task.stop)
        await context.resources.aclose()


async def _of_topics(parts: Parts, settings: Mapping[str, str], rows: _Rows) -> None:
    """Read the topics from the earliest offset, without a consumer group."""
    names = await sink.Topics(parts, settings).find()
    async with open_admin(settings) as admin:
        views = await admin.topics.describe(names)
    partitions = [TopicPartition(view.name, number) for view in views for number in view.partitions]
    plain = {name: text for name, text in settings.items() if name != "group.id"} | {"auto.offset.reset": "earliest"}
    async with Consumer(plain) as consumer:
        await consumer.assign(partitions)
        while wait_s := rows.wait_s:
            for record in await consumer.poll(int(wait_s * 1000) + 1):
                try:
                    rows.take(parts.converters.from_kafka(record))
                except StageError as error:
                    rows.take(error)
