"""What the nodes of a cluster say on the controllers' listener, beside what Kafka's clients do.

Each request has a key of its own and a body of its own: raft's messages in the core's codec, requests to the controller
as `ottla.broker.rpc.values`, committed metadata as the records are in the log.
"""

from __future__ import annotations

import struct
import uuid
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from ottla._protocol.errors import MalformedMessage
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.controller.quorum import Voter
from ottla.broker.metadata.core.records import FeatureRange
from ottla.errors import ErrorCode, KafkaError

HELLO: Final = 20_000
"""Who speaks, and to whom. Comes first on a connection."""
RAFT: Final = 20_001
"""A message of another voter's raft. There is no answer."""
CONTROLLER: Final = 20_002
"""A request for the active controller: lines with its class, its value and, if it is a client's, the `Requester`."""
METADATA: Final = 20_003
"""Committed metadata behind an offset."""
COMMITTED: Final = 20_004
"""How far the metadata is committed, all that was decided before the question included."""
VOTERS: Final = 20_006
"""The voters as a controller knows them, in a `Welcome`."""


class Hello(Struct, frozen=True, kw_only=True):
    """A node introduces itself."""

    node_id: int
    asks_for: int
    """The node that it means to speak with."""
    cluster_id: str | None = None
    """None: it is new, and does not know yet."""
    incarnation_id: str = ""
    """Of the process."""
    directory_id: uuid.UUID | None = None
    """Of its metadata directory."""
    endpoints: tuple[Endpoint, ...] = ()
    """Where it listens as a controller; a node that is only a broker has none."""
    features: tuple[FeatureRange, ...] = ()
    """The feature levels that its release supports."""


class Welcome(Struct, frozen=True, kw_only=True):
    """The answer: who it is, and which cluster."""

    node_id: int
    cluster_id: str | None = None
    leader_id: int = -1
    refusal: str | None = None
    """Why it does not speak with this node."""
    may_pass: bool = False
    """Asking again can help."""
    voters: tuple[Voter, ...] = ()


class MetadataRequest(Struct, frozen=True, kw_only=True):
    """Committed records are wanted behind `offset`; an answer may wait for them."""

    offset: int
    wait_max_ms: int


_HEAD: Final = struct.Struct(">hq")
_METADATA_HEAD: Final = struct.Struct(">iqi?I")
_LENGTH: Final = struct.Struct(">I")


def encode_outcome(offset: int, body: bytes) -> bytes:
    """What became of a request: the offset behind which its change is, -1 for none, and the response."""
    return _HEAD.pack(0, offset) + body


def encode_failure(error: KafkaError, *, leader_id: int) -> bytes:
    """Why there is none, and who leads."""
    return _HEAD.pack(error.code, leader_id) + (error.message or "").encode()


class Refusal(KafkaError):
    """The other node did not do it. `leader_id` is the controller that it knows of, or -1."""

    def __init__(self, code: ErrorCode, message: str | None, leader_id: int) -> None:
        super().__init__(code, message)
        self.leader_id = leader_id


def decode_outcome(data: bytes) -> tuple[int, bytes]:
    """Return offset and response. Raises: Refusal, MalformedMessage."""
    if len(data) < _HEAD.size:
        raise MalformedMessage("an outcome is cut short")
    code, number = _HEAD.unpack_from(data)
    body = data[_HEAD.size :]
    if code:
        raise Refusal(ErrorCode(code), body.decode(errors="replace") or None, number)
    return number, body


class MetadataPart(Struct, frozen=True, kw_only=True):
    """Committed records, in order."""

    leader_id: int
    last_offset: int
    """Of the last record; where nothing came, as it was asked."""
    epoch: int
    is_snapshot: bool
    """They stand for everything up to `last_offset`, instead of continuing from where it was asked."""
    records: Sequence[bytes]


def encode_part(part: MetadataPart) -> bytes:
    head = _METADATA_HEAD.pack(part.leader_id, part.last_offset, part.epoch, part.is_snapshot, len(part.records))
    return b"".join((head, *(piece for r in part.records for piece in (_LENGTH.pack(len(r)), r))))


def decode_part(data: bytes) -> MetadataPart:
    """Raises: MalformedMessage."""
    try:
        leader_id, last_offset, epoch, is_snapshot, count = _METADATA_HEAD.unpack_from(data)
        position, records = _METADATA_HEAD.size, list[bytes]()
        for _ in range(count):
            (length,) = _LENGTH.unpack_from(data, position)
            position += _LENGTH.size
            records.append(data[position : position + length])
            position += length
    except struct.error as error:
        raise MalformedMessage(f"metadata is cut short: {error}") from error
    if position != len(data):
        raise MalformedMessage(f"metadata of {len(data)} bytes takes {position}")
    return MetadataPart(
        leader_id=leader_id, last_offset=last_offset, epoch=epoch, is_snapshot=is_snapshot, records=records
    )
