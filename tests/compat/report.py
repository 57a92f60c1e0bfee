"""Write docs/compatibility.md: what is advertised, what the clients' tests showed, and where defaults differ.

`python -m tests.compat.report`, after `make compat`; `--check` fails when the committed page says something else.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from pathlib import Path

import ottla
from ottla._protocol.versions import API_VERSIONS, CONTROLLER_APIS, ApiKey
from ottla.broker.config import DEVIATIONS
from tests.golden.deviations import DEVIATIONS as ANSWERS_THAT_DIFFER

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "compatibility.md"
RESULTS = ROOT / ".tools" / "compat-results.json"
KAFKA = "4.4.0"


def name_of(api: ApiKey) -> str:
    return "".join(part.title() for part in api.name.split("_"))


def apis() -> Iterator[str]:
    with ottla.embedded() as broker:
        advertised = broker.server.handlers.versions()
    yield "| key | API | Ottla | Kafka |"
    yield "|---|---|---|---|"
    for api, (low, high) in API_VERSIONS.items():
        if api in CONTROLLER_APIS:
            continue
        ours = advertised.get(api)
        yield f"| {int(api)} | {name_of(api)} | {f'{ours[0]} to {ours[1]}' if ours else ''} | {low} to {high} |"


def clients() -> Iterator[str]:
    results = json.loads(RESULTS.read_text())
    yield "| client | version | passed | what |"
    yield "|---|---|---|---|"
    for name, found in sorted(results.items(), key=lambda item: item[0].lower()):
        outcomes: dict[str, str] = found["outcomes"]
        passed = [phrase for phrase, outcome in outcomes.items() if outcome == "passed"]
        failed = [phrase for phrase, outcome in outcomes.items() if outcome == "failed"]
        what = "; ".join(passed) + (f" **Failed:** {'; '.join(failed)}" if failed else "")
        yield f"| {name} | {found['version']} | {len(passed)} of {len(passed) + len(failed)} | {what} |"


def deviations() -> Iterator[str]:
    yield "| key | Ottla | Kafka | why |"
    yield "|---|---|---|---|"
    for deviation in DEVIATIONS:
        kafka = "must be set" if deviation.kafka is None else f"`{deviation.kafka}`"
        yield f"| `{deviation.name}` | `{deviation.ottla}` | {kafka} | {deviation.reason} |"


def answers() -> Iterator[str]:
    yield "| asked by | why the answer differs |"
    yield "|---|---|"
    for deviation in ANSWERS_THAT_DIFFER:
        yield f"| `{deviation.probe}` | {deviation.reason} |"


def page() -> str:
    parts = [
        "# Compatibility",
        f"Compared with Apache Kafka {KAFKA}. Written by `python -m tests.compat.report` from what the broker "
        "advertises and from the last `make compat`.",
        "## Clients",
        "Unmodified clients and tools, run by `tests/compat` against a broker on its defaults.",
        "\n".join(clients()),
        "The Java clients of 4.4.0 open each connection with ApiVersions 5, which is served: their console tools, "
        "share consumers and transactional producers work as those of 4.3.1 do.",
        "## APIs",
        "The versions that ApiVersions names. An empty field means that the API is not served.",
        "\n".join(apis()),
        "## Defaults that differ on purpose",
        "\n".join(deviations()),
        "`ottla serve` without options listens on `127.0.0.1:9092` (Kafka: on every address), because nothing is "
        "authenticated so far, and keeps its data in `./ottla-data` (Kafka: `/tmp/kafka-logs`), which no restart of "
        "the machine empties. Without `advertised.listeners` clients are told the address that they connected to "
        "(Kafka: the name of the host), which is right wherever addresses are not translated. On a node that was "
        "formatted as a lone broker internal topics have one replica, whatever `offsets.topic.replication.factor` and "
        "its like say, because three, Kafka's default, could not be had there.",
        "In a cluster `broker.heartbeat.interval.ms` is 500 (Kafka: 2000) and `broker.session.timeout.ms` is 2500 "
        "(Kafka: 9000), so that a silent broker is replaced sooner. Ottla's nodes and Kafka's cannot share a cluster.",
        "## Answers that differ on purpose",
        "Of the odd requests in `tests/golden`, which keeps Apache Kafka's answers to them (those of 4.3.1, and what "
        "4.4.0 says otherwise), these are answered "
        "otherwise. Texts for humans are our own everywhere.",
        "\n".join(answers()),
        "Beside these, two answers come sooner: a topic that a Metadata request creates is in the answer to that "
        "request, where Kafka says UNKNOWN_TOPIC_OR_PARTITION until it is asked again (so a client that lists a topic "
        "which it has just deleted, and lets it be created, sees it at once), and FindCoordinator answers when the "
        "coordinator's topic is served, where Kafka says COORDINATOR_NOT_AVAILABLE while it is made.",
        "Dead-letter topics of share groups (KIP-1191) are served with share.version 2, which new clusters have; on "
        "older ones `kafka-features upgrade --feature share.version=2` brings them. Two things are stricter than in "
        "Kafka. A group is refused a topic that cannot work: one that is missing while topics are not created for it, "
        "has not the prefix, or is not enabled. And a record whose dead letter cannot be written is held and tried "
        "again, where Kafka archives it with a line in its log; the group goes no further than "
        "`share.partition.max.record.locks` beyond it. `ottla_share_held_records` counts them.",
    ]
    return "\n\n".join(parts) + "\n"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing; fail if the page says something else")
    arguments = parser.parse_args()
    text = page()
    if not arguments.check:
        PAGE.write_text(text)
        return 0
    if PAGE.read_text() != text:
        print("docs/compatibility.md is out of date: python -m tests.compat.report", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
