"""`ottla topics`."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from ottla._common.queues import DELAY_SUFFIX
from ottla._common.topics import is_service_topic
from ottla.cli.accept_loss import accept_loss
from ottla.cli.clients import offline_error, offset_ranges, open_admin, run_admin, topic_contents
from ottla.cli.completion import complete_topics
from ottla.cli.confirmation import Yes, confirm
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, Settings, key_values
from ottla.cli.output import print_cause, print_done, print_json, print_notice, print_rows, run
from ottla.cli.reassignment.commands import set_replicas
from ottla.client import Admin, NewTopic
from ottla.errors import ErrorCode, KafkaError

LIST_OFFSETS_RETRY_MS = 2_000
"""The time to retry a partition whose offsets cannot be listed."""
app = typer.Typer(add_completion=False, no_args_is_help=True, help="List, create, describe, grow and delete topics.")
Name = Annotated[str, typer.Argument(help="The topic's name.", autocompletion=complete_topics)]
NewName = Annotated[str, typer.Argument(help="The topic's name.")]


@app.command("list")
def list_topics(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    internal: Annotated[
        bool, typer.Option("--internal", help="Also show the topics of the brokers, the registry and Connect.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """List topics with their partitions and replicas.

    Example: ottla topics list --internal
    """

    async def main(admin: Admin) -> list[dict[str, Any]]:
        topics = await admin.topics.list_topics(internal=internal)
        topics = [topic for topic in topics if internal or not is_service_topic(topic.name)]
        mirrors = {name: each for name, each in (await admin.topics.mirrors()).items() if each.is_read_only}
        if mirrors:
            from ottla.console.formatting import lag_text
        return [
            {
                "name": t.name,
                "partitions": len(t.partitions),
                "replication_factor": max((len(p.replicas) for p in t.partitions.values()), default=0),
                "topic_id": str(t.topic_id),
            }
            | ({"read_only": lag_text(mirrors[t.name])} if t.name in mirrors else {})
            for t in topics
        ]

    rows = run_admin(bootstrap_server, main)
    columns = ["name", "partitions", "replication_factor", *["read_only"] * any("read_only" in row for row in rows)]
    print_rows(rows, columns, as_json=as_json, empty="There are no topics.")


@app.command()
def create(
    name: NewName,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    partitions: Annotated[int, typer.Option("--partitions", "-p", help="-1: the broker's num.partitions.")] = -1,
    replication_factor: Annotated[
        int, typer.Option("--replication-factor", "-r", help="-1: the broker's default.replication.factor.")
    ] = -1,
    settings: Settings = None,
    if_not_exists: Annotated[bool, typer.Option("--if-not-exists", help="Succeed if the topic exists.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only validate the request on the broker.")] = False,
    as_json: AsJson = False,
) -> None:
    """Create a topic.

    Example: ottla topics create clicks -p 6 --set retention.ms=86400000
    """

    async def main() -> dict[str, Any]:
        topic = NewTopic(
            name=name, partitions=partitions, replication_factor=replication_factor, configs=key_values(settings or [])
        )
        async with open_admin(bootstrap_server) as admin:
            try:
                created = (await admin.topics.create([topic], validate_only=dry_run))[0]
            except KafkaError as error:
                if not (if_not_exists and error.code is ErrorCode.TOPIC_ALREADY_EXISTS):
                    raise
                return {"name": name, "created": False}
            return {
                "name": name,
                "created": not dry_run,
                "partitions": created.partitions,
                "replication_factor": created.replication_factor,
            }

    result = run(main)
    if as_json:
        print_json(result)
    elif result["created"] and result["partitions"] < 0:  # the broker reports the count only with DescribeConfigs
        print(f"Created {name}.")
    elif result["created"]:
        print(f"Created {name} with {result['partitions']} partitions.")
    else:
        print(f"{name} could be created." if dry_run and "partitions" in result else f"{name} already exists.")


@app.command()
def describe(name: Name, bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """Show a topic's partitions: leader, replicas, in-sync and offline replicas, offsets, a read-only copy's lag.

    The exit status is 1 if a partition has no leader, or the cluster has no controller.

    Example: ottla topics describe clicks
    """
    from ottla.client import EARLIEST, LATEST, TopicPartition
    from ottla.console.availability import check_availability
    from ottla.console.formatting import lag_text

    async def main(admin: Admin) -> tuple[bool, list[dict[str, Any]]]:
        state = await check_availability(admin, topics=[name])
        print_cause(state.no_controller, as_json=as_json)
        if (topic := admin.network.view.topics.get(name)) is None:
            raise admin.network.view.error_of(name)
        lost = {i: p.leader_id for i, p in topic.partitions.items() if p.leader_id in state.unresponsive}
        led = [TopicPartition(name, i) for i, p in topic.partitions.items() if p.leader_id >= 0 and i not in lost]
        starts, no_starts = await admin.offsets.list_offsets_with_retries(
            dict.fromkeys(led, EARLIEST), retry_timeout_ms=LIST_OFFSETS_RETRY_MS
        )
        ends, no_ends = await admin.offsets.list_offsets_with_retries(dict.fromkeys(starts, LATEST), retry_timeout_ms=0)
        errors = {at.partition: error.code.name for at, error in (no_starts | no_ends).items()}
        errors |= {index: f"offline: leader {leader} is unreachable" for index, leader in lost.items()}
        errors |= {index: "offline: no leader" for index, p in topic.partitions.items() if p.leader_id < 0}
        mirror = (await admin.topics.mirrors([name])).get(name)
        copies = mirror.partitions if mirror and mirror.is_read_only else {}
        if mirror and copies:
            print_notice(f"{name} is a read-only copy from the cluster {mirror.source_cluster_id}: {lag_text(mirror)}")
        errors = {index: f"copy stopped: {each.error}" for index, each in copies.items() if each.error} | errors
        return len(led) == len(topic.partitions) and not state.no_controller, [
            {
                "partition": index,
                "leader": p.leader_id,
                "leader_epoch": p.leader_epoch,
                "replicas": list(p.replicas),
                "isr": list(p.isr),
                "offline_replicas": list(p.offline_replicas),
                "log_start_offset": found.offset if (found := starts.get(TopicPartition(name, index))) else None,
                "high_watermark": found.offset if (found := ends.get(TopicPartition(name, index))) else None,
                "error": errors.get(index),
            }
            | ({"lag": copies[index].lag, "report_age_ms": copies[index].report_age_ms} if index in copies else {})
            for index, p in topic.partitions.items()
        ]

    columns = ["partition", "leader", "leader_epoch", "replicas", "isr", "log_start_offset", "high_watermark"]
    is_available, rows = run_admin(bootstrap_server, main, topics=[name])
    if any(row["offline_replicas"] for row in rows):
        columns.insert(columns.index("isr") + 1, "offline_replicas")
    if all("lag" in row for row in rows):
        columns += ["lag", "report_age_ms"]
    if any(row["error"] is not None for row in rows):
        columns.append("error")
    print_rows(rows, columns, as_json=as_json, empty="The topic has no partitions.")
    if not is_available:
        raise typer.Exit(1)


app.command()(set_replicas)


@app.command()
def grow(
    name: Name,
    partitions: Annotated[int, typer.Option("--partitions", "-p", help="The new partition count.")],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    as_json: AsJson = False,
) -> None:
    """Add partitions. Keys may map to other partitions afterwards. This cannot be undone.

    Example: ottla topics grow clicks -p 12
    """
    run_admin(bootstrap_server, lambda admin: admin.topics.set_partition_count(name, partitions), topics=[name])
    print_done(f"{name} has {partitions} partitions.", as_json=as_json, name=name, partitions=partitions)


@app.command()
def delete(
    names: Annotated[list[str], typer.Argument(help="Topics to delete.", autocompletion=complete_topics)],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Delete topics with all their records.

    Example: ottla topics delete clicks payments -y
    """
    if not yes:
        contents = run_admin(bootstrap_server, lambda admin: topic_contents(admin, names), topics=names)
        confirm(f"Delete {', '.join(names)} with all records?", contents)

    run_admin(bootstrap_server, lambda admin: admin.topics.delete(names), topics=names)
    print_done(f"Deleted {', '.join(names)}.", as_json=as_json, deleted=names)


