"""Probe infrastructure: requests to one broker, per-run topics, and the registry of probes."""

from __future__ import annotations

import importlib
import itertools
import pkgutil
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from ottla._protocol.codec import MalformedMessage
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.describe_transactions import DescribeTransactionsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from ottla._protocol.versions import API_VERSIONS, CONTROLLER_APIS, OTTLA_APIS, ApiKey
from ottla.errors import ErrorCode
from tests.golden.wire import CLOSED, newest, plain
from tests.kit.wire import ClosedByBroker, Connection

Observation = Any

CLIENT_APIS: Final = tuple(api for api in ApiKey if api not in (*CONTROLLER_APIS, *OTTLA_APIS))
"""The APIs that a client listener serves."""


GROUP, TRANSACTION = 0, 1
"""Kinds of keys that have a coordinator."""

GUESSED_PRODUCER_ID_MAX = 7

ENDING = {"PrepareCommit", "PrepareAbort", "PrepareEpochFence"}
"""The states of a transaction whose markers are in flight."""


class NotAdvertised(Exception):
    """The broker does not offer an API that the probe needs."""


class Lab:
    """Requests to one broker. A run's name keeps its topics and groups apart from those of other runs."""

    def __init__(self, address: tuple[str, int], *, settle_seconds: float = 0.0) -> None:
        self.address = address
        self.run = ""
        self.settle_seconds = settle_seconds
        self._connections: list[Connection] = []
        self._kept: dict[str | None, Connection] = {}
        self._served: set[str] = set()
        with self.connect() as connection:
            versions = connection.call(
                ApiKey.API_VERSIONS, 3, ApiVersionsRequest(client_software_name="probe", client_software_version="1")
            )
        self.advertised = {entry.api_key for entry in versions.api_keys}
        self.start_run()

    def start_run(self) -> None:
        """Switch to a new run name, so that no probe sees another's leftovers."""
        self.run = uuid.uuid4().hex[:10]
        self._served.clear()

    def connect(self, *, client_id: str | None = "probe") -> Connection:
        connection = Connection(self.address, client_id=client_id)
        self._connections.append(connection)
        return connection

    def close(self) -> None:
        """Close what probes have left open."""
        self._kept.clear()
        while self._connections:
            self._connections.pop().close()

    def plain(self, value: Any) -> Observation:
        return plain(value, run=self.run)

    def need(self, api: ApiKey) -> None:
        if api not in self.advertised:
            raise NotAdvertised(api.name)

    def call(self, api: ApiKey, message: Any, *, version: int | None = None, client_id: str | None = "probe") -> Any:
        """Send a request on a dedicated connection and return the response dataclass. Raises ClosedByBroker."""
        self.need(api)
        if api is ApiKey.DELETE_TOPICS:
            self._served.clear()
        connection = self._kept.pop(client_id, None) or self.connect(client_id=client_id)
        try:
            response = connection.call(api, newest(api) if version is None else version, message)
        except BaseException:
            connection.close()
            raise
        self._kept[client_id] = connection
        return response

    def request(
        self, api: ApiKey, message: Any, *, version: int | None = None, client_id: str | None = "probe"
    ) -> Observation:
        """Like `call`, but return the response as plain values, or CLOSED."""
        try:
            return self.plain(self.call(api, message, version=version, client_id=client_id))
        except ClosedByBroker:
            return CLOSED
        except MalformedMessage as error:  # kio cannot decode "no timestamp" in some responses: compare the bytes
            return str(error)

    def settle(self) -> None:
        """Wait for a change to become visible: Kafka responds before its broker has applied it."""
        time.sleep(self.settle_seconds)

    def name(self, stem: str) -> str:
        """Return a unique name, which appears in responses as `stem-RUN`."""
        return f"{stem}-{self.run}"

    def topic(self, stem: str, *, partitions: int = 1, **configs: str) -> str:
        """Create a topic and wait until it is served. Config keys are written with underscores."""
        name = self.name(stem)
        if name in self._served:
            return name
        entries = {"retention.ms": "-1"} | {key.replace("_", "."): value for key, value in configs.items()}
        wanted = CreatableTopic(
            name=name,
            num_partitions=partitions,
            replication_factor=1,
            configs=tuple(CreatableTopicConfig(name=key, value=value) for key, value in entries.items()),
        )
        response = self.call(ApiKey.CREATE_TOPICS, CreateTopicsRequest(topics=(wanted,)))
        assert response.topics[0].error_code in {ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS}, response
        self.wait_for_topic(name)
        self._served.add(name)
        return name

    def wait_for_topic(self, name: str) -> None:
        """Wait until the partition leaders respond: Kafka lists a topic shortly before they do."""
        for _ in range(200):
            found = self.metadata(name).partitions
            if found:
                wanted = tuple(ListOffsetsPartition(partition_index=p.partition_index, timestamp=-1) for p in found)
                request = ListOffsetsRequest(replica_id=-1, topics=(ListOffsetsTopic(name=name, partitions=wanted),))
                response = self.call(ApiKey.LIST_OFFSETS, request).topics[0].partitions
                if all(partition.error_code is ErrorCode.NONE for partition in response):
                    return
            time.sleep(0.02)
        raise AssertionError(f"{name} is not served after 4 s")

    def metadata(self, name: str) -> Any:
        request = MetadataRequest(topics=(MetadataRequestTopic(name=name),), allow_auto_topic_creation=False)
        return self.call(ApiKey.METADATA, request).topics[0]

    def topic_id(self, name: str) -> uuid.UUID:
        found: uuid.UUID = self.metadata(name).topic_id
        return found

    def produce(self, name: str, *batches: bytes, partition: int = 0) -> list[PartitionProduceResponse]:
        """Append batches, one per request. All must be accepted."""
        found = []
        for records in batches:
            data = PartitionProduceData(index=partition, records=records)
            request = ProduceRequest(
                acks=-1, timeout_ms=5000, topic_data=(TopicProduceData(name=name, partition_data=(data,)),)
            )
            response = self.call(ApiKey.PRODUCE, request, version=12).responses[0].partition_responses[0]
            assert response.error_code is ErrorCode.NONE, response
            found.append(response)
        return found

    def end_offset(self, name: str, *, partition: int = 0) -> int:
        wanted = ListOffsetsTopic(
            name=name, partitions=(ListOffsetsPartition(partition_index=partition, timestamp=-1),)
        )
        response = self.call(ApiKey.LIST_OFFSETS, ListOffsetsRequest(replica_id=-1, topics=(wanted,)))
        offset: int = response.topics[0].partitions[0].offset
        return offset

    def wait_for_coordinators(self) -> None:
        """Create the group and transaction topics, and allocate producer ids beyond those that probes guess."""
        for _ in range(300):
            errors = {self._coordinator_error(key_type) for key_type in (GROUP, TRANSACTION)}
            producer = self.call(ApiKey.INIT_PRODUCER_ID, InitProducerIdRequest(transaction_timeout_ms=1000))
            if errors | {producer.error_code} != {ErrorCode.NONE}:
                time.sleep(0.05)
            elif producer.producer_id > GUESSED_PRODUCER_ID_MAX:
                return
        raise AssertionError("no coordinators after 15 s")

    def _coordinator_error(self, key_type: int) -> ErrorCode:
        request = FindCoordinatorRequest(key_type=key_type, coordinator_keys=(self.name("first"),))
        error: ErrorCode = self.call(ApiKey.FIND_COORDINATOR, request).coordinators[0].error_code
        return error

    def transaction(self, transactional_id: str) -> Any:
        """Return the DescribeTransactions entry of a transactional id."""
        request = DescribeTransactionsRequest(transactional_ids=(transactional_id,))
        (state,) = self.call(ApiKey.DESCRIBE_TRANSACTIONS, request).transaction_states
        return state

    def wait_for_markers(self, transactional_id: str) -> None:
        """Wait until the markers of an ended transaction are written."""
        for _ in range(300):
            if self.transaction(transactional_id).transaction_state not in ENDING:
                return
            time.sleep(0.02)
        raise AssertionError("the markers are not written after 6 s")


