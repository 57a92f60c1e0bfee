"""`ottla groups`."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any

import typer

from ottla._common.topics import CONSUMER_OFFSETS
from ottla.cli.clients import offline_error, offline_partitions, run_admin, warn_if_incomplete
from ottla.cli.completion import complete_groups, complete_topics
from ottla.cli.confirmation import Yes, confirm
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_done, print_json, print_notice, print_rows
from ottla.client import EARLIEST, LATEST, Admin, OffsetAndMetadata, TopicPartition
from ottla.client._admin.group_descriptions import CLASSIC, CONSUMER
from ottla.errors import ErrorCode, KafkaError

app = typer.Typer(
    add_completion=False,
    no_args_is_help=True,
    help="List and describe groups, and reset or delete their committed offsets.",
)
KINDS = ("classic", "consumer", "share")
STATES = (
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
)
"""The values of Kafka's `GroupState` that apply to the supported group types."""
Group = Annotated[str, typer.Argument(help="The group's id.", autocompletion=complete_groups)]
Topics = Annotated[
    list[str],
    typer.Option("--topic", "-t", help="topic, or topic:partition. Repeatable.", autocompletion=complete_topics),
]


@app.command("list")
def list_groups(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    state: Annotated[list[str] | None, typer.Option("--state", help="Only groups in this state. Repeatable.")] = None,
    kind: Annotated[
        list[str] | None, typer.Option("--type", help=f"Only groups of this type: {', '.join(KINDS)}. Repeatable.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List groups with type and state.

    Example: ottla groups list --state Stable --type share
    """
    for words, known in ((kind or [], KINDS), (state or [], STATES)):
        for word in words:
            if word.lower() not in {name.lower() for name in known}:
                raise typer.BadParameter(f"{word!r} is not one of {', '.join(known)}")

    async def main(admin: Admin) -> list[dict[str, Any]]:
        await warn_if_incomplete(admin, CONSUMER_OFFSETS)
        return [
            {"group": g.group_id, "type": g.kind, "state": g.state, "protocol_type": g.protocol_type}
            for g in await admin.groups.list_groups(states=state or (), kinds=kind or ())
        ]

    rows = run_admin(bootstrap_server, main)
    print_rows(rows, ["group", "type", "state", "protocol_type"], as_json=as_json, empty="There are no groups.")


@app.command()
def describe(
    group: Group,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    members: Annotated[bool, typer.Option("--members", help="Show members instead of partitions.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show a group's offsets, lag and assignments. For a share group, show the start offset of each partition.

    Members of a consumer group (KIP-848) have a target assignment and a current one. A member that has not reached its
    target has an epoch below the group's assignment epoch. --json includes all details.

    The exit status is 1 if a partition of its topics is offline.

    Example: ottla groups describe billing --members
    """
    offline: list[TopicPartition] = []

    async def main(admin: Admin) -> dict[str, Any]:
        described = await admin.groups.describe(group)
        lags = await admin.groups.lag(described)
        offline.extend(_offline(admin))
        return {
            "group": group,
            "type": described.kind,
            "state": described.state,
            "assignor": described.assignor,
            "coordinator": described.coordinator_id,
            "epoch": described.epoch,
            "assignment_epoch": described.assignment_epoch,
            "members": [
                {
                    "member": m.member_id,
                    "instance": m.group_instance_id,
                    "client": m.client_id,
                    "host": m.client_host,
                    "rack": m.rack,
                    "topics": m.topics,
                    "topic_regex": m.topic_regex,
                    "epoch": m.epoch,
                    "by_classic_protocol": m.by_classic_protocol,
                    "partitions": [str(p) for p in m.assignment],
                    "target": None if m.target is None else [str(p) for p in m.target],
                }
                for m in described.members
            ],
            "partitions": [
                {
                    "topic": lag.partition.topic,
                    "partition": lag.partition.partition,
                    "committed": lag.committed,
                    "log_end_offset": lag.log_end_offset,
                    "lag": lag.lag,
                    "member": ", ".join(member.member_id for member in lag.members) or None,
                }
                for lag in lags
            ],
        }

    found = run_admin(bootstrap_server, main, group=group)
    if as_json:
        print_json(found)
    else:
        _print_group(found, members=members)
    if offline and not members:
        print_notice(f"the offsets and the lag are incomplete, because {offline_error(offline)}")
        raise typer.Exit(1)


def _offline(admin: Admin) -> list[TopicPartition]:
    """Return the partitions that `admin.groups.lag` has omitted. The client knows only the group's topics."""
    return offline_partitions(admin.network, admin.network.view.topics.keys() - {CONSUMER_OFFSETS})


def _print_group(found: dict[str, Any], *, members: bool) -> None:
    group = found["group"]
    kind, state, count = found["type"], found["state"], len(found["members"])
    print(f"{group}: {kind} group, {state}, {count} members, coordinator {found['coordinator']}")
    if found["epoch"] is not None:
        epoch, assigned = found["epoch"], found["assignment_epoch"]
        print(f"epoch {epoch}, assigned for epoch {assigned} by {found['assignor']}")
    if members:
        columns = ["member", "instance", "client", "host", "partitions"]
        if kind != CLASSIC:
            columns.insert(4, "epoch")
        if kind == CONSUMER:
            columns.append("target")
        print_rows(found["members"], columns, as_json=False, empty="There are no members.")
    else:
        columns = ["topic", "partition", "committed", "log_end_offset", "lag", "member"]
        print_rows(found["partitions"], columns, as_json=False, empty="Nothing is committed.")


@app.command("reset-offsets")
def reset_offsets(
    group: Group,
    topic: Topics,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    to_earliest: Annotated[bool, typer.Option("--to-earliest", help="To the oldest record.")] = False,
    to_latest: Annotated[bool, typer.Option("--to-latest", help="To the log end offset.")] = False,
    to_offset: Annotated[int | None, typer.Option("--to-offset", help="To this offset.")] = None,
    shift_by: Annotated[int | None, typer.Option("--shift-by", help="By N offsets; backwards if negative.")] = None,
    to_datetime: Annotated[
        datetime | None,
        typer.Option(
            "--to-datetime",
            metavar="TIME",
            help="To the first record not older than this, such as 2027-01-31T09:30:00.",
        ),
    ] = None,
    execute: Annotated[bool, typer.Option("--execute", help="Apply the reset. Default: a dry run.")] = False,
    as_json: AsJson = False,
) -> None:
    """Move a group's committed offsets. The group must have no members. Shows what it would do unless --execute.

    Example: ottla groups reset-offsets billing -t payments --to-earliest --execute
    """
    ways = [to_earliest, to_latest, to_offset is not None, shift_by is not None, to_datetime is not None]
    if sum(ways) != 1:
        raise typer.BadParameter("give one of --to-earliest, --to-latest, --to-offset, --shift-by, --to-datetime")

    async def main(admin: Admin) -> list[dict[str, Any]]:
        partitions = await _partitions(admin, topic)
        committed = await admin.offsets.committed(group, partitions)
        starts = await admin.offsets.list_offsets(dict.fromkeys(partitions, EARLIEST))
        ends = await admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
        at: dict[TopicPartition, int] = {}
        if to_datetime is not None:
            stamp_ms = round(to_datetime.timestamp() * 1000)
            at = await admin.offsets.offsets_for_times(dict.fromkeys(partitions, stamp_ms))
        target: dict[TopicPartition, int] = {}
        for p in partitions:
            if shift_by is not None and p not in committed:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"{group} has no offset of {p} that could be shifted")
            if to_earliest:
                wanted = starts[p].offset
            elif to_latest:
                wanted = ends[p].offset
            elif to_offset is not None:
                wanted = to_offset
            elif shift_by is not None:
                wanted = committed[p].offset + shift_by
            else:
                wanted = at[p]
            target[p] = min(max(wanted, starts[p].offset), ends[p].offset)
        if execute:
            await admin.groups.set_offsets(group, {p: OffsetAndMetadata(o) for p, o in target.items()})
        return [
            {
                "topic": p.topic,
                "partition": p.partition,
                "committed": committed[p].offset if p in committed else None,
                "new_offset": target[p],
                "executed": execute,
            }
            for p in partitions
        ]

    columns = ["topic", "partition", "committed", "new_offset"]
    rows = run_admin(bootstrap_server, main, topics=_names(topic), group=group)
    print_rows(rows, columns, as_json=as_json, empty="There are no such partitions.")
    if not execute and not as_json:
        print("Nothing was changed: add --execute to do it.")


def _topic_and_partition(word: str) -> tuple[str, int | None]:
    """Parse `topic:partition` or `topic`."""
    name, colon, index = word.rpartition(":")
    return (name, int(index)) if colon and index.isascii() and index.isdigit() else (word, None)


def _names(words: list[str]) -> list[str]:
    return [_topic_and_partition(word)[0] for word in words]


async def _partitions(admin: Admin, words: list[str]) -> list[TopicPartition]:
    found: list[TopicPartition] = []
    for word in words:
        topic, one = _topic_and_partition(word)
        (view,) = await admin.topics.describe([topic])
        if one is not None and one not in view.partitions:
            text = f"{topic} has {len(view.partitions)} partitions: there is no partition {one}"
            raise KafkaError(ErrorCode.INVALID_REQUEST, text)
        found += [TopicPartition(topic, i) for i in (view.partitions if one is None else [one])]
    return found


async def _committed(admin: Admin, group: str) -> dict[TopicPartition, str]:
    """Describe the offsets of a group of any type, for a confirmation."""
    lags = await admin.groups.lag(await admin.groups.describe(group))
    known = {lag.partition: f"{lag.partition}: offset {lag.committed}" for lag in lags if lag.committed is not None}
    return known | {at: f"{at}: any offset, which is not shown while it is offline" for at in _offline(admin)}


@app.command()
def delete(
    group: Group,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Delete an empty group with its committed offsets.

    Example: ottla groups delete billing -y
    """
    if not yes:
        offsets = run_admin(bootstrap_server, lambda admin: _committed(admin, group), group=group)
        confirm(f"Delete group {group} with its offsets?", offsets.values())

    run_admin(bootstrap_server, lambda admin: admin.groups.delete(group), group=group)
    print_done(f"Deleted {group}.", as_json=as_json, deleted=group)


@app.command("delete-offsets")
def delete_offsets(
    group: Group,
    topic: Topics,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Delete a group's offsets for topics that none of its members reads.

    Example: ottla groups delete-offsets billing -t payments:0
    """

    async def losses(admin: Admin) -> list[str]:
        partitions, committed = await _partitions(admin, topic), await _committed(admin, group)
        return [committed[at] for at in partitions if at in committed]

    if not yes:
        offsets = run_admin(bootstrap_server, losses, topics=_names(topic), group=group)
        confirm(f"Delete the offsets of group {group} for {', '.join(topic)}?", offsets)

    async def main(admin: Admin) -> list[str]:
        partitions = await _partitions(admin, topic)
        await admin.groups.delete_offsets(group, partitions)
        return [str(partition) for partition in partitions]

    forgotten = run_admin(bootstrap_server, main, topics=_names(topic), group=group)
    print_done(f"Deleted the offsets of {len(forgotten)} partitions.", as_json=as_json, group=group, deleted=forgotten)
