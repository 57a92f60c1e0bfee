"""Calls the exception handlers, writes dead letters, and attributes errors to nodes (KIP-1033, KIP-1034)."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from typing import Final

from ottla._common.callbacks import WrongCallback
from ottla._common.fast_json import MissingSerde
from ottla._schemas.registry.pending import RegistryUnavailable
from ottla.streams.config import ErrorHandler, FailedRecord, log_and_fail
from ottla.streams.core.collector import ChangelogTooLarge, OutputRecord
from ottla.streams.core.context import TaskContext
from ottla.streams.errors import KeyIdentityError, StorageError, StreamsError
from ottla.streams.operators.node import Node
from ottla.streams.records import SourceRecord

_HEADER_PREFIX: Final = "__streams.errors."
_HEADER_CHARACTERS_MAX: Final = 8_000
"""An error may quote the whole record."""


class HandledError(Exception):
    """A handler has returned "fail" for `error`. Upstream nodes must not call a handler again."""

    def __init__(self, node: str, error: Exception) -> None:
        super().__init__(node)
        self.node = node
        self.error = error


def handle_error(context: TaskContext, handler: ErrorHandler, node: str, error: Exception) -> None:
    """Return if the handler skips the current record. Otherwise raise HandledError."""
    if should_fail(context, handler, node, error):
        raise HandledError(node, error)


def handle_former_value_error(node: Node, new: object, error: Exception) -> None:
    """A function has raised for a row's former value. Return if `new`, its result for the update, is to be forwarded.

    That value was skipped when it arrived, so there is no result to retract, and the update is not at fault. Without
    `new`, the update could only remove an earlier result, which is unknown. It then fails like any other record.
    """
    context = node.context
    if (
        new is None
        or context.config.processing_handler is log_and_fail
        or "former-value" in context.config._kafka_exact
    ):
        raise error
    if should_fail(context, context.config.processing_handler, node.name, error, is_former=True):
        raise HandledError(node.name, error)


def should_fail(
    context: TaskContext, handler: ErrorHandler, node: str, error: Exception, *, is_former: bool = False
) -> bool:
    """Call the handler for the current record, and write a dead letter if a topic is configured."""
    if context.on_error is not None:
        context.on_error(error)
    if isinstance(
        error, StorageError | RegistryUnavailable | KeyIdentityError | WrongCallback
    ):  # not the record's fault
        return True
    if isinstance(error, MissingSerde) or isinstance(error.__cause__, MissingSerde):  # every record would be skipped
        return True
    if any(method == "_flushed" for method, _ in nodes_in_traceback(error)):  # the rest of the flush would be lost
        return True
    if isinstance(error, ChangelogTooLarge):
        handler = context.config.production_handler
    at = context.source
    failed = FailedRecord(node, at.topic, at.partition, at.offset, context.timestamp, at.headers, at.key, at.value)
    verdict = handler(failed, error)
    if (topic := context.config.dead_letter_topic) is not None and not is_former:
        context.collector.rows.append(_dead_letter(context, topic, error))
    if verdict == "continue":
        reason = type(error).__name__ + (" for the former value of a row" if is_former else "")
        context.drop(node, reason)
        context.last_skipped[node, reason] = _utf8(f"{location(at)}: {error}"[:500]).decode()
    return verdict != "continue"


def _utf8(text: str) -> bytes:
    """An error's text may quote a lone surrogate."""
    return text.encode(errors="backslashreplace")


def _dead_letter(context: TaskContext, topic: str, error: Exception) -> OutputRecord:
    kind, source = type(error), context.source
    details = {
        "exception": kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}",
        "message": str(error),
        "stacktrace": "".join(traceback.format_exception(error)),
        "topic": source.topic,
        "partition": str(source.partition),
        "offset": str(source.offset),
    }
    headers = tuple(
        (_HEADER_PREFIX + key, None if text is None else _utf8(text[:_HEADER_CHARACTERS_MAX]))
        for key, text in details.items()
    )
    original = context.headers if "dead-letters" in context.config._kafka_exact else source.headers
    return OutputRecord(topic, None, source.key, source.value, context.timestamp, original + headers)


def handle_deserialization_error(context: TaskContext, node: str, source: SourceRecord, error: Exception) -> None:
    """Return if the handler skips the record. Otherwise raise StreamsError."""
    before = context.source, context.timestamp, context.headers
    context.source, context.timestamp, context.headers = source, source.timestamp, source.headers
    try:
        if should_fail(context, context.config.deserialization_handler, node, error):
            raise StreamsError(f"{node} cannot read the record at {location(source)}: {error}", node=node) from error
    finally:
        context.source, context.timestamp, context.headers = before


def location(source: SourceRecord) -> str:
    return f"{source.topic}-{source.partition} offset {source.offset}"


def attribute_error(error: Exception, detail: str = "") -> StreamsError:
    """Build the error that names the failed node. Raise it `from cause(error)`."""
    if isinstance(error, HandledError):
        return StreamsError(f"{error.node} failed{detail}: {error.error}", node=error.node)
    name = next((node.name for _, node in reversed(list(nodes_in_traceback(error)))), None)
    return StreamsError(f"{name or 'the topology'} failed{detail}: {error}", node=name)


def cause(error: Exception) -> Exception:
    return error.error if isinstance(error, HandledError) else error


def nodes_in_traceback(error: Exception) -> Iterator[tuple[str, Node]]:
    """Yield (method name, node) for each node in the traceback, outermost first.

    Finding the node after the fact keeps bookkeeping off the per-record path.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(node := frame.f_locals.get("self"), Node):
            yield frame.f_code.co_name, node
