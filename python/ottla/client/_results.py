"""Turns the error codes of responses into exceptions: one error for each resource."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ottla.errors import ErrorCode, KafkaError


def error_of(result: Any, what: str) -> KafkaError | None:
    """The error in a response, or in one of its rows: it has an `error_code`, and perhaps an `error_message`."""
    if result.error_code is ErrorCode.NONE:
        return None
    return KafkaError(result.error_code, f"{what}: {getattr(result, 'error_message', None) or result.error_code.name}")


def check(result: Any, what: str) -> None:
    if (error := error_of(result, what)) is not None:
        raise error


def check_each(results: Mapping[Any, Any], kind: str, *, note: str = "") -> None:
    """Check the response row of each resource, and raise any errors with `raise_each`."""
    names = {key: f"{kind} {key!r}" if isinstance(key, str) else f"{kind} {key}" for key in results}
    raise_each({key: error for key, row in results.items() if (error := error_of(row, names[key]))}, note=note)


def raise_each(errors: Mapping[Any, KafkaError], *, note: str = "") -> None:
    """Raise a KafkaError with the code of the first error, if there is one. Its `errors` has all, by resource."""
    if errors:
        first = next(iter(errors.values()))
        more = f" (and {len(errors) - 1} more)" if len(errors) > 1 else ""
        error = KafkaError(first.code, f"{first}{more}{note}")
        error.errors = dict(errors)
        raise error
