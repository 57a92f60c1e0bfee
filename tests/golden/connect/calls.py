"""A fixed sequence of Kafka Connect REST calls for any worker, and the comparable parts of the responses.

Omitted: human-readable texts (documentation, messages, traces), versions, times and addresses.
"""

from __future__ import annotations

import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.kit.waiting import wait_until

PATIENCE_S = 60
FILE = "org.apache.kafka.connect.file.FileStream"
TEXT = "org.apache.kafka.connect.storage.StringConverter"
READ_BY_PEOPLE = {"documentation", "message", "trace", "version", "last_modified", "commit", "kafka_cluster_id"}


class Rest:
    """One worker's REST API, and the responses so far."""

    def __init__(self, address: str, directory: Path) -> None:
        self.address, self.directory = address, directory
        self.responses: list[dict[str, Any]] = []

    def request(self, method: str, path: str, body: Any = None, *, content_type: str = "application/json") -> Any:
        """Return status, Location and content."""
        data = None if body is None else body.encode() if isinstance(body, str) else json.dumps(body).encode()
        headers = {"Content-Type": content_type} if data is not None and content_type else {}
        request = urllib.request.Request(self.address + path, method=method, data=data, headers=headers)
        if data is not None and not content_type:
            request.add_unredirected_header("Content-Type", "")
        try:
            with urllib.request.urlopen(request, timeout=90) as response:
                status, location, text = response.status, response.headers.get("Location"), response.read()
        except urllib.error.HTTPError as rejected:
            with rejected:
                status, location, text = rejected.code, None, rejected.read()
        try:
            content = json.loads(text) if text else None
        except ValueError:
            content = "no JSON"
        return status, location, content

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Send a request, and record the response for comparison."""
        status, location, content = self.request(method, path, body, **options)
        kept: dict[str, Any] = {"call": f"{method} {path}", "body": self._plain(body), "status": status}
        if location is not None:
            kept["location"] = location.removeprefix(self.address)
        self.responses.append(kept | {"response": self._plain(content)})
        return content

    def _plain(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {k: self._shown(k, v) for k, v in value.items()}
        if isinstance(value, list):
            return [self._plain(v) for v in value]
        return value.replace(str(self.directory), "DIR") if isinstance(value, str) else value

    def _shown(self, key: str, value: Any) -> Any:
        if key == "worker_id":
            return "WORKER"
        if key == "errors" and isinstance(value, list):
            return len(value)
        return "TEXT" if key in READ_BY_PEOPLE and isinstance(value, str | int) else self._plain(value)

    def until(self, path: str, is_so: Callable[[Any], bool]) -> None:
        """Wait for a state."""
        deadline = time.monotonic() + PATIENCE_S
        while not is_so(content := self.request("GET", path)[2]):
            assert time.monotonic() < deadline, f"{path}: {content}"
            time.sleep(0.1)

    def until_running(self, name: str, tasks: int = 1) -> None:
        def is_running(content: Any) -> bool:
            states = [task["state"] for task in content.get("tasks", [])]
            return states == ["RUNNING"] * tasks and content["connector"]["state"] == "RUNNING"

        self.until(f"/connectors/{name}/status", is_running)


def make(rest: Rest, run: str) -> None:
    """Create, change, list and delete connectors, including invalid requests."""
    lines, name = rest.directory / "in.txt", f"source-{run}"
    lines.write_text("one\ntwo\n")
    config: dict[str, Any] = {
        "connector.class": FILE + "SourceConnector",
        "tasks.max": 2,
        "file": str(lines),
        "topic": f"lines-{run}",
    }
    rest.call("GET", "/")
    rest.call("GET", "/health")
    rest.call("GET", "/connectors")
    rest.call("POST", "/connectors", {"name": name, "config": config})
    rest.until_running(name)
    rest.call("POST", "/connectors", {"name": name, "config": config})
    rest.call("POST", "/connectors", {"name": "other", "config": config | {"name": name}})
    rest.call("POST", "/connectors", {"name": "other", "config": {}})
    rest.call("POST", "/connectors", {"name": "other"})
    rest.call("POST", "/connectors", {"name": "other", "config": {"connector.class": "nope"}})
    rest.call("POST", "/connectors", {"name": "other", "config": config | {"tasks.max": "x", "topic": None}})
    rest.call("POST", "/connectors", {"name": "other", "config": config | {"tasks.max": "x"}})
    rest.call("POST", "/connectors", {"name": "other", "config": {"connector.class": FILE + "SourceConnector"}})
    rest.call("POST", "/connectors", {"name": "other", "config": {"a": {"b": 1}}})
    rest.call("POST", "/connectors", {"name": "other", "config": config, "initial_state": "nope"})
    rest.call("POST", "/connectors", {"name": "other", "config": config, "unknown": 1})
    rest.call("POST", "/connectors", "{")
    rest.call("POST", "/connectors", "{}", content_type="text/plain")
    for expand in ("", "?expand=info", "?expand=status", "?expand=info&expand=status", "?expand=nope"):
        rest.call("GET", "/connectors" + expand)
    for part in ("", "/", "/config", "/status", "/tasks", "/tasks/0/status", "/tasks/7/status", "/tasks-config"):
        rest.call("GET", f"/connectors/{name}{part}")
        rest.call("GET", f"/connectors/nope{part}")
    rest.call("PATCH", f"/connectors/{name}/config", {"batch.size": 5, "tasks.max": None})
    rest.call("PATCH", f"/connectors/{name}/config", {"batch.size": "x"})
    rest.call("PATCH", f"/connectors/{name}/config", {})
    rest.call("PATCH", "/connectors/nope/config", {})
    rest.call("PUT", f"/connectors/{name}/config", config)
    rest.call("PUT", f"/connectors/{name}/config", config | {"name": "nope"})
    rest.call("PUT", "/connectors/put/config", config | {"topic": f"put-{run}"})
    rest.until_running("put")
    rest.call("DELETE", "/connectors/put")
    rest.call("DELETE", "/connectors/put")
    rest.call("GET", "/connectors/put")
    rest.call("GET", "/nope")
    rest.call("DELETE", "/connectors")
    rest.until_running(name)


def states(rest: Rest, run: str) -> None:
    """Pause, resume, stop, restart, offsets, topics."""
    name, topic = f"source-{run}", f"lines-{run}"
    base = f"/connectors/{name}"
    rest.until(f"{base}/topics", lambda found: found[name]["topics"] == [topic])
    rest.call("GET", f"{base}/topics")
    rest.call("GET", "/connectors/nope/topics")
    rest.call("PATCH", f"{base}/offsets", {"offsets": [{"partition": {"filename": "x"}, "offset": {"position": 1}}]})
    rest.call("DELETE", f"{base}/offsets")
    for verb in ("pause", "resume", "stop"):
        rest.call("PUT", f"/connectors/nope/{verb}")
    rest.call("PUT", f"{base}/pause")
    rest.until(f"{base}/status", lambda s: s["connector"]["state"] == "PAUSED" == s["tasks"][0]["state"])
    rest.call("GET", f"{base}/status")
    rest.call("POST", f"{base}/restart")
    rest.call("PUT", f"{base}/resume")
    rest.until_running(name)
    rest.call("POST", f"{base}/tasks/0/restart")
    rest.call("POST", f"{base}/tasks/7/restart")
    rest.call("POST", "/connectors/nope/restart")
    rest.call("POST", "/connectors/nope/restart?includeTasks=true")
    rest.until_running(name)
    rest.call("POST", f"{base}/restart?includeTasks=true")
    rest.until_running(name)
    rest.call("POST", f"{base}/restart?onlyFailed=true")
    rest.call("PUT", f"{base}/stop")
    rest.until(f"{base}/status", lambda s: s["connector"]["state"] == "STOPPED" and not s["tasks"])
    rest.call("GET", f"{base}/status")
    rest.call("GET", f"{base}/tasks")
    rest.call("GET", f"{base}/offsets")
    place = {"filename": str(rest.directory / "in.txt")}
    for offsets in (
        [],
        None,
        [{"partition": place, "offset": {"position": -1}}],
        [{"partition": place, "offset": {"position": "4"}}],
        [{"partition": {"nope": "x"}, "offset": {"position": 4}}],
        [{"partition": place, "offset": {"position": 4}}],
    ):
        rest.call("PATCH", f"{base}/offsets", {"offsets": offsets})
    rest.call("GET", f"{base}/offsets")
    rest.call("PATCH", f"{base}/offsets", {"offsets": [{"partition": place, "offset": None}]})
    rest.call("GET", f"{base}/offsets")
    rest.call("DELETE", f"{base}/offsets")
    rest.call("GET", "/connectors/nope/offsets")
    rest.call("DELETE", "/connectors/nope/offsets")
    rest.call("PUT", f"{base}/topics/reset")
    rest.call("PUT", f"{base}/resume")
    rest.until_running(name)


def sinks(rest: Rest, run: str) -> None:
    """A sink: its tasks, its offsets, and the file that it writes."""
    name, out, base = f"sink-{run}", rest.directory / "out.txt", f"/connectors/sink-{run}"
    config = {
        "connector.class": "FileStreamSink",
        "tasks.max": "2",
        "file": str(out),
        "topics": f"lines-{run}",
    }
    rest.call("POST", "/connectors", {"name": name, "config": config, "initial_state": "paused"})
    rest.until(f"{base}/status", lambda s: s.get("connector", {}).get("state") == "PAUSED")
    rest.call("GET", f"{base}/status")
    rest.call("PUT", f"{base}/resume")
    rest.until_running(name, tasks=2)
    wait_until(lambda: out.exists() and len(out.read_text().splitlines()) >= 2, "nothing is written")
    rest.call("GET", f"{base}/tasks")
    rest.call("PUT", f"{base}/config", config | {"tasks.max": "1"})
    rest.until_running(name, tasks=1)
    rest.call("GET", f"{base}/topics")
    rest.call("PUT", f"{base}/stop")
    rest.until(f"{base}/status", lambda s: s["connector"]["state"] == "STOPPED" and not s["tasks"])
    place = {"kafka_topic": f"lines-{run}", "kafka_partition": 0}
    for partition, offset in (
        ({"nope": 1}, {"kafka_offset": 1}),
        (place, {"kafka_offset": "x"}),
        (place | {"kafka_topic": "nope"}, {"kafka_offset": 1}),
        (place, {"kafka_offset": "1"}),
    ):
        rest.call("PATCH", f"{base}/offsets", {"offsets": [{"partition": partition, "offset": offset}]})
    rest.call("GET", f"{base}/offsets")
    rest.call("DELETE", f"{base}/offsets")
    rest.call("GET", f"{base}/offsets")
    bad = config | {"transforms": "a", "transforms.a.type": "org.apache.kafka.connect.transforms.HoistField$Value"}
    rest.call("POST", "/connectors", {"name": "other", "config": bad})
    dead = config | {"errors.deadletterqueue.topic.name": f"lines-{run}"}
    rest.call("POST", "/connectors", {"name": "other", "config": dead})
    rest.call("POST", "/connectors", {"name": "other", "config": config | {"topics.regex": "a.*"}})
    rest.call("POST", "/connectors", {"name": "other", "config": {k: v for k, v in config.items() if k != "topics"}})
    failing = config | {"value.converter": "org.apache.kafka.connect.json.JsonConverter", "tasks.max": "1"}
    rest.call("POST", "/connectors", {"name": "failing", "config": failing})
    rest.until("/connectors/failing/status", lambda s: [t["state"] for t in s.get("tasks", [])] == ["FAILED"])
    rest.call("GET", "/connectors/failing/status")
    rest.call("DELETE", "/connectors/failing")


def plugins(rest: Rest, run: str) -> None:
    """List plugins and their configs, and validate configurations."""
    rest.call("GET", "/connector-plugins")
    rest.call("GET", "/connector-plugins?connectorsOnly=false")
    for plugin in rest.request("GET", "/connector-plugins?connectorsOnly=false")[2]:
        if plugin["class"].startswith("org.apache.kafka.connect.") and "Mirror" not in plugin["class"]:
            rest.call("GET", f"/connector-plugins/{plugin['class']}/config")
    rest.call("GET", "/connector-plugins/nope/config")
    smt = "org.apache.kafka.connect.transforms."
    transform = {
        "transforms": "a, b",
        "transforms.a.type": smt + "RegexRouter",
        "transforms.a.regex": "(.*",
        "transforms.b.type": smt + "InsertField$Value",
        "transforms.b.predicate": "p",
        "predicates": "p",
        "predicates.p.type": smt + "predicates.TopicNameMatches",
        "predicates.p.pattern": "a.*",
    }
    source = {"connector.class": FILE + "SourceConnector", "topic": "t", "name": "n"}
    sink = {"connector.class": FILE + "SinkConnector", "topics": "t", "name": "n"}
    for short, body in (
        (FILE + "SourceConnector", source),
        ("FileStreamSource", source | transform),
        ("FileStreamSourceConnector", source | {"topic.creation.groups": "g", "topic.creation.g.include": "a"}),
        (FILE + "SinkConnector", sink),
        ("FileStreamSink", sink | transform | {"tasks.max": "0"}),
        ("FileStreamSink", sink | {"topics.regex": "x"}),
        ("FileStreamSink", {"connector.class": FILE + "SinkConnector"}),
        ("FileStreamSink", source),
        (FILE + "SinkConnector", sink | {"connector.class": "FileStreamSink"}),
        ("FileStreamSink", {}),
        ("nope", sink),
    ):
        rest.call("PUT", f"/connector-plugins/{short}/config/validate", body)


def loggers(rest: Rest, run: str) -> None:
    """Change log levels. The responses list the affected loggers."""
    name = "org.apache.kafka.connect.file"
    rest.call("PUT", f"/admin/loggers/{name}", {"level": "debug"})
    rest.call("GET", f"/admin/loggers/{name}")
    rest.call("PUT", f"/admin/loggers/{name}", {"level": "DEBUG"})
    rest.call("PUT", f"/admin/loggers/{name}?scope=cluster", {"level": "INFO"})
    rest.call("PUT", f"/admin/loggers/{name}", {"level": "NOPE"})
    rest.call("PUT", f"/admin/loggers/{name}", {})
    rest.call("GET", "/admin/loggers/org.nope")


CHAPTERS: dict[str, Callable[[Rest, str], None]] = {
    "make": make,
    "states": states,
    "sinks": sinks,
    "plugins": plugins,
    "loggers": loggers,
}


def record(address: str, directory: Path) -> dict[str, list[dict[str, Any]]]:
    """Run all call sequences against a worker without connectors."""
    found = {}
    for chapter, run in CHAPTERS.items():
        rest = Rest(address, directory)
        try:
            run(rest, "golden")
        finally:
            found[chapter] = rest.responses
    return found
