"""Rigs for the Prometheus and OpenTelemetry sinks."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from ottla.connect.connectors.monitoring.otlp import OpenTelemetrySink
from ottla.testing.sinks import Item
from tests.kit.rigs.messages import HttpRig, Receiver
from tests.systems import targets


class Prometheus(HttpRig):
    connector = "PrometheusSink"
    version: int | Literal["upstream"] = 2
    batch_size = 4

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return targets.Prometheus(directory, version=cls.version)

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        self.server.kill()  # its newest sample decides how old the others may be
        shutil.rmtree(self.server.directory / "data")
        self.server.start()
        settings = {"connector.class": self.connector, "url": f"http://{address}/api/v1/write", "label.fields": "k"}
        return settings | {"timestamp.field": "at", "value.fields": "n", "batch.size": self.batch_size}

    def value(self, item: Item) -> Any:
        return super().value(item) | {"at": item.timestamp_ms}

    def rejected_value(self, item: Item) -> Any:
        # The first sample of an empty server is never too old.
        return self.value(item) | ({"at": item.timestamp_ms - 86_400_000} if item.number > 5 else {"n": "text"})

    def read(self, topic: str) -> list[int]:
        return list(map(int, self.server.values(f"{topic}_n")))


class Prometheus3(Prometheus):
    version = 3


class OtlpToPrometheus(Prometheus):
    connector = "OpenTelemetrySink"
    version = "upstream"
    guarantee = OpenTelemetrySink.guarantees[1]

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        return super().settings(topic, address) | {"url": f"http://{address}/api/v1/otlp", "signal": "metrics"}


class Collector(HttpRig):
    """The OpenTelemetry Collector without a queue, whose backend rejects requests."""

    connector = "OpenTelemetrySink"
    batch_size = 4

    @classmethod
    @contextmanager
    def serve(cls, directory: Path) -> Iterator[Any]:
        with Receiver().running() as backend, targets.Collector(directory, f"http://127.0.0.1:{backend.port}") as front:
            front.bodies = backend.bodies  # type: ignore[attr-defined]
            yield front

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        return {"connector.class": self.connector, "url": f"http://{address}", "batch.size": self.batch_size}

    def rejected_value(self, item: Item) -> Any:
        return self.value(item) | {"k": "invalid"}

    def read(self, topic: str) -> list[int]:
        resources = [each for _, body in self.server.bodies for each in body["resourceLogs"] if topic in str(each)]
        logs = [log for each in resources for scope in each["scopeLogs"] for log in scope.get("logRecords", ())]
        fields = (field for log in logs for field in log["body"]["kvlistValue"]["values"])
        return [int(field["value"]["intValue"]) for field in fields if field["key"] == "n"]


class _CollectorStandIn(Receiver):
    def respond(self, path: str, body: bytes) -> tuple[int, bytes]:
        status, response = super().respond(path, body)
        if status != 413:
            return status, response
        message = "error exporting items, request to http://backend/v1/logs responded with HTTP Status Code 413"
        return 500, json.dumps({"code": 2, "message": message}).encode()


class CollectorStandIn(Collector):
    """The responses of `Collector`, without a server to install."""

    fast = ("oversized-none", "oversized-all")

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return _CollectorStandIn().running()
