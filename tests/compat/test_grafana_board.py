"""Every query of docs/grafana.json returns data from a real Prometheus that scrapes a cluster."""

from __future__ import annotations

import json
import math
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import httpx

from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.testing.cluster import LocalCluster, free_ports
from tests.kit.mirroring import Copy
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

BOARD = json.loads((Path(__file__).parents[2] / "docs" / "grafana.json").read_text())
VARIABLES = {"$job": "ottla", "$group": ".*", "$__rate_interval": "5m"}


@contextmanager
def prometheus(directory: Path, targets: Sequence[str]) -> Iterator[Callable[[str], list[float]]]:
    """Yields a function from PromQL to its finite values."""
    config, address = directory / "prometheus.yml", f"127.0.0.1:{free_ports(1)[0]}"
    job = {"job_name": "ottla", "scrape_interval": "2s", "static_configs": [{"targets": targets}]}
    config.write_text(json.dumps({"scrape_configs": [job]}))

    def query(expression: str) -> list[float]:
        expression = re.sub(r"\$\w+", lambda found: VARIABLES[found[0]], expression)
        try:
            response = client.get(f"http://{address}/api/v1/query", params={"query": expression})
        except httpx.ConnectError:
            return []
        series = [] if response.status_code == 503 else response.raise_for_status().json()["data"]["result"]
        return [value for one in series if math.isfinite(value := float(one["value"][1]))]

    options = [
        f"--config.file={config}",
        f"--storage.tsdb.path={directory / 'tsdb'}",
        f"--web.listen-address={address}",
    ]
    with subprocess.Popen(["prometheus", "--log.level=warn", *options]) as process, httpx.Client(timeout=60) as client:
        try:
            yield query
        finally:
            process.kill()


def test_the_board_shows_a_cluster(tmp_path: Path) -> None:
    settings = {"ottla.http.listeners": "HTTP://127.0.0.1:0", "offsets.topic.replication.factor": "1"}
    with LocalCluster(tmp_path, brokers=2, controllers=1, settings=settings) as cluster:
        logs = [node.output_path for node in cluster.nodes.values()]
        ports = [wait_until(lambda log=log: re.search(r"http_opened.*port=(\d+)", log.read_text()))[1] for log in logs]
        servers, hour_ago_s = cluster.bootstrap_servers, int(time.time()) - 3600
        with (
            prometheus(tmp_path, [f"127.0.0.1:{port}" for port in ports]) as query,
            Admin(servers) as admin,
            Producer(servers) as producer,
        ):
            # Whichever broker coordinates a group has no replica of one of these partitions.
            admin.topics.create([NewTopic(name="orders", assignments=[[1], [2]]), NewTopic(name="busy")])
            for index in (0, 1):
                for minutes in (-60, 0, 30):
                    producer.send_and_wait(
                        "orders", b"v", partition=index, timestamp_ms=(hour_ago_s + minutes * 60) * 1000
                    )
                for group, offset in (("late", 1), ("done", 3)):
                    admin.groups.set_offsets(group, {TopicPartition("orders", index): OffsetAndMetadata(offset)})
            wait_until(lambda: sorted(query("ottla_group_lag")) == [0, 0, 2, 2], pause_s=0.3)
            ages_s = wait_until(lambda: len(found := sorted(query("ottla_group_lag_seconds"))) == 4 and found)
            assert ages_s[:2] == [0, 0]
            assert 3600 <= ages_s[2] <= ages_s[3] <= time.time() - hour_ago_s
            admin.queues.create("jobs")
            with Wire(int(servers.split(",")[0].rpartition(":")[2])) as wire:
                Copy(wire).create().report(source_end_offset=100, copied_offset=0)
            # The report of the copy counts for a minute, and its panels are the last.
            for expression in (
                target["expr"] for panel in BOARD["panels"][::-1] for target in panel.get("targets", ())
            ):
                wait_until(
                    lambda e=expression: producer.send_and_wait("busy", b"v") and query(e), expression, pause_s=0.3
                )
            metrics = httpx.get(f"http://127.0.0.1:{ports[0]}/metrics", timeout=60).content
            subprocess.run(["promtool", "check", "metrics"], input=metrics, check=True)
