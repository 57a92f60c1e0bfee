"""How a serializer, which is a plain function, lets its asynchronous caller wait for the schema registry."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from concurrent.futures import Future

DEFERS: Final[ContextVar[bool]] = ContextVar("ottla_defers", default=False)
"""Set while the caller handles `SchemaPending`."""
LOOKUP_TIMEOUT_S: Final = 60.0
"""The limit for all requests of one lookup. Each request has a shorter limit for a silent registry."""


class RegistryUnavailable(ConnectionError):
    """The schema registry is unreachable, or rejects the login. No record may be skipped for this error."""


class SchemaPending(BaseException):
    """A call needs a schema that is not cached. Wait for `start()`, check its `result`, and repeat the call.

    It is not an `Exception`, so it passes through the error handling of a function that wraps the serializer.
    """

    def __init__(self, start: Callable[[], Future[Any]]) -> None:
        super().__init__()
        self.start = start

    @staticmethod
    def result(future: Future[Any]) -> Any:
        """Return the result of a lookup after the wait for it, or raise its error."""
        if not future.done():
            raise RegistryUnavailable(f"the schema registry did not return a schema within {LOOKUP_TIMEOUT_S:g} s")
        return future.result()
