"""Sans-I/O findings about tiered and diskless partitions, from what their brokers report in DescribeLogDirs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ottla._common.position import CLUSTER_REPLACED
from ottla._protocol.messages.describe_log_dirs import RemotePartition
from ottla.console.formatting import counted, duration, number, size
from ottla.console.snapshot import ClusterSnapshot, Finding

_REMEDY: Final = "Check ottla.remote.storage.url, the credentials and the store. The broker retries by itself."


def _of_brokers(snapshot: ClusterSnapshot) -> Iterator[Finding]:
    for broker_id, bucket in snapshot.buckets.items():
        if bucket.error:
            why = f"{bucket.error}\nUploads wait, and diskless partitions on it acknowledge nothing."
            yield Finding("bad", f"Broker {broker_id} cannot use the bucket", why, _REMEDY)
        for work, way, rate in (("Uploads", "copy", bucket.copy_limit), ("Downloads", "fetch", bucket.fetch_limit)):
            if rate:
                what = f"{work} of broker {broker_id} wait for its rate limit"
                why = f"remote.log.manager.{way}.max.bytes.per.second allows {size(rate)} per second."
                yield Finding("warning", what, why, "If they fall behind, raise it with `ottla configs set broker`.")


def of_bucket(snapshot: ClusterSnapshot, topic: str | None = None, index: int | None = None) -> Iterator[Finding]:
    """Yield the findings for the whole cluster, or for one topic or partition, which then include its figures."""
    if any(bucket.error == CLUSTER_REPLACED for bucket in snapshot.buckets.values()):
        why = f"{CLUSTER_REPLACED}\nThis one rejects writes to tiered and diskless topics, and is no longer backed up."
        yield Finding(
            "bad", "This cluster has been replaced", why, "Move the clients to that cluster, and stop this one."
        )
        return
    chosen = {
        (at, broker_id): remote
        for (at, broker_id), remote in snapshot.remote.items()
        if topic is None or (at.topic == topic and index in (None, at.partition))
    }
    if chosen or topic is None:
        yield from _of_brokers(snapshot)
    for (at, broker_id), remote in chosen.items():
        if remote.error:
            what = f"{at} has a problem with the bucket on broker {broker_id}"
            remedy = "If an object is missing or corrupt, put it back. If the disk is full, free space."
            yield Finding("bad", what, remote.error, remedy, topic=at.topic)
        elif remote.is_waiting:
            why = f"Its new leader, broker {broker_id}, serves nothing until it has taken over from the bucket."
            yield Finding("warning", f"{at} is waiting for the bucket", why, _REMEDY, topic=at.topic)
    if topic is not None and chosen:
        local_bytes = sum(snapshot.sizes.get(key, 0) for key in chosen)
        yield _summary(snapshot, topic, list(chosen.values()), local_bytes)


def stored_bytes(remote: RemotePartition) -> int:
    """Return a partition's bytes in the bucket, with those in a write-ahead log."""
    return remote.size_bytes + remote.upload_lag_bytes * remote.is_diskless


def _summary(snapshot: ClusterSnapshot, topic: str, replicas: list[RemotePartition], local_bytes: int) -> Finding:
    kind = "diskless" if replicas[0].is_diskless else "tiered"
    what = f"{topic} is {kind}: {size(sum(map(stored_bytes, replicas)))} in the bucket, {size(local_bytes)} local"
    lines = []
    if lag_bytes := sum(remote.upload_lag_bytes for remote in replicas):
        where = "in the bucket's write-ahead log" if kind == "diskless" else "not uploaded yet"
        lag_ms = max(remote.upload_lag_ms for remote in replicas)
        lines.append(f"{size(lag_bytes)} are {where}{f', for up to {duration(lag_ms)}' if lag_ms else ''}.")
    if read_bytes := sum(remote.read_bytes for remote in replicas):
        readers = ", ".join(sorted({remote.last_reader for remote in replicas if remote.read_bytes}))
        lines.append(f"{size(read_bytes)} were downloaded for readers, most recently for: {readers}.")
    buckets = snapshot.buckets.values()
    requests, failures = sum(b.requests for b in buckets), sum(b.failed_requests for b in buckets)
    sent = f"The brokers have sent the store {counted(requests, 'request')}, of which {number(failures)} failed."
    lines.append(sent if requests else "No broker has opened the bucket yet.")
    return Finding("note", what, "\n".join(lines), topic=topic)
