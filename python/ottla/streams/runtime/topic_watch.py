"""Detects topics that were deleted, recreated, restored or expanded under a running instance, on the client thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

import anyio

from ottla.errors import ErrorCode, KafkaError
from ottla.streams.errors import StreamsError
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.environment import Environment, restores_in

INTERVAL_MS: Final = 3_000
CONFIRM_S: Final = 1.0
CONFIRMATIONS: Final = 6
"""How often in a row, `CONFIRM_S` apart, a topic must be missing or have another id. A broker's metadata may lag."""
_RESTORED: Final = (
    "the cluster was restored while the application was running, or an unsynced topic has had a power failure, so "
    "its stores may reflect records that are lost: restart the application, which rebuilds them from their changelogs"
)


async def watch_topics(environment: Environment, client: ThreadClient, on_resized: Callable[[], None]) -> None:
    """Stop the instance when one of its topics is deleted or restored. Call `on_resized` when one is resized."""
    view, missing = client.network.view, dict[str, int]()
    while True:
        await anyio.sleep(CONFIRM_S if missing else min(INTERVAL_MS, environment.settings.metadata_max_age_ms) / 1000)
        if not (known := dict(environment.topic_ids)):
            continue
        try:
            await client.network.refresh(known)
        except KafkaError:
            continue  # the thread's own requests report an outage
        missing = {
            topic: missing.get(topic, 0) + 1
            for topic, topic_id in known.items()
            if view.errors.get(topic) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            or (topic_id is not None and view.topic_id(topic) not in (None, topic_id))
        }
        deleted = sorted(topic for topic, count in missing.items() if count >= CONFIRMATIONS)
        topics, before = view.topics, dict(environment.restores)
        is_restored = any(name in topics and restores_in(topics[name]) > count for name, count in before.items())
        if deleted or is_restored:
            error = _deleted(environment, deleted[0]) if deleted else StreamsError(_RESTORED)
            # State listeners may block, so they must not run on the client thread.
            threading.Thread(target=environment.on_remote_shutdown, args=(error,), daemon=True).start()
            return
        if missing:
            continue
        counts = environment.layout.counts
        if any(view.partition_count(topic) not in (None, counts[topic]) for topic in known.keys() & counts.keys()):
            on_resized()


def _deleted(environment: Environment, topic: str) -> StreamsError:
    if topic in environment.layout.internal:
        advice = f"`ottla streams reset {environment.settings.application_id}` rebuilds its contents from the input"
    else:
        advice = "create it if it is missing, and restart the application"
    return StreamsError(f"topic {topic} was deleted while the application was running: {advice}")
