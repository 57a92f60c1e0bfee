"""`ottla why`: the console's "Why?" diagnoses in the terminal."""

from __future__ import annotations

import sys
from collections.abc import Collection
from dataclasses import asdict
from datetime import timedelta
from typing import TYPE_CHECKING, Annotated, Final

import anyio
import typer

from ottla._common.queues import dead_letter_topic, delay_topic
from ottla._common.terminal import printable
from ottla.cli.clients import run_admin
from ottla.cli.completion import complete_groups, complete_queues, complete_topics
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, duration_option
from ottla.cli.output import print_json, print_notice
from ottla.client import Admin
from ottla.errors import ErrorCode

if TYPE_CHECKING:
    from ottla.console.snapshot import ClusterSnapshot, Finding

SHORT_S: Final = 1.0
LONG_S: Final = 7.0
"""A group that lags is watched for longer than a commit interval."""
_COLOURS: Final = {"bad": "red", "warning": "yellow", "note": "blue", "good": "green"}

Sample = Annotated[
    timedelta | None,
    duration_option("--sample", "The time to measure trends.", show_default="1s, or 7s if members lag"),
]

app = typer.Typer(add_completion=False, no_args_is_help=True, help="Diagnose a problem, and suggest a fix.")


def _with_queue_parts(topics: Collection[str]) -> set[str]:
    return {*topics, *map(delay_topic, topics), *map(dead_letter_topic, topics)}


async def _topics_of_group(admin: Admin, group: str) -> set[str]:
    description = await admin.groups.describe(group)
    read = {lag.partition.topic for lag in await admin.groups.lag(description)}
    return _with_queue_parts(read) if description.kind == "share" else read


async def _corrupt_coordinators(admin: Admin, servers: str) -> ClusterSnapshot | None:
    """Return a snapshot of the topics that hold the state of groups, if they have damaged records without a copy."""
    from ottla.console.storage_health import lacks_copy
    from ottla.console.watch import GROUP_TOPICS, Watcher

    watcher = Watcher(admin, servers, topics=GROUP_TOPICS, groups=[])
    await watcher.poll()
    return watcher.snapshot if any(lacks_copy(watcher.snapshot, topic) for topic in GROUP_TOPICS) else None


def _watch(
    servers: str,
    sample: timedelta | None,
    *,
    topic: str | None = None,
    group: str | None = None,
    is_queue: bool = False,
) -> ClusterSnapshot:
    """Poll one topic, one group with its topics, or the whole cluster: at least twice, if there is a controller."""
    from ottla.console.availability import require_controller
    from ottla.console.watch import CORRUPT_COORDINATOR_S, Watcher

    async def main(admin: Admin) -> ClusterSnapshot:
        watcher = Watcher(admin, servers, is_thorough=True)
        if topic is not None:
            topics = _with_queue_parts([topic]) if is_queue else [topic]
            watcher = Watcher(admin, servers, topics=topics, groups=[], is_thorough=True)
        elif group is not None:
            await require_controller(admin, timeout_s=0)
            read = None
            with anyio.move_on_after(CORRUPT_COORDINATOR_S):
                read = await _topics_of_group(admin, group)
            if read is None:
                if (corrupt := await _corrupt_coordinators(admin, servers)) is not None:
                    corrupt.gaps[f"the group {group}"] = "its coordinator did not respond in time"
                    return corrupt
                read = await _topics_of_group(admin, group)
            watcher = Watcher(admin, servers, topics=read, groups=[group], is_thorough=True)
        await watcher.poll()
        if topic is not None and topic not in watcher.snapshot.topics:
            raise admin.network.view.error_of(topic)
        if topic is not None and is_queue and topic not in watcher.snapshot.queues and not watcher.snapshot.gaps:
            await watcher.poll_queue(topic)  # raises if the topic is no queue
        is_late = any(g.lag_ms and g.state != "Empty" for g in watcher.snapshot.groups.values())
        watched_s = sample.total_seconds() if sample is not None else LONG_S if is_late else SHORT_S
        if watched_s > SHORT_S and sys.stderr.isatty():
            print_notice(f"watching for {watched_s:g} s; --sample 0 is faster, but shows no trends")
        # A round can take many seconds on a large cluster. The last one is the first that starts at the deadline.
        deadline_s, is_last = anyio.current_time() + watched_s, False
        while not (is_last or watcher.snapshot.no_controller):
            left_s = max(0.0, deadline_s - anyio.current_time())
            is_last = left_s <= 1
            await anyio.sleep(min(1, left_s))
            await watcher.poll()
        return watcher.snapshot

    snapshot = run_admin(servers, main, topics=[topic] if topic else [], group=group)
    for part, error in () if snapshot.no_controller else snapshot.gaps.items():
        print(f"ottla: could not read {part}: {error}", file=sys.stderr)
    return snapshot


