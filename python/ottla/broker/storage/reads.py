"""Reads that Python makes itself, which may have to wait for a download from the bucket."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from ottla._common.backoff import backoff
from ottla.errors import ErrorCode, KafkaError

T = TypeVar("T")

DOWNLOAD_WAIT_S: Final = 20.0


def needs_download(error: KafkaError) -> bool:
    """Return whether a native read has failed only because it has just requested its data from the bucket."""
    return error.code is ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE


async def through_bucket(read: Callable[[], Awaitable[T]], *, wait_s: float = DOWNLOAD_WAIT_S) -> T:
    """Repeat a native read until its data has been downloaded. No thread is occupied in between.

    Raises:
        KafkaError: KAFKA_STORAGE_ERROR, which is retriable, after `wait_s`; or any other error of `read`.
    """
    delays_s, until_s = backoff(0.002, 0.1), trio.current_time() + wait_s
    while True:
        try:
            return await read()
        except KafkaError as error:
            if not needs_download(error):
                raise
            if trio.current_time() >= until_s:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, error.message) from None
        await trio.sleep(next(delays_s))
