"""How a serializer, which is a plain function, lets its asynchronous caller wait for the schema registry."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from concurrent.futures import Future

T = TypeVar("T")

DEFERS: Final[ContextVar[bool]] = ContextVar("ottla_defers", default=False)
"""Set while the caller handles `SchemaPending`."""
ON_OUTAGE: Final[ContextVar[Callable[[RegistryDown], bool] | None]] = ContextVar("ottla_on_outage", default=None)
"""Set by a thread that can wait for the registry. It pauses, and returns whether to repeat the lookup."""
LOOKUP_TIMEOUT_S: Final = 60.0
"""The limit for all requests of one lookup. Each request has a shorter limit for a silent registry."""


class RegistryUnavailable(ConnectionError):
    """The schema registry is unreachable, or rejects the login. No record may be skipped for this error."""


class RegistryDown(RegistryUnavailable):
    """The schema registry has not responded, or only with a server error. A later attempt may succeed."""


def retry_in_outage(lookup: Callable[[], T]) -> T:
    """Return the result of a blocking lookup, which is repeated for as long as `ON_OUTAGE` says so."""
    while True:
        try:
            return lookup()
        except RegistryDown as error:
            pause = ON_OUTAGE.get()
            if pause is None or not pause(error):
                raise


class SchemaPending(BaseException):
    """A call needs a schema that is not cached. Wait for `start()`, check its `result`, and repeat the call.

    It is not an `Exception`, so it passes through the error handling of a function that wraps the serializer.
    """

    def __init__(self, start: Callable[[], Future[Any]]) -> None:
        super().__init__()
        self.start = start

    def wait(self) -> Any:
        """Start the lookup, and block until it has a result or an error."""
        from concurrent.futures import wait

        wait([future := self.start()], LOOKUP_TIMEOUT_S)
        return self.result(future)

    @staticmethod
    def result(future: Future[Any]) -> Any:
        """Return the result of a lookup after the wait for it, or raise its error."""
        if not future.done():
            raise RegistryDown(f"the schema registry did not return a schema within {LOOKUP_TIMEOUT_S:g} s")
        return future.result()
