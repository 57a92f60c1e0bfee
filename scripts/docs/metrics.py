"""The reference of metrics, from the page that a running broker serves."""

from __future__ import annotations

import re
import socket
import tempfile
from collections import defaultdict

import ottla
from ottla._http.client import request
from ottla.client.sync import Consumer, Producer
from scripts.docs.markup import Pages, code, escape, join
from scripts.docs.pages import ROOT


def _scrape() -> str:
    """Use a topic, a group and a queue first, so that their metrics have samples with labels."""
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    with tempfile.TemporaryDirectory() as bucket:
        settings = {
            "ottla.http.listeners": f"HTTP://127.0.0.1:{port}",
            "ottla.metrics.jmx.names.enable": "true",
            "ottla.remote.storage.url": f"file://{bucket}",
            "ottla.topic.storage.default": "diskless",
        }
        with ottla.embedded(settings=settings) as broker:
            broker.admin.queues.create("jobs")
            with Producer(broker.bootstrap_servers) as producer:
                producer.send_many([b"read", b"unread"], topic="sample")
            with Consumer(broker.bootstrap_servers, group_id="sample", auto_offset_reset="earliest") as consumer:
                consumer.subscribe("sample")
                next(iter(consumer))
            return request("GET", f"http://127.0.0.1:{port}/metrics", timeout_s=30).text


def pages() -> Pages:
    text = _scrape()
    families = sorted(re.findall(r"^# HELP (\S+) (.*)\n# TYPE \S+ (\w+)", text, re.MULTILINE))
    source = "".join(path.read_text() for path in (ROOT / "python/ottla/broker").rglob("*.py"))
    if missing := set(re.findall(r'[Ff]amily\(\s*"(\w+)"', source)) - {name for name, _, _ in families}:
        raise ValueError(f"the sample broker does not serve these metrics: {sorted(missing)}")
    labels: defaultdict[str, dict[str, None]] = defaultdict(dict)
    for name, pairs in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        labels[name.removesuffix("_count")] |= dict.fromkeys(re.findall(r'(\w+)="[^"]*"', pairs))

    def sections(*prefixes: str) -> str:
        found = (
            f"### `{name}` {{ .setting }}\n\n{escape(about)}\n\n{kind}{by}\n{{ .facts }}"
            for name, about, kind in families
            if name.startswith(prefixes)
            for by in [f", by {code(labels[name])}" if labels[name] else ""]
        )
        return join(*found)

    yield (
        "metrics.md",
        join(
            "# Metrics",
            "A broker serves these at `/metrics`. [Monitoring](../monitoring.md) shows how to enable the port, and "
            "what to alert on. The metrics of object storage exist only on a broker with a bucket.",
            "## Broker",
            sections("ottla_"),
            "## Process",
            sections("process_"),
            "## Names of the JMX exporter",
            "`ottla.metrics.jmx.names.enable=true` adds these copies, for dashboards that were built for Apache Kafka.",
            sections("kafka_"),
        ),
    )
