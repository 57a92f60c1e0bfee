"""A blocking wire protocol client, for tests of single requests and malformed ones."""

from __future__ import annotations

import select
import socket
import struct
from types import TracebackType
from typing import Any, Self

from ottla._native import build_batch, decode_batches
from ottla._protocol.codec import MalformedMessage, decode_response, encode_request, is_flexible
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode

TIMEOUT_SECONDS = 15.0


class ClosedByBroker(Exception):
    """The broker closed the connection instead of responding."""


class Connection:
    """A socket on which requests and responses alternate."""

    def __init__(self, address: tuple[str, int], *, client_id: str | None = "probe") -> None:
        self.socket = socket.create_connection(address, timeout=TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.client_id = client_id
        self.correlation_id = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def send_bytes(self, data: bytes) -> None:
        try:
            self.socket.sendall(data)
        except (BrokenPipeError, ConnectionResetError) as error:
            raise ClosedByBroker from error

    def send_frame(self, frame: bytes) -> None:
        self.send_bytes(struct.pack(">i", len(frame)) + frame)

    def receive_frame(self) -> bytes:
        """Return the next frame without its length. Raises ClosedByBroker; TimeoutError after 15 s of silence."""
        (size,) = struct.unpack(">i", self._receive_exactly(4))
        return self._receive_exactly(size)

    def _receive_exactly(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            try:
                chunk = self.socket.recv(size - len(data))
            except (BrokenPipeError, ConnectionResetError) as error:  # TLS may write while it reads
                raise ClosedByBroker from error
            if not chunk:
                raise ClosedByBroker
            data += chunk
        return bytes(data)

    def request_header(self, key: int, version: int, *, flexible: bool) -> bytes:
        self.correlation_id += 1
        client_id = b"" if self.client_id is None else self.client_id.encode()
        length = -1 if self.client_id is None else len(client_id)
        header = struct.pack(">hhih", key, version, self.correlation_id, length) + client_id
        return header + b"\0" if flexible else header

    def send_body(self, api: ApiKey, version: int, body: bytes) -> None:
        self.send_frame(self.request_header(api, version, flexible=is_flexible(api, version)) + body)

    def receive_body(self, *, flexible: bool) -> bytes:
        """Return the body of the next response, which must belong to the last request sent."""
        frame = self.receive_frame()
        (correlation_id,) = struct.unpack_from(">i", frame)
        assert correlation_id == self.correlation_id, f"response to {correlation_id}, awaited {self.correlation_id}"
        if not flexible:
            return frame[4:]
        assert frame[4] == 0, "tagged fields in a response header"
        return frame[5:]

    def call(self, api: ApiKey, version: int, message: Any) -> Any:
        """Send a message and return the decoded response. Raises ClosedByBroker."""
        self.send_body(api, version, encode_request(api, version, message))
        flexible = api is not ApiKey.API_VERSIONS and is_flexible(api, version)
        body = self.receive_body(flexible=flexible)
        try:
            return decode_response(api, version, body)
        except MalformedMessage as error:
            raise MalformedMessage(body.hex()) from error


class Wire(Connection):
    """A connection to a local broker, with pipelining and helpers for common requests."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port))

    def request(self, api: ApiKey, version: int, message: Any, *, client_id: str | None = "wire") -> Any:
        """Send a request and return the response."""
        self.send(api, version, message, client_id=client_id)
        return self.receive(api, version)

    def send(self, api: ApiKey, version: int, message: Any, *, client_id: str | None = "wire") -> None:
        self.correlation_id += 1
        frame = encode_request_frame(api, version, message, correlation_id=self.correlation_id, client_id=client_id)
        self.send_frame(frame)

    def receive(self, api: ApiKey, version: int) -> Any:
        return decode_response_frame(api, version, self.receive_frame()).message

    def produce(self, topic: str, *values: bytes, partition: int = 0, acks: int = -1) -> PartitionProduceResponse:
        """Produce a batch of values to an existing topic, and return the partition response."""
        batch = build_batch([(None, value, 1_700_000_000_000, ()) for value in values])
        return self.produce_batch(topic, batch, partition=partition, acks=acks)

    def produce_batch(
        self, topic: str, batch: bytes, *, partition: int = 0, acks: int = -1
    ) -> PartitionProduceResponse:
        """Produce an encoded batch to an existing topic, and return the partition response."""
        data = TopicProduceData(name=topic, partition_data=(PartitionProduceData(index=partition, records=batch),))
        response = self.request(ApiKey.PRODUCE, 9, ProduceRequest(acks=acks, timeout_ms=10_000, topic_data=(data,)))
        return response.responses[0].partition_responses[0]  # type: ignore[no-any-return]

    def fetch(self, topic: str, offset: int = 0, *, partition: int = 0, max_wait_ms: int = 0) -> PartitionData:
        """Fetch a partition once, without a session."""
        wanted = FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20)
        request = FetchRequest(
            max_wait_ms=max_wait_ms, min_bytes=1, topics=(FetchTopic(topic=topic, partitions=(wanted,)),)
        )
        response = self.request(ApiKey.FETCH, 12, request)
        return response.responses[0].partitions[0]  # type: ignore[no-any-return]

    def values(self, topic: str, offset: int = 0, *, partition: int = 0) -> list[bytes]:
        """Every value of a partition, from an offset to its high watermark."""
        found: list[bytes] = []
        while True:
            data = self.fetch(topic, offset, partition=partition)
            assert data.error_code is ErrorCode.NONE, data.error_code
            batches = decode_batches(data.records or b"")
            if not batches:
                return found
            found += [record[3] or b"" for batch in batches for record in batch.records if record[0] >= offset]
            offset = batches[-1].last_offset + 1

    def create_with(self, topic: str, *, partitions: int = 1, **configs: str) -> None:
        """Create a topic. An underscore in a config's name stands for a dot."""
        wanted = CreatableTopic(
            name=topic,
            num_partitions=partitions,
            replication_factor=1,
            configs=tuple(
                CreatableTopicConfig(name=name.replace("_", "."), value=value) for name, value in configs.items()
            ),
        )
        response = self.request(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=(wanted,), timeout_ms=10_000))
        assert response.topics[0].error_code is ErrorCode.NONE, response

    def create(self, topic: str) -> None:
        """Create a topic through auto-creation."""
        response = self.request(ApiKey.METADATA, 9, MetadataRequest(topics=(MetadataRequestTopic(name=topic),)))
        assert response.topics[0].error_code is ErrorCode.NONE, response

    def is_silent(self, *, wait_s: float = 0.2) -> bool:
        """Whether nothing arrives within a moment."""
        return not select.select([self.socket], [], [], wait_s)[0]

    def delete(self, topic: str) -> None:
        """Return when the topic is gone."""
        response = self.request(ApiKey.DELETE_TOPICS, 5, DeleteTopicsRequest(topic_names=(topic,), timeout_ms=60_000))
        assert response.responses[0].error_code is ErrorCode.NONE, response
