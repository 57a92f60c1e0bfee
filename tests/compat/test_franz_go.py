"""franz-go, the Go client: our battery, and the client's own test suite."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from ottla.client.sync import Admin
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.compat.batteries import GO, SKIPPED_GO_TESTS, in_go_module, run, survive
from tests.kit.operating import wait_formed

CHECKS = [
    *(f"round trip {codec}" for codec in ("none", "gzip", "snappy", "lz4", "zstd")),
    "acks 0",
    "acks 1",
    "keys, headers and timestamps",
    "offsets and seeking",
    "commit and resume",
]
ONE_BROKER_ONLY = "Test848RegexBrokerResolves"
"""It subscribes to three topics, stops at any two, and expects a certain two: only a single fetch makes that sure."""


def version() -> str:
    return in_go_module("go", "list", "-m", "-f", "{{.Version}}", "github.com/twmb/franz-go").removeprefix("v")


CLIENT = ("franz-go", version)


@pytest.fixture(scope="module")
def outcomes(bootstrap: str) -> dict[str, str]:
    return run(GO / "battery", bootstrap)


@pytest.mark.parametrize("check", CHECKS)
def test_battery(outcomes: dict[str, str], check: str) -> None:
    assert outcomes.get(check, "not run") == "ok"


def test_broker_is_killed(mortal: BrokerProcess) -> None:
    """Nothing acknowledged is lost, duplicated or reordered when the broker is killed and comes back."""
    assert survive(mortal, GO / "battery") == "ok"


@pytest.mark.soak
def test_leader_is_killed(tmp_path: Path) -> None:
    """Writes and reads every record once while the leader of its partition is killed and stays down."""
    with LocalCluster(tmp_path, settings={"default.replication.factor": "3"}) as cluster:
        wait_formed(cluster)

        def kill_leader() -> None:
            with Admin(cluster.bootstrap_servers) as admin:
                (topic,) = admin.topics.list_topics()
            cluster.nodes[topic.partitions[0].leader_id].kill()

        assert survive(cluster.nodes[1], GO / "battery", fault=kill_leader) == "ok"


def test_own_suite(bootstrap: str) -> None:
    """Passes its own test suite, transactions, KIP-848 and share groups included.

    With a few thousand records; `make soak` has as many as the client's author.
    """
    run_own_suite(bootstrap, replicas=1)


@pytest.mark.soak
def test_own_suite_on_a_cluster(tmp_path: Path) -> None:
    """Passes its own test suite on three brokers with three replicas."""
    with LocalCluster(tmp_path) as cluster:
        run_own_suite(cluster.bootstrap_servers, replicas=3)


def run_own_suite(bootstrap: str, *, replicas: int) -> None:
    package = in_go_module("go", "list", "-f", "{{.Dir}}", "github.com/twmb/franz-go/pkg/kgo")
    skipped = SKIPPED_GO_TESTS if replicas == 1 else f"{SKIPPED_GO_TESTS}|{ONE_BROKER_ONLY}"
    settings = {
        "KGO_SEEDS": bootstrap,
        "KGO_TEST_RF": str(replicas),
        "KGO_TEST_RECORDS": os.environ.get("KGO_TEST_RECORDS", "2000"),
        "KGO_TEST_MAX_TOPIC_PARTS": "11",
        "KGO_LOG_LEVEL": "error",
    }
    limit_s = 720 if os.environ.get("OTTLA_COMPAT_STORAGE") else 240  # acknowledgements wait for the bucket
    result = subprocess.run(
        [str(GO / "kgo.test"), "-test.v", f"-test.timeout={limit_s}s", f"-test.skip={skipped}"],
        cwd=package,
        env=os.environ | settings,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=limit_s + 20,
        check=False,
    )
    passed = len(re.findall(r"^\s*--- PASS", result.stdout, re.MULTILINE))
    failed = re.findall(r"^\s*--- FAIL: (\S+)", result.stdout, re.MULTILINE)
    telling = [line for line in result.stdout.splitlines() if not re.search("=== |--- PASS|: deleting ", line)]
    assert not failed, "\n".join(telling[-200:])
    assert result.returncode == 0, "\n".join(telling[-200:])
    assert passed > 100