def _print(findings: list[Finding], *, as_json: bool, otherwise: str = "") -> None:
    if as_json:
        print_json([asdict(finding) for finding in findings])
        return
    if not findings:
        print(otherwise)
    for finding in findings:
        typer.secho(f"{printable(finding.what)}.", fg=_COLOURS[finding.severity], bold=True)
        for line in filter(
            None, (*finding.why.split("\n"), finding.remedy, finding.command and f"  {finding.command}")
        ):
            print(f"  {printable(line)}")


@app.command()
def group(
    name: Annotated[str, typer.Argument(help="The group's id.", autocompletion=complete_groups)],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    sample: Sample = None,
    as_json: AsJson = False,
) -> None:
    """Explain why a group lags or keeps rebalancing: which members left or were removed, and after which timeout.

    Example: ottla why group orders
    """
    from ottla.console.storage_health import of_storage
    from ottla.console.watch import GROUP_TOPICS

    snapshot = _watch(bootstrap_server, sample, group=name)
    if name not in snapshot.groups:
        if found := [each for part in GROUP_TOPICS for each in of_storage(snapshot, snapshot.seen_ms, part)]:
            _print(found, as_json=as_json)
        raise typer.Exit(1)
    _print(list(snapshot.groups[name].findings), as_json=as_json)


@app.command()
def queue(
    name: Annotated[str, typer.Argument(help="The queue's name.", autocompletion=complete_queues)],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    sample: Sample = None,
    as_json: AsJson = False,
) -> None:
    """Explain why a queue's jobs wait, fail or are rejected.

    The exit status is 1 if the queue cannot be read in full.

    Example: ottla why queue emails
    """
    from ottla.console.health import of_controller, of_partitions, of_transaction, worst_first
    from ottla.console.storage_health import of_storage

    snapshot = _watch(bootstrap_server, sample, topic=name, is_queue=True)
    state, now_ms = snapshot.queues.get(name), snapshot.seen_ms
    found = [*of_controller(snapshot), *of_partitions(snapshot, snapshot.degraded, now_ms)]
    found += [of_transaction(snapshot, transaction, now_ms) for transaction in snapshot.transactions.values()]
    for part in sorted(_with_queue_parts([name])):
        found += of_storage(snapshot, now_ms, part)
    is_unhealthy = any(finding.severity == "bad" for finding in found)
    found += [each for each in (state.findings if state else ()) if not (is_unhealthy and each.severity == "good")]
    _print(worst_first(found), as_json=as_json, otherwise=f"Could not read the queue {name}.")
    if state is None or state.description.errors:
        raise typer.Exit(1)


@app.command()
def topic(
    name: Annotated[str, typer.Argument(help="TOPIC, or TOPIC:PARTITION.", autocompletion=complete_topics)],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    sample: Sample = None,
    as_json: AsJson = False,
) -> None:
    """Explain why partitions are offline or under-replicated, and why a last stable offset does not advance.

    The exit status is 1 if there is no controller, or a partition is offline or has damaged records without a copy.

    Example: ottla why topic payments:0
    """
    from ottla.console.health import of_topic
    from ottla.console.storage_health import lacks_copy

    topic_name, colon, index = name.partition(":")
    snapshot = _watch(bootstrap_server, sample, topic=topic_name)
    if colon and index not in map(str, snapshot.topics[topic_name].view.partitions):
        raise typer.BadParameter(f"{topic_name} has no partition {index!r}")
    found = of_topic(snapshot, topic_name, snapshot.seen_ms, index=int(index) if colon else None)
    _print(found, as_json=as_json, otherwise=f"Found nothing wrong with the replicas and transactions of {name}.")
    views = [view for i, view in snapshot.topics[topic_name].view.partitions.items() if index in ("", str(i))]
    is_offline = not all(snapshot.is_up(view.leader_id) for view in views)
    if snapshot.no_controller or is_offline or lacks_copy(snapshot, topic_name, int(index) if colon else None):
        raise typer.Exit(1)


@app.command()
def cluster(bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, sample: Sample = None, as_json: AsJson = False) -> None:
    """Explain what is unhealthy in the whole cluster, and why.

    The exit status is 1 if there is no controller, a broker does not respond, a partition or disk is offline, or
    damaged records have no intact copy.

    Example: ottla why cluster
    """
    from ottla.console.storage_health import lacks_copy, of_scrubs

    snapshot = _watch(bootstrap_server, sample)
    checked = "the parts that could be read" if snapshot.gaps else "brokers, replicas, transactions, queues and groups"
    _print(snapshot.findings, as_json=as_json, otherwise=f"Found nothing wrong with {checked}.")
    if not as_json and snapshot.scrubs:
        _print(list(of_scrubs(snapshot, snapshot.seen_ms)), as_json=False)
    leaders = (p.leader_id for state in snapshot.topics.values() for p in state.view.partitions.values())
    has_failed_disk = any(
        disk.error_code is not ErrorCode.NONE for disks in snapshot.log_dirs.values() for disk in disks
    )
    is_offline = has_failed_disk or not all(map(snapshot.is_up, leaders))
    if snapshot.no_controller or snapshot.unresponsive or is_offline or lacks_copy(snapshot):
        raise typer.Exit(1)
