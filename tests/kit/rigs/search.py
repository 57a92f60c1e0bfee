"""Rigs for the OpenSearch and Elasticsearch sink."""

from __future__ import annotations

from pathlib import Path
from typing import Any, ClassVar

import httpx

from ottla.connect.connectors.opensearch import OpenSearchSink
from ottla.testing.sinks import Item
from tests.kit.rigs.messages import HttpRig
from tests.systems import servers, targets


class OpenSearch(HttpRig):
    connector = "OpenSearchSink"
    has_tombstones = True
    write_marker = b"POST /_bulk"
    more: ClassVar[dict[str, Any]] = {}

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return servers.OpenSearch(directory)

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        index = {"mappings": {"properties": {"n": {"type": "long"}, "text": {"type": "keyword"}}}}
        httpx.put(f"{self.server.url}/{topic}", json=index, timeout=60).raise_for_status()
        return {"connector.class": self.connector, "connection.url": f"http://{address}"} | self.more

    def rejected_value(self, item: Item) -> Any:
        return self.value(item) | {"n": "text"}

    def read(self, topic: str) -> list[int]:
        return [document["n"] for document in self.server.documents(topic).values()]


class OpenSearchUpserts(OpenSearch):
    guarantee = OpenSearchSink.guarantees[1]
    more: ClassVar = {"write.method": "upsert"}


class OpenSearchWithoutKeys(OpenSearch):
    guarantee = OpenSearchSink.guarantees[2]
    has_tombstones = False
    more: ClassVar = {"key.ignore": True}


class OpenSearchDataStream(OpenSearch):
    guarantee = OpenSearchSink.guarantees[3]
    has_tombstones = False

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        fields = {"mappings": {"properties": {"n": {"type": "long"}, "text": {"type": "keyword"}}}}
        template = {"index_patterns": [topic], "data_stream": {}, "template": fields}
        httpx.put(f"{self.server.url}/_index_template/{topic}", json=template, timeout=60).raise_for_status()
        httpx.put(f"{self.server.url}/_data_stream/{topic}", timeout=60).raise_for_status()
        return {"connector.class": self.connector, "connection.url": f"http://{address}"}

    def read(self, topic: str) -> list[int]:
        self.server.get(f"/{topic}/_refresh")
        return [hit["_source"]["n"] for hit in self.server.get(f"/{topic}/_search?size=10000")["hits"]["hits"]]


class Elasticsearch(OpenSearch):
    connector = "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector"
    more: ClassVar = {"behavior.on.null.values": "delete"}

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return targets.Elasticsearch(directory)
