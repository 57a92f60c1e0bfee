"""`ottla streams`."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from ottla._common.platform import usable_processors
from ottla._common.topic_partition import TopicPartition
from ottla.cli.clients import run_admin, topic_contents
from ottla.cli.confirmation import Yes, confirm
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, Settings, key_values, with_servers
from ottla.cli.output import print_done, print_json
from ottla.client import EARLIEST, LATEST, Admin, OffsetAndMetadata
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.streams import Topology

app = typer.Typer(add_completion=False, no_args_is_help=True, help="Run, show, compare and reset Streams applications.")

Source = Annotated[str, typer.Argument(help="Where the topology is: file.py:name or package.module:name.")]
INTERNAL = re.compile(r".+-(changelog|repartition|(?i:subscription-(registration|response))(-\d+)?-topic)")
"""The names of an application's internal topics, after the application ID prefix."""


def load(source: str) -> Topology:
    """Load a topology, or a function or builder that provides one. A failure raises `typer.BadParameter`."""
    from ottla.project.code import LoadError, load_topology

    try:
        return load_topology(source, Path())
    except LoadError as error:
        raise typer.BadParameter(str(error)) from error


@app.command("run")
def run_application(
    source: Source,
    processes: Annotated[
        int | None,
        typer.Option(
            "--processes", min=1, show_default="one per core, within the CPU quota", help="The number of instances."
        ),
    ] = None,
    application_id: Annotated[
        str | None, typer.Option("--application-id", show_default="the module's name", help="The application.id.")
    ] = None,
    config: Annotated[
        Path | None, typer.Option("--config", exists=True, dir_okay=False, help="A .properties file with settings.")
    ] = None,
    overrides: Settings = None,
    state_dir: Annotated[Path | None, typer.Option("--state-dir", help="The directory for local state.")] = None,
    bootstrap_server: Annotated[
        str,
        typer.Option(
            "--bootstrap-server",
            "-b",
            show_default="the settings' or the connection file's",
            help="host:port of a broker.",
        ),
    ] = BOOTSTRAP_DEFAULT,
) -> None:
    """Run an application in several processes, restart those that fail, and stop them cleanly on Ctrl-C or SIGTERM.

    Example: ottla streams run examples/word_count.py:topology --processes 4 --application-id word-count
    """
    from ottla._config.properties import decode_properties, parse_properties
    from ottla.cli.streams_supervisor import Supervisor
    from ottla.streams import Streams

    place = source.rpartition(":")[0] or source
    settings = {"application.id": Path(place).stem if place.endswith(".py") else place}
    try:
        settings |= {} if config is None else parse_properties(decode_properties(config.read_bytes()))
    except ValueError as error:
        raise typer.BadParameter(f"{config}: {error}") from error
    settings |= key_values(overrides or [])
    settings |= {key: str(to) for key, to in (("application.id", application_id), ("state.dir", state_dir)) if to}
    settings, topology = with_servers(settings, bootstrap_server), load(source)
    try:
        Streams(topology, settings).settings.with_servers()
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error
    if not Supervisor(source, settings, processes or usable_processors()).run():
        raise typer.Exit(1)


@app.command()
def describe(
    source: Source,
    svg: Annotated[Path | None, typer.Option("--svg", help="Write a diagram to this file.")] = None,
    as_json: AsJson = False,
) -> None:
    """Show a topology: its sub-topologies, nodes, stores and topics, in Kafka's text format or as a diagram.

    Example: ottla streams describe examples/word_count.py:topology --svg words.svg
    """
    from ottla.streams import StreamsConfig
    from ottla.streams.placement import placed

    topology = placed(load(source), StreamsConfig())
    if svg is None:
        if as_json:
            print_json({"topology": topology.describe()})
        else:
            print(topology.describe(), end="")
        return
    from ottla.streams.svg import to_svg

    svg.write_text(to_svg(topology), encoding="utf-8")
    print_done(f"{svg} written", as_json=as_json, written=str(svg))


@app.command()
def diff(
    old: Source,
    new: Source,
    application_id: Annotated[str, typer.Option("--application-id", help="For the names of topics.")] = "app",
    as_json: AsJson = False,
) -> None:
    """Show how a new version of a topology affects state and topics. The exit status is 1 if it does.

    Example: ottla streams diff before.py:topology after.py:topology --application-id orders
    """
    from ottla.streams import StreamsConfig
    from ottla.streams.diff import differences

    found = differences(load(old), load(new), StreamsConfig.parse({"application.id": application_id}))
    text = "\n".join(found) or "The new version takes over as it is: nothing changes for state and topics."
    print_done(text, as_json=as_json, differences=found)
    if found:
        raise typer.Exit(1)


