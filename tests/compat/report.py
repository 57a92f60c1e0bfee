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
from ottla._protocol.versions import API_VERSIONS, CONTROLLER_APIS, OTTLA_APIS, ApiKey
from ottla.broker.config import DEVIATIONS
from tests.golden.deviations import DEVIATIONS as DIFFERING_RESPONSES

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "compatibility.md"
RESULTS = ROOT / ".tools" / "compat-results.json"
KAFKA = "4.4.0"
CLIENT_DEFAULTS = """\
Ottla's client and Connect also differ from Java's where a default would lose or change data. \
Each setting restores Kafka's behavior.

| where | key | Ottla | Kafka | Kafka's default |
|---|---|---|---|---|
| `Consumer` | `auto.offset.reset` | `earliest` | `latest` | \
skips the records that precede a new group, a new partition or a recreated topic |
| `Consumer`, `ottla consume`, Streams, sinks | `isolation.level` | `read_committed` | `read_uncommitted` | \
delivers the records of aborted transactions |
| `Consumer` | `allow.auto.create.topics` | `false` | `true` | \
creates a misspelled topic, and waits on it forever |
| Streams with state | `processing.guarantee` | `exactly_once_v2` | `at_least_once` | \
counts records twice after a crash |
| sinks | `consumer.override.auto.offset.reset` | not set: the task fails at a gap | `earliest` | \
continues past records that were deleted unread |

[Values in the topics](connectors/README.md#values-in-the-topics) \
compares the defaults of change data capture with Debezium's."""


def name_of(api: ApiKey) -> str:
    return "".join(part.title() for part in api.name.split("_"))


def apis() -> Iterator[str]:
    with ottla.embedded() as broker:
        advertised = broker.server.handlers.versions()
    yield "| key | API | Ottla | Kafka |"
    yield "|---|---|---|---|"
    for api, (low, high) in API_VERSIONS.items():
        if api in CONTROLLER_APIS or api in OTTLA_APIS:
            continue
        ours = advertised.get(api)
        yield f"| {int(api)} | {name_of(api)} | {f'{ours[0]} to {ours[1]}' if ours else ''} | {low} to {high} |"


def clients() -> Iterator[str]:
    results = json.loads(RESULTS.read_text())
    yield "| client | version | passed | tests |"
    yield "|---|---|---|---|"
    for name, found in sorted(results.items(), key=lambda item: item[0].lower()):
        outcomes: dict[str, str] = found["outcomes"]
        passed = [phrase for phrase, outcome in outcomes.items() if outcome == "passed"]
        failed = [phrase for phrase, outcome in outcomes.items() if outcome == "failed"]
        what = "; ".join(passed) + (f" **Failed:** {'; '.join(failed)}" if failed else "")
        yield f"| {name} | {found['version']} | {len(passed)} of {len(passed) + len(failed)} | {what} |"


def deviations() -> Iterator[str]:
    yield "| key | Ottla | Kafka | reason |"
    yield "|---|---|---|---|"
    for deviation in DEVIATIONS:
        kafka = "must be set" if deviation.kafka is None else f"`{deviation.kafka}`"
        yield f"| `{deviation.name}` | `{deviation.ottla}` | {kafka} | {deviation.reason} |"


def responses() -> Iterator[str]:
    yield "| test case | difference |"
    yield "|---|---|"
    for deviation in DIFFERING_RESPONSES:
        yield f"| `{deviation.probe}` | {deviation.reason} |"


