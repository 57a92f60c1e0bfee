"""The errors of the REST API."""

from __future__ import annotations


class RestError(Exception):
    """A rejected request, with its HTTP status and message."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


def not_found(connector: str) -> RestError:
    return RestError(404, f"Connector {connector} not found")


def bad_request(message: str) -> RestError:
    return RestError(400, message)
