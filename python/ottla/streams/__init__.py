"""Kafka Streams for Python: build topologies of streams and tables, run them on a cluster, and test them.

Start with `StreamsBuilder`, `Streams` and `TopologyTestDriver`. See docs/streams.md.
"""

from ottla.streams import serdes, stores, timestamps
from ottla.streams.application import Streams
from ottla.streams.config import FailedRecord, StreamsConfig, log_and_continue, log_and_fail
from ottla.streams.core.punctuation import Cancellable
from ottla.streams.dsl.api import (
    BranchedKStream,
    CogroupedKStream,
    KGroupedStream,
    KGroupedTable,
    KStream,
    KTable,
    SessionWindowedKStream,
    TimeWindowedKStream,
)
from ottla.streams.dsl.builder import StreamsBuilder
from ottla.streams.dsl.table import GlobalKTable
from ottla.streams.errors import (
    KeyIdentityError,
    ProcessorStateError,
    SerializationError,
    StorageError,
    StreamsError,
    TopologyError,
    UnknownTopicError,
)
from ottla.streams.options import BufferConfig, Materialized, StreamJoined, Suppressed
from ottla.streams.processor import FixedKeyProcessor, Processor, ProcessorContext, ValueTransformer
from ottla.streams.queries import KeyQuery, KeyQueryMetadata, RangeQuery, VersionsQuery, WindowQuery
from ottla.streams.records import Record, RecordMetadata, ValueAndTimestamp, VersionedRecord
from ottla.streams.runtime.assignment import MemberState, Share
from ottla.streams.runtime.environment import Restoration
from ottla.streams.serdes import Serde
from ottla.streams.test_driver import TestInputTopic, TestOutputTopic, TopologyTestDriver
from ottla.streams.topology import Topology
from ottla.streams.windows import (
    CountWindows,
    JoinWindows,
    SessionWindows,
    SlidingWindows,
    TimeWindows,
    UnlimitedWindows,
    Window,
    Windowed,
)

__all__ = [
    "BranchedKStream",
    "BufferConfig",
    "Cancellable",
    "CogroupedKStream",
    "CountWindows",
    "FailedRecord",
    "FixedKeyProcessor",
    "GlobalKTable",
    "JoinWindows",
    "KGroupedStream",
    "KGroupedTable",
    "KStream",
    "KeyQuery",
    "KeyQueryMetadata",
    "KTable",
    "Materialized",
    "MemberState",
    "Processor",
    "ProcessorContext",
    "KeyIdentityError",
    "ProcessorStateError",
    "RangeQuery",
    "Record",
    "RecordMetadata",
    "Restoration",
    "Serde",
    "SerializationError",
    "SessionWindowedKStream",
    "SessionWindows",
    "Share",
    "SlidingWindows",
    "StorageError",
    "StreamJoined",
    "Streams",
    "StreamsBuilder",
    "StreamsConfig",
    "StreamsError",
    "Suppressed",
    "TestInputTopic",
    "TestOutputTopic",
    "TimeWindowedKStream",
    "TimeWindows",
    "Topology",
    "TopologyError",
    "TopologyTestDriver",
    "UnknownTopicError",
    "UnlimitedWindows",
    "ValueAndTimestamp",
    "ValueTransformer",
    "VersionedRecord",
    "VersionsQuery",
    "Window",
    "WindowQuery",
    "Windowed",
    "log_and_continue",
    "log_and_fail",
    "serdes",
    "stores",
    "timestamps",
]
