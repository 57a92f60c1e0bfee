"""Responses as plain JSON values that can be compared between brokers."""

from __future__ import annotations

import functools
import re
import uuid
from typing import Any

from msgspec import Struct, structs

from ottla._protocol.schema import Wire
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.errors import ErrorCode
from tests.golden.batch import summary_of_batches

CLOSED = "the connection is closed"

_OMITTED = {
    "throttle_time_ms",
    "host",
    "port",
    "hmac",
    "total_bytes",
    "usable_bytes",
    "log_dir",
    "finalized_features_epoch",
}
_TEXTS = {"error_message", "documentation", "batch_index_error_message", "acknowledge_error_message"}
_BROKER_IDS = {"leader_id", "node_id", "broker_id", "controller_id", "replica_id"}
_BROKER_ID_LISTS = {"replica_nodes", "isr_nodes", "offline_replicas", "eligible_leader_replicas", "last_known_elr"}
_MEMBER_IDS = {"member_id", "leader"}
_SHORT_UUID = re.compile(r"[A-Za-z0-9_-]{22}")
"""As Kafka writes the ids of classic members in consumer groups."""
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


def newest(api: ApiKey) -> int:
    return API_VERSIONS[api][1]


def plain(value: Any, *, run: str, name: str = "") -> Any:
    """Convert a response to JSON values, without what differs between two equivalent brokers.

    Fields with default values, addresses and throttle times are omitted. Broker ids, UUIDs, human-readable texts and
    the run name are replaced by placeholders. Lists of structures are sorted, because Kafka sends many in hash map
    order.
    """
    if isinstance(value, ErrorCode):
        return value.name
    if value is None or isinstance(value, bool | float):
        return value
    if isinstance(value, int):
        return _plain_number(value, name)
    if isinstance(value, str):
        if name in _TEXTS:
            return "<text>" if value else None
        if name == "cluster_id":
            return "<cluster>"
        if name in _MEMBER_IDS and _SHORT_UUID.fullmatch(value):
            return "<uuid>"
        return _UUID.sub("<uuid>", value.replace(run, "RUN"))
    if isinstance(value, uuid.UUID):
        return "<uuid>"
    if isinstance(value, bytes):
        return summary_of_batches(value) if name == "records" else value.replace(run.encode(), b"RUN").hex()
    if isinstance(value, tuple | list):
        items = [plain(item, run=run, name=name) for item in value]
        return sorted(items, key=repr) if value and isinstance(value[0], Struct) else items
    if isinstance(value, dict):
        return {str(key): plain(item, run=run, name=str(key)) for key, item in value.items()}
    assert isinstance(value, Struct), value
    return {
        f.name: plain(getattr(value, f.name), run=run, name=f.name)
        for f in fields_by_age(type(value))
        if f.name not in _OMITTED and getattr(value, f.name) != f.default
    }


@functools.cache
def fields_by_age(cls: type[Struct]) -> list[structs.FieldInfo]:
    """A message's fields in the order in which its versions introduced them. Recorded responses have that order."""

    def since(field: structs.FieldInfo) -> int:
        return min((note.since for note in getattr(field.type, "__metadata__", ()) if type(note) is Wire), default=0)

    return sorted(structs.fields(cls), key=since)


def _plain_number(value: int, name: str) -> int | str:
    if value >= 0 and (name in _BROKER_IDS or name in _BROKER_ID_LISTS):
        return "<broker>"
    if value >= 0 and name == "producer_id":
        return "<producer>"
    if value > 0 and name in {"log_append_time_ms", "last_fetch_timestamp", "last_caught_up_timestamp"}:
        return "<time>"
    return value
