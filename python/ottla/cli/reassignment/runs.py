"""The course of a command that moves replicas: survey, plan, show, and execute or cancel."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from ottla._common.balancing import CORDON, Move
from ottla.cli.output import print_notice, print_rows
from ottla.cli.reassignment import plans
from ottla.cli.reassignment.execution import Execution, elect_preferred
from ottla.cli.reassignment.survey import Survey, move_of, registered_racks, require_all_topics, survey
from ottla.cli.reassignment.throttles import DEFAULT_BYTES_PER_SECOND, Throttles
from ottla.client import Admin, ResourceType, TopicPartition
from ottla.console.formatting import counted, duration, size, some
from ottla.errors import ErrorCode, KafkaError

MOVES_SHOWN: Final = 40
Selector = Callable[[Move], bool]


class Options(Struct, frozen=True, kw_only=True):
    """The options that the three commands share."""

    execute: bool
    throttle: int | None
    """Bytes per second and broker; 0 for no limit. None keeps the rate of an interrupted run, or uses the default."""
    moves_max: int
    sample_s: float
    as_json: bool


async def carry_out(
    admin: Admin,
    options: Options,
    plan: Callable[[Survey], Sequence[Move]],
    *,
    selects: Selector,
    cordons: Collection[int] = (),
) -> dict[str, Any]:
    """Show a plan, and execute it if the options say so.

    Args:
        admin: The cluster.
        options: The command's options.
        plan: Returns the new moves.
        selects: Whether a partition is within the command's scope: its move in flight is awaited, and its preferred
            leader is elected.
        cordons: Brokers that get no new replicas from the start of the execution.

    Returns:
        The plan, for JSON output.
    """
    found, throttles = await survey(admin, sample_s=options.sample_s), Throttles(admin)
    planned = plan(found)
    plans.check(found, planned)
    changed = {move.partition for move in planned}
    moves = [move for move in plans.with_in_flight(found, planned) if move.partition in changed or selects(move)]
    earlier = await throttles.read(found.topic_ids)
    rate = options.throttle
    if rate is None:
        rate = earlier if earlier and found.in_flight else DEFAULT_BYTES_PER_SECOND
    result = plans.summary(found, moves, rate) | {"executed": options.execute}
    if not options.as_json:
        _print_plan(result)
    if not options.execute:
        return result
    for broker in sorted(found.targets.intersection(cordons)):
        await set_cordon(admin, broker, "*")
    try:
        await Execution(admin, found, moves, throttles).run(bytes_per_second=rate, moves_max=options.moves_max)
    except KafkaError:
        with suppress(KafkaError):
            await _release(admin, throttles)
        raise
    await _release(admin, throttles)
    unmoved = (Move(partition=load.partition, before=load.replicas, after=load.replicas) for load in found.loads)
    displaced = {m.partition for m in unmoved if selects(m) and found.leaders.get(m.partition) != m.after[0]}
    await elect_preferred(admin, displaced | {move.partition for move in moves})
    return result


async def _release(admin: Admin, throttles: Throttles) -> None:
    """Remove the throttles, except for those of moves that are still in flight."""
    if in_flight := await admin.replicas.reassignments():
        await throttles.apply([move_of(*item) for item in in_flight.items()], None)
    else:
        await throttles.remove()


async def set_cordon(admin: Admin, broker: int, value: str | None) -> None:
    try:
        await admin.configs.alter(ResourceType.BROKER, str(broker), {CORDON: value})
    except KafkaError as error:
        if error.code not in (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST, ErrorCode.BROKER_NOT_AVAILABLE):
            raise
        print_notice(f"{CORDON} of broker {broker} was not changed: {error}")


async def cancel(admin: Admin, selects: Selector) -> list[TopicPartition]:
    """Cancel the selected moves in flight, and remove their throttles. Return their partitions."""
    partitions = [at for at, found in (await admin.replicas.reassignments()).items() if selects(move_of(at, found))]
    errors = await admin.replicas.reassign(dict.fromkeys(partitions)) if partitions else {}
    throttles = Throttles(admin)
    await throttles.read(topic.name for topic in await admin.topics.list_topics(internal=True))
    await _release(admin, throttles)
    for partition, error in errors.items():
        if error.code is not ErrorCode.NO_REASSIGNMENT_IN_PROGRESS:  # that code means the move has already completed
            raise KafkaError(error.code, f"the move of {partition} was not cancelled: {error}")
    return sorted(set(partitions) - errors.keys())


async def decommission(admin: Admin, options: Options, brokers: Collection[int]) -> dict[str, Any]:
    """Empty these brokers, and unregister those that are stopped."""

    def plan(found: Survey) -> list[Move]:
        known = found.racks.keys() | {broker for load in found.loads for broker in load.replicas}
        if unknown := sorted(set(brokers) - known):
            raise plans.rejected(f"there is no broker {some(unknown)}: `ottla cluster describe` lists the brokers")
        return plans.decommission(found, brokers)

    async def is_empty() -> bool:
        topics = await admin.topics.list_topics(internal=True)
        return all(set(brokers).isdisjoint(view.replicas) for topic in topics for view in topic.partitions.values())

    await admin.network.refresh(())
    await require_all_topics(admin, sorted(admin.network.view.brokers))
    selects = leaves_or_joins(brokers)
    result = await carry_out(admin, options, plan, selects=selects, cordons=brokers)
    while options.execute and not await is_empty():  # topics were created before the cordon took effect
        result["moves"] += (await carry_out(admin, options, plan, selects=selects))["moves"]
    stopped = sorted((await registered_racks(admin)).keys() & set(brokers) - admin.network.view.brokers.keys())
    for broker in stopped if options.execute else ():
        await admin.cluster.unregister_broker(broker)
    return result | {"unregistered": stopped if options.execute else []}


def leaves_or_joins(brokers: Collection[int]) -> Selector:
    return lambda move: not set(brokers).isdisjoint((*move.before, *move.after))


def _print_plan(result: dict[str, Any]) -> None:
    moves = sorted(result["moves"], key=lambda move: -move["bytes"])
    rows = [
        {
            "partition": f"{move['topic']}-{move['partition']}",
            "from": ",".join(map(str, move["from"])),
            "to": ",".join(map(str, move["to"])),
            "copies": size(move["bytes"]) if set(move["to"]) - set(move["from"]) else "nothing",
            "state": "in flight" if move["in_flight"] else "planned",
        }
        for move in moves[:MOVES_SHOWN]
    ]
    print_rows(rows, ["partition", "from", "to", "copies", "state"], as_json=False, empty="No replica needs to move.")
    if len(moves) > len(rows):
        print(f"... and {len(moves) - len(rows):,} more, which --json lists")

    def change(broker: dict[str, Any], name: str, show: Callable[[int], str] = str) -> str:
        return " -> ".join(dict.fromkeys((show(broker[name]), show(broker[f"{name}_after"]))))

    brokers = [
        {
            "broker": f"{broker['id']}{' (cordoned)' if broker['cordoned'] else ''}",
            "rack": broker["rack"],
            "replicas": change(broker, "replicas"),
            "leaders": change(broker, "leaders"),
            "size": change(broker, "bytes", size),
            "writes": change(broker, "bytes_per_second", lambda rate: f"{size(rate)}/s"),
        }
        for broker in result["brokers"]
    ]
    print()
    print_rows(brokers, ["broker", "rack", "replicas", "leaders", "size", "writes"], as_json=False, empty="")
    if moves:
        speed = "without a throttle"
        if result["throttle"]:
            speed = f"about {duration(result['seconds'] * 1000)} at {size(result['throttle'])}/s per broker"
        print(f"\n{counted(len(moves), 'partition')}, {size(result['bytes_to_move'])} to move, {speed}.", flush=True)