@app.command("delete-records")
def delete_records(
    name: Name,
    before: Annotated[
        list[str],
        typer.Option(
            "--before", metavar="PARTITION=OFFSET", help="Delete below it; -1 is the high watermark. Repeatable."
        ),
    ],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Drop the oldest records of partitions.

    Example: ottla topics delete-records clicks --before 0=1000 --before 1=-1
    """
    from ottla.client import TopicPartition

    try:
        offsets = {TopicPartition(name, int(k)): int(v) for k, v in key_values(before).items()}
    except ValueError as error:
        raise typer.BadParameter("--before takes partition=offset, both numbers") from error

    async def losses(admin: Admin) -> list[str]:
        ranges, lines = await offset_ranges(admin, [name]), []
        for at, offset in sorted(offsets.items()):
            if at not in ranges:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"{name} has no partition {at.partition}")
            if (held := ranges[at]) is None:
                raise offline_error([at])
            offsets[at] = held.stop if offset == -1 else offset  # records that arrive during the prompt stay
            lost = range(held.start, min(offsets[at], held.stop))
            lines.append(f"{at}: offsets {lost[0]} to {lost[-1]}" if lost else f"{at}: no records")
        if {name, name.removesuffix(DELAY_SUFFIX)}.intersection(await admin.queues.list_queues()):
            lines.append(f"{name} belongs to a job queue: these include its unfinished and delayed jobs")
        return lines

    if not yes:
        confirm(f"Delete these records of {name}?", run_admin(bootstrap_server, losses, topics=[name]))

    async def main(admin: Admin) -> list[dict[str, Any]]:
        low = await admin.topics.delete_records(offsets)
        return [{"partition": p.partition, "log_start_offset": offset} for p, offset in sorted(low.items())]

    rows = run_admin(bootstrap_server, main, topics=[name])
    print_rows(rows, ["partition", "log_start_offset"], as_json=as_json, empty="")


app.command("accept-loss")(accept_loss)
