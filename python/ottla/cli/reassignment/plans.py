"""The plans of `rebalance`, `decommission` and `set-replicas`, their validation and their display. Sans-I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from ottla._common.balancing import Move, plan_moves
from ottla.cli.reassignment.survey import Survey
from ottla.console.formatting import size, some
from ottla.errors import ErrorCode, KafkaError

MEASURES: Final = ("replicas", "leaders", "bytes", "bytes_per_second")


def rejected(text: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)


def rebalance(found: Survey, *, topics: Collection[str], tolerance: float) -> list[Move]:
    """Plan a balanced cluster. If `topics` has names, only those topics move."""
    selected = [load for load in found.loads if not topics or load.partition.topic in topics]
    movable = {load.partition for load in selected} & found.leaders.keys() - found.in_flight.keys()
    loads = [replace(load, is_pinned=load.partition not in movable) for load in found.loads]
    if down := sorted({broker for load in selected for broker in load.replicas} - found.live):
        raise rejected(f"broker {some(down)} is down: start it, or run `ottla cluster decommission {down[0]}`")
    return plan_moves(loads, targets=found.targets, racks=found.racks, tolerance=tolerance)


def decommission(found: Survey, brokers: Collection[int]) -> list[Move]:
    """Plan the removal of all replicas from these brokers, and nothing else."""
    moves = plan_moves(found.loads, targets=found.targets, racks=found.racks, leaving=brokers, balance=False)
    after = {load.partition: load.replicas for load in found.loads} | {move.partition: move.after for move in moves}
    if stuck := sorted({at.topic for at, replicas in after.items() if not set(replicas).isdisjoint(brokers)}):
        left = len(found.targets - set(brokers))
        raise rejected(
            f"the replication factor of {some(stuck)} needs more than the {left} remaining brokers: "
            "add a broker, or lower it with `ottla topics set-replicas`"
        )
    return moves


def set_factor(found: Survey, topic: str, indexes: Collection[int], factor: int) -> list[Move]:
    """Plan another replication factor for these partitions of a topic."""
    loads = [
        replace(load, replication_factor=factor)
        if load.partition.topic == topic and load.partition.partition in indexes
        else replace(load, is_pinned=True)
        for load in found.loads
    ]
    if any(not load.is_pinned and factor > len(found.targets | set(load.replicas)) for load in loads):
        raise rejected(f"--replication-factor {factor} needs more than the {len(found.targets)} available brokers")
    return plan_moves(loads, targets=found.targets, racks=found.racks, balance=False)


def set_brokers(found: Survey, topic: str, indexes: Collection[int], replicas: tuple[int, ...]) -> list[Move]:
    """Plan exactly these replicas for these partitions of a topic."""
    if unknown := sorted(set(replicas) - found.racks.keys()):
        raise rejected(f"there is no broker {some(unknown)}: `ottla cluster describe` lists the brokers")
    return [
        Move(partition=load.partition, before=load.replicas, after=replicas)
        for load in found.loads
        if load.partition.topic == topic and load.partition.partition in indexes and load.replicas != replicas
    ]


def with_in_flight(found: Survey, planned: Iterable[Move]) -> list[Move]:
    """Add the moves in flight. A planned move of the same partition replaces one."""
    moves = dict(found.in_flight)
    for move in planned:
        moves[move.partition] = replace(move, before=moves[move.partition].before) if move.partition in moves else move
    return list(moves.values())


def check(found: Survey, planned: Sequence[Move]) -> None:
    """Raise `KafkaError` if a move could not complete."""
    if offline := [move.partition for move in planned if move.adding and move.partition not in found.leaders]:
        raise rejected(f"there is no leader to copy from in {some(offline)}: `ottla why cluster` shows the cause")
    if down := sorted({broker for move in planned for broker in move.after} - found.live):
        raise rejected(f"broker {some(down)} is down, so its partitions cannot move: start it, or decommission it")
    sizes, incoming = {load.partition: load.size_bytes for load in found.loads}, Counter[int]()
    for move in planned:
        incoming.update(dict.fromkeys(move.adding, sizes[move.partition]))
        incoming.subtract(dict.fromkeys(set(move.before) - set(move.after), sizes[move.partition]))
    for broker, count in incoming.items():
        if count > found.usable_bytes.get(broker, count):
            free = size(found.usable_bytes[broker])
            raise rejected(f"broker {broker} would receive {size(count)}, but has {free} free: add space or a broker")


def summary(found: Survey, moves: Sequence[Move], bytes_per_second: int) -> dict[str, Any]:
    """Describe a plan: each move, each broker before and after, and the duration at the throttled rate."""
    loads, after = {load.partition: load for load in found.loads}, {move.partition: move.after for move in moves}
    before = {move.partition: move.before for move in moves}
    brokers: dict[int, Counter[str]] = {broker: Counter() for broker in found.live}
    for suffix, changed in (("", before), ("_after", after)):
        for at, load in loads.items():
            for place, broker in enumerate(changed.get(at, load.replicas)):
                amounts = (1, int(place == 0), load.size_bytes, round(load.bytes_per_second))
                brokers.setdefault(broker, Counter()).update(
                    {f"{n}{suffix}": a for n, a in zip(MEASURES, amounts, strict=True)}
                )
    transfers = Counter[tuple[str, int]]()
    for move in moves:
        for broker in move.adding:
            source = found.leaders.get(move.partition, -1)
            transfers.update(dict.fromkeys([("in", broker), ("out", source)], loads[move.partition].size_bytes))
    rows = [
        {
            "topic": move.partition.topic,
            "partition": move.partition.partition,
            "from": list(move.before),
            "to": list(move.after),
            "bytes": loads[move.partition].size_bytes * len(move.adding),
            "in_flight": found.in_flight.get(move.partition) == move,
        }
        for move in moves
    ]
    return {
        "moves": rows,
        "bytes_to_move": sum(count for (direction, _), count in transfers.items() if direction == "in"),
        "throttle": bytes_per_second or None,
        "seconds": max(transfers.values(), default=0) / bytes_per_second if bytes_per_second else None,
        "brokers": [
            {"id": broker, "rack": found.racks.get(broker), "cordoned": broker in found.cordoned}
            | {name + suffix: counts[name + suffix] for name in MEASURES for suffix in ("", "_after")}
            for broker, counts in sorted(brokers.items())
        ],
    }
