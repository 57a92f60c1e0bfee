"""The driver for the operations of `ottla._schemas.registry.core.Registry`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from ottla._schemas.registry.core import Operation, Request

if TYPE_CHECKING:
    from ottla._http.credentials import Credentials

TIMEOUT_S: Final = 10.0

T = TypeVar("T")


def run(operation: Operation[T], credentials: Credentials | None = None) -> T:
    """Run an operation and return its result. Blocks unless the result is cached."""
    try:
        request = next(operation)
        while True:
            request = operation.send(_send(request, credentials))
    except StopIteration as finished:
        result: T = finished.value
        return result


def _send(request: Request, credentials: Credentials | None) -> tuple[int, bytes] | OSError:
    from ottla._http import client

    method, url, headers, body = request
    send = client.request if credentials is None else credentials.request
    try:
        response = send(method, url, timeout_s=TIMEOUT_S, headers=headers, content=body)
    except OSError as error:
        return error
    return response.status_code, response.content
