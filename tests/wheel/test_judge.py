"""Other people's schemas, and drawn ones, reach every reader and sink of the wheel with the reference library's values.

`JUDGE_TOPICS` is a regular expression that selects topics, and `JUDGE_READERS=sql,iceberg` selects readers.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import pytest

from tests.wheel.environment import Environment, Variant
from tests.wheel.judge import topics
from tests.wheel.judge.generated import generated
from tests.wheel.judge.readers import DATABASES, READERS, SINKS, judge

IN_CI = (
    *("sentry_events", "sentry_outcomes", "sentry_snuba_metrics", "sentry_ingest_spans", "sentry_subscription_results"),
    *("gcn_swift_bat_guano", "gcn_icecube_lvk_nu_track_search", "rubin_11_1", "gtfs_feed", "otel_metrics"),
    "google_attributes",
)
"""One published topic for each kind of fault that the judge has found, and for each format."""


@pytest.fixture
def environment(create: Callable[[Variant], Environment], variant: Variant, tmp_path: Path) -> Environment:
    found = create(variant)
    found.directory = tmp_path
    return found


def published(seed: int) -> list[topics.Topic]:
    return [*topics.sentry(), *topics.gcn(), *topics.rubin(), *topics.protobuf(seed)]


def check(installed: Environment, chosen: Sequence[topics.Topic], readers: Iterable[str]) -> None:
    """Each topic with a JSON Schema is also written as plain JSON."""
    both = [*chosen, *(topic.as_plain() for topic in chosen if topic.format == "json")]
    selected = [topic for topic in both if re.search(os.environ.get("JUDGE_TOPICS", ""), topic.name)]
    faults = judge(installed, selected, [r for r in readers if r in os.environ.get("JUDGE_READERS", r).split(",")])
    if faults:
        pytest.fail("\n".join([f"{len(faults)} faults", *map(": ".join, faults)]), pytrace=False)


@pytest.mark.oldest_python
def test_published_and_drawn_schemas_reach_every_reader(environment: Environment) -> None:
    environment.install("dev,sql,iceberg")
    by_name = {topic.name: topic for topic in published(0)}
    check(environment, [*(by_name[name] for name in IN_CI), *generated(0)], [*READERS, *SINKS])


@pytest.mark.soak
@pytest.mark.oldest_python
def test_all_published_schemas_and_new_drawn_ones_also_reach_the_databases(
    environment: Environment, fresh_seed: int
) -> None:
    environment.install("dev,sql,iceberg,postgresql,mysql")
    seeds = range(fresh_seed, fresh_seed + 6)
    drawn = [topic for seed in seeds for topic in generated(seed)]
    check(environment, [*published(seeds[0]), *drawn], [*READERS, *SINKS, *DATABASES])
