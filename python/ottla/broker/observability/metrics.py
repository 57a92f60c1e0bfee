"""The counters of the broker's Python side, and the Prometheus text format for all metrics.

No library is used: a broker has a few dozen families, each in its feature's `metrics` module. Names follow the
Prometheus conventions (base units, `_total` on counters). The format is text exposition 0.0.4.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ottla._protocol.versions import ApiKey

LATENCY_BUCKETS_US: Final = (50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000,
                             1_000_000, 5_000_000, 30_000_000)  # fmt: skip
"""The same as the data plane's, so that the counts of an API that both serve can be added."""

Labels = Mapping[str, str]


class ApiCounters:
    """The counters of one API that Python serves."""

    __slots__ = ("errors", "latency_counts", "latency_sum_us", "requests")

    def __init__(self) -> None:
        self.requests = 0
        self.errors = 0
        """Requests that were rejected or whose handler failed."""
        self.latency_counts = [0] * (len(LATENCY_BUCKETS_US) + 1)
        self.latency_sum_us = 0


class Metrics:
    """Counters since startup."""

    def __init__(self) -> None:
        self.apis: dict[ApiKey, ApiCounters] = {}
        self.error_codes: Counter[tuple[ApiKey, int]] = Counter()
        """The error codes in responses, by API and code."""
        self.connections_accepted = 0
        self.malformed_requests = 0
        self.failed_authentications = 0
        self.certificates_expire_ms: dict[str, int] = {}
        """The expiry time of each listener's certificate, in Unix ms."""

    def on_request(self, api: ApiKey, *, duration_us: int, failed: bool) -> None:
        counters = self.apis.get(api)
        if counters is None:
            counters = self.apis[api] = ApiCounters()
        counters.requests += 1
        counters.errors += failed
        counters.latency_counts[bisect_left(LATENCY_BUCKETS_US, duration_us)] += 1
        counters.latency_sum_us += duration_us

    def on_error(self, api: ApiKey, code: int) -> None:
        self.error_codes[api, code] += 1


class Family:
    """One metric: its help, its type and its samples."""

    def __init__(self, name: str, kind: str, about: str) -> None:
        """Create a family. `kind` is "counter", "gauge" or "histogram", and `about` is the help text."""
        self.name, self.kind, self._about = name, kind, about
        self.samples: list[tuple[str, Labels, float]] = []
        """The suffix of the name, the labels and the value of each sample."""

    @property
    def total(self) -> float:
        return sum(value for _, _, value in self.samples)

    def add(self, value: float, labels: Labels | None = None, *, suffix: str = "") -> Family:
        self.samples.append((suffix, labels or {}, value))
        return self

    def add_histogram(self, counts: Sequence[int], bounds_us: Sequence[int], sum_us: int, labels: Labels) -> Family:
        """Add a histogram of seconds from counts by upper bound; the last count has no bound."""
        total = 0
        for bound_us, count in zip((*bounds_us, None), counts, strict=True):
            total += count
            bound = "+Inf" if bound_us is None else f"{bound_us / 1e6:g}"
            self.add(total, {**labels, "le": bound}, suffix="_bucket")
        return self.add(sum_us / 1e6, labels, suffix="_sum").add(total, labels, suffix="_count")

    def text(self) -> str:
        lines = [f"# HELP {self.name} {self._about}", f"# TYPE {self.name} {self.kind}"]
        for suffix, labels, value in self.samples:
            shown = ",".join(f'{key}="{_escaped(text)}"' for key, text in labels.items())
            lines.append(f"{self.name}{suffix}{'{' + shown + '}' if shown else ''} {value}")
        return "\n".join(lines) + "\n"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def render(families: Iterable[Family]) -> str:
    """Return the families in Prometheus' text format."""
    return "".join(family.text() for family in families)