def page() -> str:
    parts = [
        "# Compatibility",
        f"Compared with Apache Kafka {KAFKA}. `python -m tests.compat.report` generates this page from the API "
        "versions that the broker advertises and the results of the last `make compat`.",
        "## Clients",
        "`tests/compat` runs these unmodified clients and tools against a broker with default settings.",
        "\n".join(clients()),
        "The 4.4.0 Java clients open each connection with ApiVersions 5, which Ottla supports. Their console tools, "
        "share consumers and transactional producers work like those of 4.3.1.",
        "### Flink and Spark",
        "Flink's Kafka connector and Spark Structured Streaming run unmodified. After a restore from a checkpoint, "
        'Flink\'s exactly-once sink may log that a commit failed and that this means "likely data loss". It does so '
        "on Kafka 4 and on Ottla alike, although nothing is lost: Flink commits the checkpoint's transactions again, "
        "including those that were already committed. Take the message seriously if the job was down for longer than "
        "`transaction.timeout.ms`, because the coordinator then aborted its open transactions.",
        "## APIs",
        "The versions that ApiVersions advertises. An empty cell means that the API is not supported.",
        "\n".join(apis()),
        "## Defaults that differ from Kafka",
        "\n".join(deviations()),
        "By default, `ottla serve` listens on `127.0.0.1:9092` (Kafka: all addresses), because authentication is off. "
        "It stores its data in `./ottla-data` (Kafka: `/tmp/kafka-logs`), which survives a reboot. Without "
        "`advertised.listeners`, a single broker that listens on all addresses advertises the address that the client "
        "connected to (Kafka: the host name), which is correct unless addresses are translated. "
        "On a node that was formatted as a single broker, internal topics have one replica regardless of "
        "`offsets.topic.replication.factor` and similar settings, because Kafka's default of three is impossible "
        "there.",
        "In a cluster, `broker.heartbeat.interval.ms` is 500 (Kafka: 2000) and `broker.session.timeout.ms` is 2500 "
        "(Kafka: 9000), so that an unresponsive broker is replaced sooner. A broker's `default.replication.factor`, "
        "`num.partitions`, `min.insync.replicas` and `delete.topic.enable` "
        "[also count](operations.md#settings-of-brokers-and-controllers) where Kafka reads only the controller's. "
        "Ottla nodes and Kafka nodes cannot be "
        "mixed in one cluster, but a stopped cluster [can be swapped](migrate.md#replacing-a-kafka-cluster-in-place).",
        "Producer ids begin at the Unix time in microseconds, also after a restart or a change of controller. So a "
        "copy of a data directory [issues none twice](decisions/histories.md), and producers that move from another "
        "cluster meet none of theirs. Kafka begins at 0, and continues with the next block of 1,000.",
        CLIENT_DEFAULTS,
        "## Responses that differ from Kafka",
        "`tests/golden` holds edge-case requests and Apache Kafka's responses to them (from 4.3.1, and from 4.4.0 "
        "where it differs). Ottla deliberately responds differently to the following. The wording of error messages "
        "differs throughout.",
        "\n".join(responses()),
        "In two more cases Ottla succeeds sooner. A topic that a Metadata request auto-creates is in the response to "
        "that request, whereas Kafka returns UNKNOWN_TOPIC_OR_PARTITION until the client retries. A client that "
        "deletes a topic and then lists it with auto-creation enabled therefore sees it again immediately. "
        "FindCoordinator waits until the coordinator's topic is available, whereas Kafka returns "
        "COORDINATOR_NOT_AVAILABLE while it creates the topic.",
        "A request that names the same resource more than four times, to describe it or fetch its offset, is "
        "rejected; [operations.md](operations.md) lists such limits.",
        "ApiVersions also lists six APIs that Kafka lacks. Only `ottla migrate` and Ottla's tools use "
        "[the keys 18000 to 18004](decisions/mirroring.md), and only brokers use [18010](decisions/repair.md).",
        "Four things differ in a cluster. When no replica is eligible, the most complete log is elected, and not the "
        "last leader. Tombstones and transaction markers outlive `delete.retention.ms` until "
        "every replica has compacted past them. A replica on a full disk leaves the ISR while its broker keeps "
        "running. An unclean election of a partition whose logs are all lost fails with "
        "ELIGIBLE_LEADERS_NOT_AVAILABLE; `ottla topics accept-loss` uses the additional election type 100 for it.",
        "Dead-letter topics for share groups (KIP-1191) need share.version 2, the default for new clusters. Enable "
        "it on older clusters with `ottla cluster features --set share.version=2`. Ottla is stricter than Kafka in "
        "three ways. Setting a group's dead-letter topic needs Write or Create on that topic. It rejects a "
        "dead-letter topic that cannot work: one that is missing while auto-creation is off, lacks the required "
        "prefix, or is not enabled. And if a dead-letter record cannot be written, Ottla holds the record and "
        "retries, whereas Kafka logs the failure and archives it. `ottla_share_held_records` counts the held "
        "records. `share.partition.max.record.locks` limits the number of unfinished records, whereas Kafka limits "
        "their distance.",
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
