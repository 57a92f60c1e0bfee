"""Responses that differ from Apache Kafka's on purpose. Remove a deviation once it no longer occurs."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Deviation:
    """A regular expression for paths from `tests.golden.lab.differences`, and the reason why they differ."""

    probe: str
    places: str
    reason: str

    def covers(self, probe: str, difference: str) -> bool:
        path = difference.partition(": Kafka returns")[0]
        return probe == self.probe and re.fullmatch(self.places, path) is not None


KAFKA_FAILS: Final = "Kafka fails internally (UNKNOWN_SERVER_ERROR, or a closed connection) on an invalid request"
ACKS_FIRST: Final = "an invalid acks value is rejected before the records are validated"

DEVIATIONS: Final = (
    Deviation(
        "share_fetch/requests_without_sense",
        "/(empty group|acquire mode .*|negative bytes|no batch size|unknown topic)/.*",
        KAFKA_FAILS,
    ),
    Deviation(
        "share_fetch/acquired_batches", "/limited and small/0", "acquired ranges end at batch boundaries in both modes"
    ),
    Deviation("share_fetch/deliveries", "/offsets .*/start_offset", "Kafka persists the start offset one write later"),
    Deviation(
        "share_states/lifecycle_of_a_state",
        "/summary after/.*/delivery_complete_count",
        "a write's count of completed deliveries applies even if it has no start offset",
    ),
    Deviation("configs/broker_changes", "/2/.*|/3/.*", "log.cleaner.threads is stored for tools and has no effect"),
    Deviation("configs/broker_configs", r"/ottla\..*", "Ottla has additional keys"),
    Deviation("configs/broker_configs", r"/num\.network\.threads/(synonyms/0/)?value", "one I/O thread is the default"),
    Deviation("configs/broker_configs", r"/queued\.max\.request\.bytes/(synonyms/0/)?value", "requests are bounded"),
    Deviation("consumer_groups/member_commits", "/read by nobody with an epoch/groups/0/error_code", KAFKA_FAILS),
    Deviation("configs/incremental_changes", "/./unknown operation/0/responses/0/error_code", KAFKA_FAILS),
    Deviation("offsets/delete_records", "/./offsets after/2/0/.*", "Kafka finds a record below the log start offset"),
    Deviation(
        "produce/several_partitions",
        "/topic twice/0/responses",
        "Kafka merges two entries for one topic in its response",
    ),
    Deviation("produce/odd_batch", "/varint without end/error_code", KAFKA_FAILS),
    Deviation("produce/compressed", "/./record delta/.*", "wrong offset deltas are corrected, not rejected"),
    Deviation(
        "produce/compressed",
        "/./(two frames|bytes after|good again)/(base_offset|end)",
        "a consequence of accepting the previous record",
    ),
    Deviation(
        "produce/compressed",
        "/4/nothing/error_code",
        "an empty zstd payload is corrupt, as with the other codecs",
    ),
    Deviation("odd_cluster/create_delegation_token", "/owner_principal_name .*/3/error_code", KAFKA_FAILS),
    Deviation("odd_logs/fetch", "/(max_bytes|session_id) .*", KAFKA_FAILS),
    Deviation("odd_logs/fetch-by-id", "/(max_bytes|session_id) .*", KAFKA_FAILS),
    Deviation(
        "odd_members/consumer_group_heartbeat-expression",
        "/.*/1/heartbeat_interval_ms",
        "a member with only an unresolved regular expression is instructed to heartbeat again immediately",
    ),
    Deviation(
        "odd_topics/describe_topic_partitions",
        "/cursor / partition_index greatest/0/next_cursor",
        "a cursor after the last partition ends the topic; Kafka's count overflows",
    ),
    Deviation("odd_topics/incremental_alter_configs", "/.* / config_operation .*/responses/0/error_code", KAFKA_FAILS),
    Deviation("odd_transactions/write_txn_markers", "/markers / producer_(id|epoch) -1/.*/error_code", KAFKA_FAILS),
    Deviation("pairs/create_delegation_token", "/.*owner_principal_name .*", KAFKA_FAILS),
    Deviation("pairs/fetch", "/.*max_bytes -2.*", KAFKA_FAILS),
    Deviation("pairs/fetch-by-id", "/.*max_bytes -2.*", KAFKA_FAILS),
    Deviation("pairs/produce", "/acks -2, .*/ records .*", ACKS_FIRST),
    Deviation("pairs/produce-by-id", "/acks -2, .*/ records .*", ACKS_FIRST),
    Deviation("pairs/incremental_alter_configs", "/.*config_operation -2.*", KAFKA_FAILS),
)