@app.command()
def reset(
    application_id: Annotated[str, typer.Argument(help="The application.id. No instance of it may be running.")],
    input_topic: Annotated[
        list[str] | None, typer.Option("--input-topic", help="Read this topic again. Repeatable; default: all.")
    ] = None,
    to_latest: Annotated[
        bool, typer.Option("--to-latest", help="Reset to the latest offsets, not the earliest.")
    ] = False,
    state_dir: Annotated[
        Path | None, typer.Option("--state-dir", help="Delete the state in this directory of this machine too.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be done.")] = False,
    yes: Yes = False,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    as_json: AsJson = False,
) -> None:
    """Reset an application: delete its internal topics and its state, and rewind its input topics.

    Example: ottla streams reset word-count --state-dir /var/lib/streams
    """
    if state_dir is not None and (application_id in ("", ".", "..") or "/" in application_id):
        raise typer.BadParameter(f"{application_id!r} is not the name of a directory in --state-dir")

    plan = run_admin(
        bootstrap_server, lambda admin: _plan_reset(admin, application_id, input_topic, to_latest=to_latest)
    )
    state = [path] if state_dir is not None and (path := state_dir / application_id).exists() else []
    inputs = [f"input {at}: offset {offset}" for at, offset in sorted(plan.moved.items())]
    done = [*inputs, *(f"topic {name}: deleted" for name in plan.topics), *(f"state {one}: deleted" for one in state)]
    if done and not (dry_run or yes):
        losses = run_admin(bootstrap_server, lambda admin: topic_contents(admin, plan.topics))
        losses += [f"the directory {one}" for one in state]
        losses += [f"the position in {at}, which moves to offset {offset}" for at, offset in sorted(plan.moved.items())]
        confirm(f"Reset {application_id}, and delete all of this?", losses)
    if not dry_run:
        run_admin(bootstrap_server, lambda admin: _reset(admin, application_id, plan))
        for one in state:
            shutil.rmtree(one)
    if as_json:
        print_json({"done": [] if dry_run else done, "would_do": done if dry_run else []})
        return
    for line in done or ["there is nothing to reset"]:
        print(f"{line} (not done: --dry-run)" if dry_run else line)


def _is_internal(topic: str, application_id: str) -> bool:
    prefix = f"{application_id}-"
    return topic.startswith(prefix) and INTERNAL.fullmatch(topic.removeprefix(prefix)) is not None


class _Reset(NamedTuple):
    """The internal topics that a reset deletes, and the input offsets that it moves and keeps."""

    topics: list[str]
    moved: dict[TopicPartition, int]
    kept: dict[TopicPartition, int]


async def _require_stopped(admin: Admin, application_id: str) -> list[str]:
    """Return the ids of all groups. Raise `KafkaError` if the application has running members."""
    groups = await admin.groups.list_groups(complete=True)  # an omitted application would lose its topics
    if any(g.group_id == application_id and g.state.lower() not in ("empty", "dead") for g in groups):
        raise KafkaError(
            ErrorCode.NON_EMPTY_GROUP, f"application {application_id} has running members: stop them first"
        )
    return [group.group_id for group in groups]


async def _plan_reset(admin: Admin, application_id: str, topics: list[str] | None, *, to_latest: bool) -> _Reset:
    groups = await _require_stopped(admin, application_id)
    names = [topic.name for topic in await admin.topics.list_topics()]
    if unknown := sorted(set(topics or ()).difference(names)):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"--input-topic: there is no topic {unknown[0]}")
    # Skip the topics of other applications whose ids begin with "<application_id>-".
    others = [group for group in groups if group.startswith(f"{application_id}-")]
    own = [
        name for name in names if _is_internal(name, application_id) and not any(_is_internal(name, o) for o in others)
    ]
    committed = await admin.offsets.committed(application_id, None, require_stable=False)
    inputs = {p.topic for p in committed} - set(own)
    wanted = inputs if topics is None else set(topics)
    await admin.network.refresh(wanted)
    partitions = [
        TopicPartition(topic, partition)
        for topic in sorted(wanted)
        for partition in range(admin.network.view.partition_count(topic) or 0)
    ]
    offsets = await admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST if to_latest else EARLIEST))
    kept = {p: found.offset for p, found in committed.items() if p.topic in inputs and p.topic in names}
    return _Reset(own, {partition: found.offset for partition, found in offsets.items()}, kept)


async def _reset(admin: Admin, application_id: str, plan: _Reset) -> None:
    await _require_stopped(admin, application_id)  # it may have started during the prompt
    # Recommit the unchanged input offsets without their commit metadata, which refers to the deleted state.
    if new := plan.kept | plan.moved:
        await admin.groups.set_offsets(application_id, {p: OffsetAndMetadata(at) for p, at in new.items()})
    if plan.topics:
        await admin.topics.delete(plan.topics)
