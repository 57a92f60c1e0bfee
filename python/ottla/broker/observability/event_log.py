"""The broker's structured log: one line per event, as text or JSON, with a level and a per-event rate limit.

An event has a snake_case name and fields rather than a sentence, so it can be searched, counted and alerted on. Events
go through the standard `logging` module, so an application that embeds a broker controls their destination.
"""

from __future__ import annotations

import json
import logging
import sys
import time
import traceback
from typing import Any, Final, TextIO

EVENTS_PER_SECOND_MAX: Final = 20
"""Maximum lines per second for each event. The next line after a gap reports how many were suppressed."""

_FIELDS: Final = "ottla_fields"


class EventLog:
    """The events of one part of the broker."""

    __slots__ = ("_logger", "_windows")

    def __init__(self, part: str) -> None:
        self._logger = logging.getLogger(f"ottla.broker.{part}")
        # Maps each event to [current second, lines logged in that second, lines suppressed since the last logged
        # line].
        self._windows: dict[str, list[int]] = {}

    def debug(self, event: str, **fields: Any) -> None:
        self._emit(logging.DEBUG, event, fields, None)

    def info(self, event: str, **fields: Any) -> None:
        self._emit(logging.INFO, event, fields, None)

    def audit(self, event: str, **fields: Any) -> None:
        """Log like `info`, but without the rate limit, so that a burst cannot hide a change."""
        self._logger.info(event, extra={_FIELDS: fields})

    def warning(self, event: str, **fields: Any) -> None:
        self._emit(logging.WARNING, event, fields, None)

    def unlimited_warning(self, event: str, **fields: Any) -> None:
        """Log like `warning`, but without the rate limit. For events that only an administrator can cause."""
        self._logger.warning(event, extra={_FIELDS: fields})

    def error(self, event: str, *, error: BaseException | None = None, **fields: Any) -> None:
        """Log an event that needs an operator's attention. `error` adds its traceback."""
        self._emit(logging.ERROR, event, fields, error)

    def _emit(self, level: int, event: str, fields: dict[str, Any], error: BaseException | None) -> None:
        if not self._logger.isEnabledFor(level):
            return
        second = time.monotonic_ns() // 1_000_000_000
        window = self._windows.setdefault(event, [second, 0, 0])
        if window[0] != second:
            window[0], window[1] = second, 0
        window[1] += 1
        if window[1] > EVENTS_PER_SECOND_MAX:
            window[2] += 1
            return
        if window[2]:
            fields["suppressed"] = window[2]
            window[2] = 0
        if error is not None:
            fields["error"] = f"{type(error).__name__}: {error}"
            fields["traceback"] = "".join(traceback.format_exception(error))
        self._logger.log(level, event, extra={_FIELDS: fields})


def _timestamp(record: logging.LogRecord) -> str:
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(record.created))}.{int(record.msecs):03d}Z"


def _text(value: Any) -> str:
    text = str(value)
    if not text or any(c in text for c in ' "=') or not text.isprintable():
        return json.dumps(text, ensure_ascii=False)
    return text


class TextFormatter(logging.Formatter):
    """`2026-01-31T12:00:00.000Z INFO listener_opened host=127.0.0.1 port=9092`."""

    def format(self, record: logging.LogRecord) -> str:
        fields = getattr(record, _FIELDS, {})
        parts = [_timestamp(record), record.levelname, record.getMessage()]
        return " ".join(parts + [f"{name}={_text(value)}" for name, value in fields.items()])


class JsonFormatter(logging.Formatter):
    """Formats each event as one JSON object per line."""

    def format(self, record: logging.LogRecord) -> str:
        fields = getattr(record, _FIELDS, {})
        head = {"time": _timestamp(record), "level": record.levelname.lower(), "event": record.getMessage()}
        return json.dumps(head | fields, default=str)


def configure_logging(*, level: str, as_json: bool, stream: TextIO | None = None) -> None:
    """Send the broker's events to a stream. For Ottla's own commands: embedding applications configure `logging`.

    Args:
        level: The name of a standard logging level, case-insensitive.
        as_json: Write JSON instead of text.
        stream: The destination. Defaults to standard error.
    """
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(JsonFormatter() if as_json else TextFormatter())
    logger = logging.getLogger("ottla")
    logger.handlers[:] = [handler]
    logger.setLevel(level.upper())
    logger.propagate = False
