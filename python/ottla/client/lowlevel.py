"""Building blocks for frameworks on top of the client, such as Ottla Streams and Ottla Connect.

Applications need only `ottla.client`. This module adds:

- Requests: `Network` (the `network` attribute of an open client) sends any Kafka request, to a node id or to
  `BOOTSTRAP_NODE`. `fetch`, `records_of`, `list_offsets` and `FETCH_VERSION_MAX` read a partition without a consumer.
  `check_positions` finds the stored positions that belong to another history.
- Custom group protocols: `ClassicMember` drives the state machine `Membership` (with `MemberState`, `Outcome` and
  the clock `now_ms`). `Assignor`, `Subscriptions`, `MemberSubscription`, `decode_subscription` and
  `MalformedSubscription` cover the embedded consumer protocol.
- Records: `partition_for` is the default partitioner, and `known_timestamp` maps "no timestamp" to `None`.
  `discard_cancelled_errors` clears the errors that a producer keeps after cancelled waits. `wait_for_schema` waits for
  a lookup in a schema registry. `record_batch` converts the result of `Consumer.poll_raw` to Arrow.
- Topics: `create_service_topic` lowers the replication factor in a cluster that is too small for it.
  `ensure_service_topic` accepts one that exists. `ensure_state_topic` also has it compacted, synced and backed up.
  `create_synced` adds `ottla.sync.enable=true` where the brokers know it, and a `SyncWatch` warns if it is turned off.
- Typed topics: a `Binder` gives a `Topic`'s `TopicSerde` a registry. The keys of a captured table
  then have `CapturedKeys`. For type checkers, a `TopicName` is a `str` and no `Topic`.
- Dead letters: `write_dead_letter` writes one of any size, given a producer with `DEAD_LETTER_PRODUCER`.
  `admit_dead_letter` raises the limit before a `letter_bytes` above `LARGE_LETTER_BYTES` is sent otherwise. A new topic
  gets `DEAD_LETTER_TOPIC`, and `error_headers` bounds the description of the error.
- Threads: `submit` starts work on the client thread, where `Tasks` owns background tasks. `block` runs a client's
  coroutine in a thread without an event loop. `Event` can be set from any thread. `Handler` awaits an application's
  function, which may be plain or async.
- Tracing, if `is_tracing`: `handling`, `handling_step` and `handling_batch` open spans for records, and `record_error`
  marks the current one. `with_trace` and `trace_of` write and find the headers of a trace. `continuing` and
  `in_current_trace` carry a trace to a copy of a record, and to another thread.
- Settings: `ADMIN`, `CONSUMER` and `PRODUCER` are the `Table`s of the Kafka properties that each client accepts.
- The connection file: `load_client_config` returns a `ClientConfig`, which gives the `Brokers` and each `Service`.

Names are imported on first use.
"""

from typing import TYPE_CHECKING

from ottla._common.lazy import lazy_exports

__all__ = [
    "is_confidential", "security_settings",
    "ADMIN", "Assignor", "CONSUMER", "ClassicMember", "Event", "FETCH_VERSION_MAX", "MalformedSubscription",
    "MemberState", "MemberSubscription", "Membership", "Network", "Outcome", "PRODUCER", "Subscriptions", "Table",
    "Tasks", "block", "check_positions", "create_service_topic", "discard_cancelled_errors", "ensure_service_topic",
    "decode_subscription", "fetch", "known_timestamp", "list_offsets", "now_ms", "partition_for", "record_batch",
    "records_of", "ensure_state_topic", "submit", "load_client_config", "wait_for_schema",
    "DEAD_LETTER_PRODUCER", "DEAD_LETTER_TOPIC", "LARGE_LETTER_BYTES", "admit_dead_letter", "error_headers",
    "letter_bytes", "write_dead_letter", "BOOTSTRAP_NODE", "Brokers", "ClientConfig", "Service", "missed_offsets",
    "Handler", "SyncWatch", "create_synced",
    "continuing", "handling", "handling_batch", "handling_step", "in_current_trace", "is_tracing",
    "record_error", "trace_of", "with_trace",
    "Binder", "CapturedKeys", "TopicName", "TopicSerde",
]  # fmt: skip

