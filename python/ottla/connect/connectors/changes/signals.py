"""Debezium's signals, and the tables that a changed include list adds. Both queue incremental snapshots."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Collection, Sequence
from typing import Any

from ottla.connect.api import Json
from ottla.connect.connectors.changes.chunks import Snapshot
from ottla.connect.connectors.changes.config import SignalsConfig, is_listed, unmatched
from ottla.connect.connectors.changes.envelope import TableId

log = logging.getLogger("ottla.connect.changes")


def lists_offset(config: SignalsConfig) -> Json:
    """Return the entry of the source offset from which `queue_added` detects tables that are added later."""
    return {"lists": json.dumps(config.lists)} if config.lists else {}


def queue_added(
    config: SignalsConfig, chunks: Snapshot, offset: Json, tables: Sequence[TableId], added: Collection[TableId] = ()
) -> None:
    """At startup, report list entries that match nothing, and queue the tables that are captured for the first time.

    Args:
        config: The connector's configuration.
        chunks: The snapshots that `offset` leaves.
        offset: The committed offset. Tables that its include lists did not select are read incrementally.
        tables: The captured tables.
        added: Other tables that are captured for the first time.
    """
    databases = sorted({table.database for table in tables})
    for name, listed in config.lists.items():
        kind, side, _ = name.split("_")
        if side == "include":
            for entry in unmatched(listed, databases if kind in ("database", "schema") else tables):
                text = "%s in %s.include.list matches no captured table: check the name and the grants"
                log.warning(text, entry, kind)
    _report_shared_topics(config, tables)
    earlier, queued = json.loads(offset.get("lists", "{}")), {scan.table for scan in chunks.scans}
    for table in tables if offset and config.takes_snapshot else ():
        is_new = table in added or not config.selects(table, earlier)
        if is_new and table not in queued and not config.has_signals(table):
            log.info("%s is captured for the first time: reading its rows", table)
            chunks.add(table)
    chunks.cancel(lambda table: not config.wants(table))


def _report_shared_topics(config: SignalsConfig, tables: Sequence[TableId]) -> None:
    """Warn of tables whose topic names are equal, or differ only in `.` and `_`, which brokers do not allow."""
    first: dict[str, TableId] = {}
    for table in sorted(tables):
        topic = config.topic(*table)
        if (other := first.setdefault(topic.replace(".", "_"), table)) != table:
            problem = f"share the topic {topic}, where rows with the same key replace each other"
            if config.topic(*other) != topic:
                problem = "have topics that differ only in '.' and '_', so that only one can be created"
            log.warning("%s and %s %s: capture one of them with another connector", other, table, problem)


def on_signal(
    chunks: Snapshot,
    signal: Sequence[Any],
    tables: Callable[[], Sequence[TableId]],
    condition_of: Callable[[list[Any]], str],
) -> list[TableId]:
    """Apply a signal, or log why it is ignored. Return the tables that it queued.

    Args:
        chunks: The running snapshots.
        signal: Its id, its type, and its data as an object or as JSON text.
        tables: Returns the captured tables.
        condition_of: Joins the filters of one table.
    """
    name, kind, data = (*signal, None, None, None)[:3]
    try:
        data = data if isinstance(data, dict) else json.loads(data or "{}")
        if not isinstance(patterns := data.get("data-collections", []), list):
            raise TypeError("data-collections is not a list")
        listed = ",".join(pattern.replace('"', "") for pattern in patterns)
        if kind == "execute-snapshot":
            if unknown := sorted(data.keys() - {"data-collections", "additional-conditions", "type"}):
                log.warning("%s in the signal %s has no effect", ", ".join(unknown), name)
            return _execute(chunks, listed, data.get("additional-conditions") or (), tables(), condition_of)
        if kind == "stop-snapshot":
            chunks.cancel(lambda table: is_listed(str(table), listed, None))
        elif kind in ("pause-snapshot", "resume-snapshot"):
            chunks.is_paused = kind == "pause-snapshot"
        elif kind == "log":
            log.info("signal %s: %s", name, data.get("message"))
        elif not str(kind).startswith("snapshot-window-"):  # Debezium's own watermarks
            log.warning("the signal %s is ignored: its type %s is not supported", name, kind)
    except (ValueError, TypeError, AttributeError, KeyError, RecursionError) as error:
        log.error("the signal %s is ignored: its data is invalid: %r", name, error)
    return []


def _execute(
    chunks: Snapshot,
    listed: str,
    conditions: Sequence[Json],
    tables: Sequence[TableId],
    condition_of: Callable[[list[Any]], str],
) -> list[TableId]:
    if not listed:
        raise ValueError("data-collections is empty")
    for entry in unmatched(listed, tables):
        log.warning("%s in a signal's data-collections matches no captured table", entry)
    found: dict[TableId, str | None] = {}
    for table in sorted((table for table in tables if is_listed(str(table), listed, None)), key=str):
        meant = (each for each in conditions if is_listed(str(table), each["data-collection"].replace('"', ""), None))
        filters = [each["filter"] for each in meant if each["filter"]]
        found[table] = condition_of(filters) if filters else None
    for table, condition in found.items():
        chunks.add(table, condition)
    return list(found)
