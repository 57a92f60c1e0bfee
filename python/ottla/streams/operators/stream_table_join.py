"""Joins of a stream with a table or a global table. Source: Kafka's KStreamKTableJoinProcessor."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ottla.streams.core.context import TaskContext
from ottla.streams.core.error_handling import HandledError, handle_error
from ottla.streams.errors import StreamsError
from ottla.streams.operators.node import Node, View
from ottla.streams.records import Headers
from ottla.streams.stores.buffers import DelayBuffer


class StreamTableJoin(Node):
    """Joins each record of a stream with the table's value for its key. Table updates produce no results.

    Args:
        joiner: Takes the record's key and value, and the table's value.
        selector: Computes the table's key from the record's key and value. None uses the record's key.
        buffer_name: The store that delays records for the grace period of a versioned table.
    """

    __slots__ = ("_buffer", "_get_value", "_getter", "_joiner", "_left", "_selector", "_view", "buffer_name")

    def __init__(
        self,
        view: View,
        joiner: Callable[[Any, Any, Any], Any],
        *,
        left: bool,
        selector: Callable[[Any, Any], Any] | None = None,
        buffer_name: str | None = None,
    ) -> None:
        self._view = view
        self._joiner = joiner
        self._left = left
        self._selector = selector
        self.buffer_name = buffer_name

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._getter = self._view.open(context, self.name)
        self._get_value = getattr(self._getter, "get_value", None)
        self._buffer: DelayBuffer | None = None
        if self.buffer_name is not None:
            if not self._getter.versioned:
                raise StreamsError("a stream-table join with a grace period needs a versioned table", node=self.name)
            self._buffer = context.store(self.buffer_name, self.name)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        table_key = key if self._selector is None else self._selector(key, value)
        if value is None or (table_key is None and not self._left):
            self.context.drop(self.name, "null key or value")
            return
        if (get_value := self._get_value) is not None and table_key is not None:  # the fast path for plain stores
            if (row := get_value(table_key)) is not None or self._left:
                self.forward(key, self._joiner(key, value, row), timestamp, headers)
            return
        if self._buffer is not None and (
            key is not None or "failures" in self.context.config._kafka_exact
        ):  # Kafka fails on null keys
            if self._buffer.put(key, value, timestamp, headers):
                self._buffer.evict(self._join_delayed)
            else:
                self._join(key, value, timestamp, headers)
            return
        self._join(key, value, timestamp, headers)

    def _join_delayed(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        """A failure is that of the delayed record. It must not keep it in the buffer, or skip the current record."""
        try:
            self._join(key, value, timestamp, headers)
        except HandledError:
            raise
        except Exception as error:
            context = self.context
            if not context.handles_errors:
                raise
            before, context.timestamp = context.timestamp, timestamp
            handle_error(context, context.config.processing_handler, self.name, error)
            context.timestamp = before

    def _join(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        table_key = key if self._selector is None else self._selector(key, value)
        if table_key is None:
            found = None
        elif self._getter.versioned:
            found = self._getter.get_as_of(table_key, timestamp)
        else:
            found = self._getter.get(table_key)
        if found is not None:
            self.forward(key, self._joiner(key, value, found.value), timestamp, headers)
        elif self._left:
            self.forward(key, self._joiner(key, value, None), timestamp, headers)
