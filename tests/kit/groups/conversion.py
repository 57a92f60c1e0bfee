"""Classic groups that are about to be converted to the consumer protocol."""

from __future__ import annotations

import struct

from ottla.broker.groups.classic.core.subscription import encode_assignment, parse_assignment
from ottla.errors import ErrorCode
from tests.kit.groups.consumers import ConsumerContext
from tests.kit.groups.context import protocols, subscription


def classic_assignment(*partitions: int) -> bytes:
    return encode_assignment({"topic": partitions}, version=1)


def settled_classic(group: ConsumerContext, *instance_ids: str | None) -> tuple[int, list[str]]:
    """Create a stable classic group with four partitions assigned round-robin. Return generation and members."""
    tokens, ids = [], []
    for instance_id in instance_ids:
        member_id = "" if instance_id else group.request_member_id()
        tokens.append(group.begin_join(member_id, instance_id=instance_id))
    group.advance(0)
    joined = [group.reply_to(token) for token in tokens]
    ids = [j.member_id for j in joined]
    parts = {m: classic_assignment(*range(i, 4, len(ids))) for i, m in enumerate(ids)}
    generation_id = joined[0].generation_id
    leader = joined[0].leader
    for member_id, instance_id in sorted(zip(ids, instance_ids, strict=True), key=lambda m: m[0] != leader):
        group.sync(member_id, generation_id, parts if member_id == leader else {}, instance_id=instance_id)
    return generation_id, ids


def rejoin(group: ConsumerContext, member_id: str, *owned: int) -> tuple[int, tuple[int, ...]]:
    """Rejoin with the owned partitions and sync, like a cooperative consumer. Return (generation, assigned)."""
    metadata = (
        subscription("topic")
        + struct.pack(">ih5si", 1, 5, b"topic", len(owned))
        + struct.pack(f">{len(owned)}i", *owned)
    )
    joined = group.join(member_id, using=protocols(range=b"\0\1" + metadata[2:]))
    assert joined.error_code is ErrorCode.NONE
    synced = group.sync(member_id, joined.generation_id)
    assert synced.error_code is ErrorCode.NONE
    assigned = parse_assignment(synced.assignment)
    assert assigned is not None
    return joined.generation_id, assigned.partitions.get("topic", ())
