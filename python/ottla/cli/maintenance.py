"""`ottla cluster elect-leaders`, `features` and `ok-to-stop`."""

from __future__ import annotations

import math
from collections.abc import Collection
from datetime import timedelta
from typing import TYPE_CHECKING, Annotated, Any, Final

import anyio
import typer

from ottla.cli.clients import open_admin, run_admin
from ottla.cli.confirmation import Yes, confirm
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, duration_option, key_values
from ottla.cli.output import print_done, print_notice, print_rows, run
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client import Admin, TopicPartition

PROPAGATION_S: Final = 5.0
"""How long to wait until the broker's metadata shows a change that the controller has made."""
POLL_S: Final = 0.2


def elect_leaders(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    topic: Annotated[
        list[str] | None, typer.Option("--topic", "-t", help="TOPIC or TOPIC:PARTITION. Repeatable. Default: all.")
    ] = None,
    unclean: Annotated[
        bool,
        typer.Option(
            "--unclean", help="Where there is no leader, elect the most complete live replica. This can lose records."
        ),
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Move leadership back to the preferred replicas. The exit status is 1 if an election fails.

    Example: ottla cluster elect-leaders --topic clicks
    """
    from ottla.cli.reassignment.execution import elect
    from ottla.client import TopicPartition
    from ottla.console.availability import require_controller

    named = [name.partition(":")[::2] for name in topic or ()]

    async def leaders(admin: Admin) -> dict[TopicPartition, tuple[int, bool]]:
        """Return the leader of each selected partition, and whether it needs an election."""
        topics = await (
            admin.topics.describe({n for n, _ in named}) if named else admin.topics.list_topics(internal=True)
        )
        return {
            TopicPartition(t.name, index): (p.leader_id, p.leader_id < 0 if unclean else p.leader_id != p.replicas[0])
            for t in topics
            for index, p in t.partitions.items()
            if not named or (t.name, "") in named or (t.name, str(index)) in named
        }

    agreed = None
    if unclean and not yes:
        found = run_admin(bootstrap_server, leaders, topics=[name for name, _ in named])
        if agreed := {at for at, (_, is_due) in found.items() if is_due}:
            losses = [f"{at}: the records that its new leader lacks" for at in sorted(agreed)]
            confirm("An unclean election can lose acknowledged records. Continue?", losses)

    async def main(admin: Admin) -> list[dict[str, Any]]:
        await require_controller(admin)
        before = after = await leaders(admin)
        for name, index in named:
            if index and (name, index) not in {(at.topic, str(at.partition)) for at in before}:
                raise typer.BadParameter(f"{name} has no partition {index!r}")
        due = sorted(at for at, (_, is_due) in before.items() if is_due and (agreed is None or at in agreed))
        errors = await elect(admin, due, unclean=unclean)
        with anyio.move_on_after(PROPAGATION_S):
            while True:
                after = await leaders(admin)
                if not any(after[at][1] for at in due if at in after and at not in errors):
                    break
                await anyio.sleep(POLL_S)
        rows = []
        for at in due:
            leader, is_due = after.get(at, (-1, False))
            error = str(errors[at]) if at in errors else "no replica took over" if is_due else None
            rows.append({**at._asdict(), "leader_before": before[at][0], "leader": leader, "error": error})
        return rows

    rows = run_admin(bootstrap_server, main, topics=[name for name, _ in named])
    has_failed = any(row["error"] for row in rows)
    columns = ["topic", "partition", "leader_before", "leader", *(["error"] if has_failed else [])]
    print_rows(rows, columns, as_json=as_json, empty="No partition needs an election.")
    if has_failed:
        raise typer.Exit(1)


def features(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    set_: Annotated[list[str] | None, typer.Option("--set", help="A feature and its new level. Repeatable.")] = None,
    upgrade: Annotated[bool, typer.Option("--upgrade", help="Raise every feature to its highest level.")] = False,
    downgrade: Annotated[bool, typer.Option("--downgrade", help="Allow --set to lower a level.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only validate the change on the controller.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show the cluster's feature levels, or change them after a rolling upgrade.

    Example: ottla cluster features --set share.version=2
    """
    from ottla.console.availability import require_controller

    try:
        requested = {name: int(level) for name, level in key_values(set_ or []).items()}
    except ValueError as error:
        raise typer.BadParameter("--set takes NAME=LEVEL, with a number as the level") from error
    if any(not 0 <= level < 2**15 for level in requested.values()):
        raise typer.BadParameter("the levels of --set must be between 0 and 32767")

    async def main(admin: Admin) -> list[dict[str, Any]]:
        known = await admin.cluster.features()
        if unknown := sorted(requested.keys() - known.keys()):
            raise typer.BadParameter(f"there is no feature {unknown[0]}: the features are {', '.join(sorted(known))}")
        # Raising kraft.version converts a static quorum, which is a separate decision.
        wanted = {name: f.max_level for name, f in known.items() if upgrade and name != "kraft.version"} | requested
        changes = {name: level for name, level in wanted.items() if level != known[name].level}
        lowered = sorted(name for name, level in changes.items() if level < known[name].level)
        if lowered and not downgrade:
            raise typer.BadParameter(f"{lowered[0]} is at level {known[lowered[0]].level}: add --downgrade to lower it")
        if changes:
            await require_controller(admin)
            await admin.cluster.update_features(changes, downgrade="safe" if lowered else None, validate_only=dry_run)
        return [
            {
                "feature": name,
                "level": changes.get(name, f.level),
                "min_level": f.min_level,
                "max_level": f.max_level,
            }
            | {"level_before": f.level}
            for name, f in sorted(known.items())
        ]

    columns = ["feature", *(["level_before"] if requested or upgrade else []), "level", "min_level", "max_level"]
    print_rows(run_admin(bootstrap_server, main), columns, as_json=as_json, empty="The cluster has no feature levels.")
    if dry_run:
        print_notice("nothing was changed (--dry-run)")


def ok_to_stop(
    node_ids: Annotated[list[int], typer.Argument(help="The nodes that would stop together.")],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    timeout: Annotated[timedelta, duration_option("--timeout", "The time to wait until it is safe.")] = timedelta(),
    ignore_unreplicated: Annotated[
        bool, typer.Option("--ignore-unreplicated", help="Accept that partitions with one replica go offline.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Exit with status 0 if every partition stays writable and the quorum stays available without these nodes.

    Example: ottla cluster ok-to-stop 2 --timeout 10m && ssh h2 systemctl restart ottla
    """

    async def main() -> list[str]:
        deadline_s, shown_s = anyio.current_time() + timeout.total_seconds(), -math.inf
        while True:
            try:
                async with open_admin(bootstrap_server) as admin:
                    reasons = await _reasons_to_wait(admin, node_ids, ignore_unreplicated)
            except KafkaError as error:
                if not error.retriable and error.code is not ErrorCode.NETWORK_EXCEPTION:
                    raise
                reasons = [str(error)]
            if not reasons or anyio.current_time() >= deadline_s:
                return reasons
            if anyio.current_time() >= shown_s + 10:
                shown_s = anyio.current_time()
                print_notice(f"Waiting: {reasons[0]}")
            await anyio.sleep(1)

    reasons, nodes = run(main), ", ".join(map(str, node_ids))
    text = "\n  ".join([f"Do not stop node {nodes}:", *reasons]) if reasons else f"Node {nodes} can be stopped."
    print_done(text, as_json=as_json, ok=not reasons, node_ids=node_ids, reasons=reasons)
    if reasons:
        raise typer.Exit(1)


async def _reasons_to_wait(admin: Admin, stopping: Collection[int], ignore_unreplicated: bool) -> list[str]:
    from ottla.cli.reassignment.survey import diskless_topics, registered_racks, require_all_topics, topic_settings
    from ottla.cli.stop_safety import MIN_ISR, endangered_partitions, endangered_quorum, following_voters
    from ottla.console.availability import check_availability

    found = await check_availability(admin)
    if found.quorum is None:
        return [found.no_controller or f"the quorum cannot be described: {found.error}"]
    voters = {voter.node_id for voter in found.quorum.voters}
    following = await following_voters(admin, found.quorum) - found.unresponsive.keys()
    topics = await admin.topics.list_topics(internal=True)
    known = voters | {node.node_id for node in found.quorum.observers} | (await registered_racks(admin)).keys()
    known |= {broker for topic in topics for view in topic.partitions.values() for broker in view.replicas}
    if unknown := sorted(set(stopping) - known):
        raise typer.BadParameter(f"there is no node {unknown[0]}: `ottla cluster quorum` lists the nodes")
    settings = await topic_settings(admin, [topic.name for topic in topics], [MIN_ISR])
    min_isr = {topic: int(value) for (topic, _), value in settings.items()}
    running = admin.network.view.brokers.keys() - found.unresponsive.keys()
    await require_all_topics(admin, running.intersection(stopping))
    diskless = await diskless_topics(admin, topics)
    return [
        *endangered_quorum(voters, following, stopping),
        *endangered_partitions(
            topics, min_isr, running, stopping, ignore_unreplicated=ignore_unreplicated, diskless=diskless
        ),
    ]