if TYPE_CHECKING:
    from ottla._columns.records import record_batch
    from ottla.client._admin.service_topics import create_service_topic, ensure_service_topic, ensure_state_topic
    from ottla.client._admin.synced_topics import SyncWatch, create_synced
    from ottla.client._configuration import ADMIN, CONSUMER, PRODUCER, Table
    from ottla.client._consumer.base import missed_offsets
    from ottla.client._consumer.core.assignors import Assignor, Subscriptions
    from ottla.client._consumer.core.consumer_protocol import (
        MalformedSubscription,
        MemberSubscription,
        decode_subscription,
    )
    from ottla.client._consumer.core.membership import Membership, MemberState, Outcome
    from ottla.client._consumer.member import ClassicMember, now_ms
    from ottla.client._deferred import wait_for_schema
    from ottla.client._environment import (
        Brokers,
        ClientConfig,
        Service,
        is_confidential,
        load_client_config,
        security_settings,
    )
    from ottla.client._handlers import Handler
    from ottla.client._network.network import BOOTSTRAP_NODE, Network
    from ottla.client._network.peek import FETCH_VERSION_MAX, fetch, list_offsets, records_of
    from ottla.client._network.positions import check_positions
    from ottla.client._network.signal import Event, block
    from ottla.client._network.thread import Tasks, submit
    from ottla.client._producer.dead_letters import (
        DEAD_LETTER_PRODUCER,
        DEAD_LETTER_TOPIC,
        LARGE_LETTER_BYTES,
        admit_dead_letter,
        error_headers,
        letter_bytes,
        write_dead_letter,
    )
    from ottla.client._producer.partitioner import partition_for
    from ottla.client._producer.producer import discard_cancelled_errors
    from ottla.client._records import known_timestamp
    from ottla.client._topic import TopicName
    from ottla.client._topic_serdes import Binder, CapturedKeys, TopicSerde
    from ottla.client._tracing import (
        continuing,
        handling,
        handling_batch,
        handling_step,
        in_current_trace,
        is_tracing,
        record_error,
        trace_of,
        with_trace,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "ottla.client._admin.service_topics": "create_service_topic ensure_service_topic ensure_state_topic",
            "ottla.client._admin.synced_topics": "SyncWatch create_synced",
            "ottla.client._configuration": "ADMIN CONSUMER PRODUCER Table",
            "ottla._columns.records": "record_batch",
            "ottla.client._consumer.base": "missed_offsets",
            "ottla.client._consumer.core.assignors": "Assignor Subscriptions",
            "ottla.client._consumer.core.consumer_protocol": (
                "MalformedSubscription MemberSubscription decode_subscription"
            ),
            "ottla.client._consumer.core.membership": "Membership MemberState Outcome",
            "ottla.client._consumer.member": "ClassicMember now_ms",
            "ottla.client._deferred": "wait_for_schema",
            "ottla.client._environment": (
                "Brokers ClientConfig Service is_confidential load_client_config security_settings"
            ),
            "ottla.client._handlers": "Handler",
            "ottla.client._network.network": "BOOTSTRAP_NODE Network",
            "ottla.client._network.peek": "FETCH_VERSION_MAX fetch list_offsets records_of",
            "ottla.client._network.positions": "check_positions",
            "ottla.client._network.signal": "Event block",
            "ottla.client._network.thread": "Tasks submit",
            "ottla.client._producer.dead_letters": (
                "DEAD_LETTER_PRODUCER DEAD_LETTER_TOPIC LARGE_LETTER_BYTES admit_dead_letter error_headers "
                "letter_bytes write_dead_letter"
            ),
            "ottla.client._producer.partitioner": "partition_for",
            "ottla.client._producer.producer": "discard_cancelled_errors",
            "ottla.client._tracing": (
                "continuing handling handling_batch handling_step in_current_trace is_tracing "
                "record_error trace_of with_trace"
            ),
            "ottla.client._records": "known_timestamp",
            "ottla.client._topic": "TopicName",
            "ottla.client._topic_serdes": "Binder CapturedKeys TopicSerde",
        },
    )
