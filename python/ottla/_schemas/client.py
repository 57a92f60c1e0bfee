"""The blocking and the async driver for the operations of `ottla._schemas.core.Registry`."""

from __future__ import annotations

import ssl
from typing import Final, TypeVar

from ottla._schemas.core import Operation, Request

TIMEOUT_S: Final = 10.0

T = TypeVar("T")


def run(operation: Operation[T], context: ssl.SSLContext | None = None) -> T:
    """Run an operation and return its result. Blocks unless the result is cached."""
    try:
        request = next(operation)
        while True:
            request = operation.send(_send(request, context))
    except StopIteration as finished:
        result: T = finished.value
        return result


async def run_async(operation: Operation[T], context: ssl.SSLContext | None = None) -> T:
    """Run an operation on Trio or asyncio. Only its requests use a worker thread; cancellation abandons them."""
    from anyio import to_thread

    try:
        request = next(operation)
        while True:
            request = operation.send(await to_thread.run_sync(_send, request, context, abandon_on_cancel=True))
    except StopIteration as finished:
        result: T = finished.value
        return result


def _send(request: Request, context: ssl.SSLContext | None) -> tuple[int, bytes] | OSError:
    from ottla._http import client

    method, url, headers, body = request
    try:
        response = client.request(method, url, timeout_s=TIMEOUT_S, context=context, headers=headers, content=body)
    except OSError as error:
        return error
    return response.status_code, response.content