@dataclass(frozen=True)
class Probe:
    """A check of a broker's responses. `each` lists its variants (mostly API versions), which run in order.

    With `is_by_version` the result is a dictionary of dictionaries by version.
    """

    area: str
    name: str
    request: Callable[..., Observation]
    each: tuple[Any, ...] | None
    is_by_version: bool = False

    def run(self, lab: Lab) -> Observation:
        lab.start_run()
        try:
            if self.each is None:
                return lab.plain(self.request(lab))
            return {str(variant): lab.plain(self.request(lab, variant)) for variant in self.each}
        finally:
            lab.close()

    def stored(self, response: Observation) -> Observation:
        """Merge identical results into a compact, readable form for storage."""
        if self.is_by_version:
            return fold({what: fold(by_version) for what, by_version in response.items()})
        return response if self.each is None else fold(response)

    def loaded(self, stored: Observation) -> Observation:
        """Reverse `stored`."""
        if self.is_by_version:
            return {what: unfold(by_version) for what, by_version in unfold(stored).items()}
        return stored if self.each is None else unfold(stored)


_probes: dict[str, Probe] = {}


def probe(*, each: Iterable[Any] | None = None) -> Callable[[Callable[..., Observation]], Callable[..., Observation]]:
    """Register a function as a probe named after its module and itself."""

    def register(function: Callable[..., Observation]) -> Callable[..., Observation]:
        area = function.__module__.rpartition(".")[2]
        register_probe(Probe(area, function.__name__, function, None if each is None else tuple(each)))
        return function

    return register


def register_probe(found: Probe) -> None:
    key = f"{found.area}/{found.name}"
    assert key not in _probes, key
    _probes[key] = found


def all_probes() -> dict[str, Probe]:
    """Import every module of tests.golden.probes and return what they registered, by area and name."""
    package = importlib.import_module("tests.golden.probes")
    for module in pkgutil.iter_modules(package.__path__, package.__name__ + "."):
        importlib.import_module(module.name)
    return dict(_probes)


def versions(api: ApiKey, *, least: int = 0, most: int = 99) -> Iterator[int]:
    low, high = API_VERSIONS[api]
    return iter(range(max(low, least), min(high, most) + 1))


def fold(responses: dict[str, Observation]) -> Observation:
    """Merge adjacent variants with the same response: [[["3", "4"], ...], [["5"], ...]]."""
    return [[list(group), response] for response, group in itertools.groupby(responses, key=responses.__getitem__)]


def unfold(folded: Observation) -> dict[str, Observation]:
    return {variant: response for group, response in folded for variant in group}


def differences(expected: Observation, found: Observation, path: str = "") -> list[str]:
    """List every path where two responses differ, outermost first."""
    if isinstance(expected, dict) and isinstance(found, dict):
        keys = dict.fromkeys([*expected, *found])
        return [line for key in keys for line in differences(expected.get(key), found.get(key), f"{path}/{key}")]
    if isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        pairs = enumerate(zip(expected, found, strict=True))
        return [line for index, (old, new) in pairs for line in differences(old, new, f"{path}/{index}")]
    if found == "<text>" and expected is None:  # Ottla may add an error message where Kafka has none
        return []
    return [] if expected == found else [f"{path}: Kafka returns {expected!r}, not {found!r}"]
