"""The metrics of tiered and diskless topics."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import trio

from ottla.broker.observability.metrics import Family
from ottla.broker.remote.context import Context
from ottla.broker.remote.replica import Replica
from ottla.errors import KafkaError


def lag_s(replica: Replica) -> float:
    """Return how long the oldest committed record that no manifest covers has been waiting."""
    return 0.0 if replica.tail.since_s is None else round(trio.current_time() - replica.tail.since_s, 3)


def remote_families(context: Context, replicas: Iterable[Replica]) -> list[Family]:
    remote = Family("ottla_remote_log_size_bytes", "gauge", "Bytes of a partition in the bucket, on its leader.")
    local_start = Family("ottla_log_local_start_offset", "gauge", "First offset of a partition on this broker's disk.")
    lag_bytes = Family("ottla_remote_upload_lag_bytes", "gauge", "Bytes of a partition that no manifest covers yet.")
    lag = Family("ottla_remote_upload_lag_seconds", "gauge", "How long those bytes have been waiting.")
    held = Family("ottla_remote_waiting_partitions", "gauge", "Partitions that do not serve until the bucket responds.")
    held_count = 0
    for replica in replicas:
        with suppress(KafkaError):
            status, labels = replica.remote.status(), {"topic": replica.topic, "partition": str(replica.index)}
            local_start.add(status.local_start_offset, labels)
            if replica.leader_epoch is not None:
                held_count += status.is_held
                remote.add(replica.folder.manifest.size_bytes, labels)
                lag_bytes.add(status.pending_bytes, labels)
                lag.add(lag_s(replica), labels)
    bucket, cache = context.bucket.usage, context.cache
    requests = Family("ottla_remote_requests_total", "counter", "Requests to the object store.")
    failures = Family("ottla_remote_request_failures_total", "counter", "Requests that failed, or read corrupt bytes.")
    moved = Family(
        "ottla_remote_transferred_bytes_total", "counter", "Bytes written to and read from the object store."
    )
    for operation in ("get", "put", "list", "delete"):
        requests.add(bucket.requests[operation], {"operation": operation})
        failures.add(bucket.failures[operation], {"operation": operation})
    for operation in ("get", "put"):
        moved.add(bucket.moved_bytes[operation], {"operation": operation})
    reads = Family("ottla_remote_read_bytes_total", "counter", "Bytes downloaded for readers, by client id.")
    for client_id, size_bytes in cache.bytes_by_client.items():
        reads.add(size_bytes, {"client_id": client_id})
    cached = Family("ottla_remote_cache_bytes", "gauge", "Downloaded bytes in memory.").add(cache.size_bytes)
    wal = Family("ottla_diskless_wal_bytes", "gauge", "Size of this broker's write-ahead log in the bucket.")
    wal.add(0 if context.wal is None else context.wal.size_bytes)
    return [remote, local_start, lag_bytes, lag, held.add(held_count), requests, failures, moved, reads, cached, wal]
