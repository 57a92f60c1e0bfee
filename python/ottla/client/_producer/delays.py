"""Delayed jobs: the producer writes them to their queue's delay topic, from which the brokers forward them."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

import anyio

from ottla._common.queues import DELAY_MS_MAX, DELAY_PARTITIONS, delay_header, delay_topic, level_of
from ottla.client._network.network import Network
from ottla.client._network.thread import on_client_thread
from ottla.client._records import Headers
from ottla.errors import ErrorCode, KafkaError

METADATA_LAG_S: Final = (0.0, 0.05, 0.15, 0.3)
"""The waits before each metadata request. A broker may not know yet of a queue that was just created."""


def checked_delay(delay_ms: float) -> int:
    """Return a delay in whole milliseconds, rounded up. Raises `TypeError` or `ValueError`."""
    if isinstance(delay_ms, bool) or not isinstance(delay_ms, int | float):
        raise TypeError(f"delay_ms must be a number of milliseconds, not {type(delay_ms).__name__}")
    if not 0 <= delay_ms <= DELAY_MS_MAX:
        raise ValueError(f"delay_ms={delay_ms}: it must be from 0 to {DELAY_MS_MAX} (30 days)")
    return math.ceil(delay_ms)


async def delayed(
    network: Network,
    queue: str,
    partition: int | None,
    headers: Headers,
    timestamp_ms: int | None,
    delay_ms: int,
    *,
    timeout_ms: int,
) -> tuple[str, int, Headers]:
    """Return the topic, partition and headers of the record that delays a job. Raises `KafkaError`."""
    if _fault(network, queue, partition) is not None:
        await _find_queue(network, queue, partition, timeout_ms)
    own = headers.items() if isinstance(headers, Mapping) else headers or ()
    return delay_topic(queue), level_of(delay_ms), [*own, delay_header(delay_ms, partition, timestamp_ms)]


def _fault(network: Network, queue: str, partition: int | None) -> KafkaError | None:
    view = network.view
    if (view.partition_count(delay_topic(queue)) or 0) < DELAY_PARTITIONS:
        if view.errors.get(queue) is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            return view.error_of(queue)
        command = f"ottla queues create {queue}{' --convert' if view.partition_count(queue) else ''}"
        text = f"delay_ms needs a job queue on Ottla's brokers, and {queue!r} is not one: run `{command}`"
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, text)
    if partition is not None and not 0 <= partition < (view.partition_count(queue) or 0):
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{queue}-{partition} does not exist")
    return None


@on_client_thread
async def _find_queue(network: Network, queue: str, partition: int | None, timeout_ms: int) -> None:
    """Fetch the metadata of a queue, without creating any topic."""
    for lag_s in METADATA_LAG_S:
        await anyio.sleep(lag_s)
        await network.retrying(lambda: network.refresh([queue, delay_topic(queue)]), timeout_ms=timeout_ms)
        if (fault := _fault(network, queue, partition)) is None:
            return
    assert fault is not None
    raise fault
