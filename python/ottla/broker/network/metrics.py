"""The metrics of requests and connections."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from ottla._protocol.versions import ApiKey
from ottla.broker.observability.metrics import LATENCY_BUCKETS_US, Family, Metrics
from ottla.errors import ErrorCode

if TYPE_CHECKING:
    from ottla._native import DataPlaneMetrics

NATIVE: Final = {"produce": ApiKey.PRODUCE, "fetch": ApiKey.FETCH}
_BY_TOPIC: Final = {
    "bytes_in": "Bytes that producers appended to a topic.",
    "records_in": "Records that producers appended to a topic.",
    "bytes_out": "Bytes of a topic that Fetch returned to consumers.",
    "records_out": "Offsets of a topic that Fetch returned to consumers; estimated for reads that hit a size limit.",
    "replication_bytes_out": "Bytes of a topic that Fetch returned to followers.",
}
"""In the order of the data plane's counters."""


def network_families(metrics: Metrics, native: DataPlaneMetrics, *, connections: int) -> Iterator[Family]:
    yield from _requests(metrics, native)
    yield _error_codes(metrics, native)
    for place, (name, about) in enumerate(_BY_TOPIC.items()):
        family = Family(f"ottla_topic_{name}_total", "counter", about)
        for topic, counters in sorted(native["topics"].items()):
            family.add(counters[place], {"topic": topic})
        yield family
    yield Family("ottla_connections", "gauge", "Open client connections.").add(connections)
    accepted = metrics.connections_accepted
    yield Family("ottla_connections_accepted_total", "counter", "Connections accepted.").add(accepted)
    yield Family("ottla_connections_ended_total", "counter", "Connections closed by the broker.").add(
        native["rejected_connections"]
    )
    yield Family("ottla_failed_authentications_total", "counter", "Failed authentication attempts.").add(
        metrics.failed_authentications
    )
    expiries = Family("ottla_certificate_expiry_seconds", "gauge", "Unix time when a listener's certificate expires.")
    for listener, expires_ms in metrics.certificates_expire_ms.items():
        expiries.add(expires_ms // 1000, {"listener": listener})
    yield expiries
    yield Family("ottla_fetches_parked_total", "counter", "Fetches that had to wait for records.").add(
        native["fetches_parked"]
    )
    visits = Family("ottla_partition_visits_total", "counter", "Partitions examined. Quiet partitions add nothing.")
    visits.add(native["fetch_partition_visits"], {"by": "fetch"})
    yield visits.add(native["periodic_partition_visits"], {"by": "maintenance"})
    yield Family("ottla_stalls_total", "counter", "Times a connection waited for a log directory to write.").add(
        native["stalls"]
    )
    yield Family("ottla_fetch_sessions", "gauge", "Fetch sessions (KIP-227).").add(native["fetch_sessions"])


def _error_codes(metrics: Metrics, native: DataPlaneMetrics) -> Family:
    counts = dict(metrics.error_codes)
    served = {ApiKey.PRODUCE: native["produce"], ApiKey.FETCH: native["fetch"]}
    for api, found in (served | {ApiKey.OFFSET_COMMIT: native["offset_commit"]}).items():
        counts |= {(api, code): counts.get((api, code), 0) + count for code, count in found["error_codes"].items()}
    family = Family("ottla_response_errors_total", "counter", "Error codes in responses, including each partition's.")
    for (api, code), count in counts.items():
        family.add(count, {"api": api.name, "error": ErrorCode(code).name})
    return family


def _requests(metrics: Metrics, native: DataPlaneMetrics) -> Iterator[Family]:
    requests = Family("ottla_requests_total", "counter", "Requests completed.")
    errors = Family("ottla_request_errors_total", "counter", "Requests, or partitions in them, that returned an error.")
    durations = Family("ottla_request_duration_seconds", "histogram", "Time from receiving a request to its response.")
    for api, counters in metrics.apis.items():
        labels = {"api": api.name}
        # Responses served from a cache are counted in the lowest latency bucket.
        responded = native["responded"].get(int(api), 0)
        first, *others = counters.latency_counts
        counts, sum_us = [first + responded, *others], counters.latency_sum_us
        if api is ApiKey.OFFSET_COMMIT:
            granted = native["offset_commit"]
            counts = [own + more for own, more in zip(counts, granted["latency_counts"], strict=True)]
            sum_us += granted["latency_sum_us"]
        requests.add(sum(counts), labels)
        errors.add(counters.errors, labels)
        durations.add_histogram(counts, LATENCY_BUCKETS_US, sum_us, labels)
    request_bytes = Family("ottla_request_bytes_total", "counter", "Bytes of produce and fetch requests.")
    record_bytes = Family("ottla_record_bytes_total", "counter", "Bytes of record batches produced and fetched.")
    for name, api in NATIVE.items():
        labels = {"api": api.name}
        found = native["produce"] if name == "produce" else native["fetch"]
        requests.add(found["requests"], labels)
        errors.add(found["errors"], labels)
        durations.add_histogram(found["latency_counts"], native["latency_buckets_us"], found["latency_sum_us"], labels)
        request_bytes.add(found["request_bytes"], labels)
        record_bytes.add(found["record_bytes"], labels)
    yield from (requests, errors, durations, request_bytes, record_bytes)
    yield Family("ottla_malformed_requests_total", "counter", "Requests that could not be decoded.").add(
        metrics.malformed_requests
    )
