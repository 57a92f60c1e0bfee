"""The request handlers of one broker. Each feature registers its own in its `wiring` module.

A handler is a method `handle_<api>(context, request)` of a class in an `api` module. One that waits for nothing, or
only for a coordinator, is a plain function that returns the response or a `PendingReply`. The others are async.
A plain function may return a coroutine for a rare case. It is then called again in a task, so it must have no effect
before that.

An `api` module is imported on its first request: importing all messages would add a third to the startup time.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from inspect import iscoroutine
from typing import Any, Final

from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.network.pending_reply import PendingReply

Handler = Callable[[Any, Any], Any]

NATIVE: Final = (ApiKey.PRODUCE, ApiKey.FETCH)
"""Served by the data plane."""


class Handlers:
    """The handlers, by API key."""

    def __init__(self) -> None:
        self._loaders: dict[ApiKey, Callable[[], object]] = {}
        self._loaded: dict[ApiKey, Handler] = {}

    def register(self, *apis: ApiKey) -> Callable[[Callable[[], object]], None]:
        """Decorate a function that imports and creates the object with the handlers of `apis`. It is called once."""
        assert self._loaders.keys().isdisjoint(apis), "an API has one handler"
        return lambda load: self._loaders.update(dict.fromkeys(apis, functools.cache(load)))

    def versions(self) -> dict[ApiKey, tuple[int, int]]:
        """Return the lowest and highest version of each API that the broker serves, as ApiVersions reports them."""
        return {api: versions for api, versions in API_VERSIONS.items() if api in self._loaders or api in NATIVE}

    def __getitem__(self, api: ApiKey) -> Handler:
        if api not in self._loaded:
            self._loaded[api] = getattr(self._loaders[api](), f"handle_{api.name.lower()}")
        return self._loaded[api]


async def respond(handler: Handler, context: Any, request: Any) -> Any:
    """Call a synchronous or async handler, and wait for its response."""
    found = handler(context, request)
    if isinstance(found, PendingReply):
        return await found.wait()
    return await found if iscoroutine(found) else found
