"""The schema registry of `ottla registry` in a thread of this process."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Final

import trio

from ottla._common.extras import needs_extra

TIMEOUT_S: Final = 60.0


class EmbeddedRegistry:
    """A registry on a free loopback port. The constructor raises `ModuleNotFoundError` without `ottla[registry]`."""

    def __init__(self) -> None:
        with needs_extra("registry", "the schema registry", "grpc_tools", "jsonschema"):
            from ottla.registry.server import run
        self._serve, self._process = run, os.getpid()
        self._url: Future[str] = Future()
        self._thread: threading.Thread | None = None
        self._cancel: Callable[[], None] = lambda: None

    def start(self, servers: str) -> str:
        """Start the registry, and return its URL when it serves requests."""
        self._url = Future()
        self._thread = threading.Thread(target=self._run, args=(servers,), name="ottla-registry", daemon=True)
        self._thread.start()
        return self._url.result(TIMEOUT_S)

    def stop(self) -> None:
        """Stop the registry, unless it is stopped or belongs to the parent process."""
        thread, self._thread = self._thread, None
        if thread is not None and self._process == os.getpid():
            with contextlib.suppress(trio.RunFinishedError):
                self._cancel()
            thread.join(TIMEOUT_S)

    def _run(self, servers: str) -> None:
        from ottla.broker.node import unwrap_error
        from ottla.registry.settings import Settings

        async def main() -> None:
            settings = Settings({"kafkastore.bootstrap.servers": servers}, "127.0.0.1", 0)
            with trio.CancelScope() as scope:
                self._cancel = partial(trio.lowlevel.current_trio_token().run_sync_soon, scope.cancel)
                await self._serve(settings, on_ready=self._url.set_result, handle_signals=False)

        try:
            trio.run(main)
        except BaseException as error:
            if self._url.done():
                raise
            self._url.set_exception(unwrap_error(error))


class WithRegistry:
    """The optional schema registry of an embedded broker or cluster."""

    _registry: EmbeddedRegistry | None = None
    _registry_url: str | None = None

    @property
    def registry_url(self) -> str:
        """The URL of the schema registry, for `serializers.avro` or any other client.

        Raises:
            ValueError: No registry is running.
        """
        if self._registry_url is None:
            raise ValueError("no schema registry is running: use `with ottla.embedded(registry=True) as broker:`")
        return self._registry_url

    def _start_registry(self, servers: str) -> None:
        if self._registry is not None:
            self._registry_url = self._registry.start(servers)

    def _stop_registry(self) -> None:
        if self._registry is not None:
            self._registry_url = None
            self._registry.stop()
