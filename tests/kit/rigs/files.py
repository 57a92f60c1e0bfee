"""Rigs for the sinks that write files and Iceberg tables."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar

from ottla.connect.api import Guarantee
from ottla.testing.sinks import Item
from tests.kit.rigs import Rig
from tests.kit.sinks import rows_of
from tests.systems import targets

S3_THROTTLED = b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


@contextmanager
def replaced_by_a_file(directory: Path) -> Iterator[None]:
    """Make a directory unusable, also for root."""
    moved = directory.rename(directory.with_suffix(".moved"))
    directory.touch()
    yield
    directory.unlink()
    moved.rename(directory)


class FileStream(Rig):
    connector = "FileStreamSink"
    fast = ("kill-none",)

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        (file := self.directory / topic).touch()
        return {"connector.class": self.connector, "file": str(file), "value.converter": "JsonConverter"} | {
            "value.converter.schemas.enable": False
        }

    def read(self, topic: str) -> list[int]:
        return [int(number) for number in re.findall(r"n=(\d+)", (self.directory / topic).read_text())]


class Files(Rig):
    """Each batch becomes files in two directories. Avro and Parquet cannot hold a lone surrogate."""

    connector = "FilesSink"
    fast = ("rejected-none", "frozen-all")
    more: ClassVar[dict[str, Any]] = {"format": "avro", "path": "{topic}/{value.k}", "max.age.ms": 20}

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        return {"connector.class": self.connector, "directory": str(self.directory / "files")} | self.more

    def rejected_value(self, item: Item) -> Any:
        return self.value(item) | {"half": "\ud800"}

    def files(self, topic: str) -> dict[str, bytes]:
        return {str(file): file.read_bytes() for file in self.directory.glob(f"files/{topic}/*/*")}

    def read(self, topic: str) -> list[int]:
        return [row["n"] for row in rows_of(self.files(topic))]

    def outage(self, topic: str) -> Any:
        return None if self.address else replaced_by_a_file(self.directory / "files")


class S3(Files):
    connector = "S3Sink"
    throttled_response = S3_THROTTLED
    write_marker = b".commit HTTP/1.1"
    more: ClassVar = Files.more | {"format": "parquet"}

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return targets.Minio(directory)

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        own = {"connector.class": self.connector, "store.url": f"http://{address}", "topics.dir": topic}
        return {**self.server.settings, **own, **self.more}

    def files(self, topic: str) -> dict[str, bytes]:
        return dict(self.server.files(topic))


class ConfluentS3(S3):
    connector = "io.confluent.connect.s3.S3SinkConnector"
    more: ClassVar = {"format.class": "io.confluent.connect.s3.format.avro.AvroFormat", "rotate.interval.ms": 20}


class Hdfs(S3):
    """The proxy is in front of the NameNode, which redirects to the DataNode."""

    connector = "HdfsSink"
    write_marker = b"op=RENAME"

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return targets.Hdfs(directory)

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        own = {"connector.class": self.connector, "hdfs.url": f"http://{address}", "topics.dir": topic}
        return {**self.server.settings, **own, **self.more}


class ConfluentHdfs(Hdfs):
    connector = "io.confluent.connect.hdfs.HdfsSinkConnector"
    more: ClassVar = {"rotate.interval.ms": 20}


class Iceberg(Rig):
    connector = "IcebergSink"
    throttled_response = S3_THROTTLED
    write_marker = b".metadata.json HTTP/1.1"
    more: ClassVar[dict[str, Any]] = {}

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return targets.Minio(directory)

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        login = {name: text for name, text in self.server.settings.items() if name.startswith("aws.")}
        own = {"connector.class": self.connector, "store.url": f"http://{address}", "location": f"s3://lake/{topic}"}
        return own | login | {"commit.interval.ms": 20, "on.data.loss": "continue"} | self.more

    def read(self, topic: str) -> list[int]:
        from pyiceberg.table import StaticTable

        login = {"s3.access-key-id": "minioadmin", "s3.secret-access-key": "minioadmin", "s3.region": "us-east-1"}
        # The hint is written last, so a killed task may leave it behind.
        versions = (self.server.directory / f"data/lake/{topic}/metadata").glob("v*.metadata.json")
        if not (names := sorted((file.name for file in versions), key=lambda name: (len(name), name))):
            return []
        table = StaticTable.from_metadata(
            f"s3://lake/{topic}/metadata/{names[-1]}", login | {"s3.endpoint": self.server.url}
        )
        return [row["n"] for row in table.scan().to_arrow().to_pylist()]


class IcebergUpserts(Iceberg):
    guarantee = Guarantee("last record wins", when="`upsert=true`")
    has_tombstones = True
    more: ClassVar = {"upsert": True}
