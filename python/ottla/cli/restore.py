"""`ottla restore URL`."""

from __future__ import annotations

import logging
import shlex
from collections import defaultdict
from dataclasses import asdict
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ottla._common.terminal import printable
from ottla.cli.options import AsJson
from ottla.cli.output import print_json, print_notice, print_rows

if TYPE_CHECKING:
    from ottla.offline.restore_report import Restored, TopicReport

app = typer.Typer(add_completion=False)


def _unix_ms(text: str) -> int:
    try:
        return int(text) if text.isdecimal() else round(datetime.fromisoformat(text).timestamp() * 1000)
    except ValueError:
        raise typer.BadParameter(f"--at {text!r}: use a time such as 2027-01-31T09:30:00Z, or Unix ms") from None


@app.command()
def restore(
    url: Annotated[str, typer.Argument(help="The old cluster's ottla.remote.storage.url.")],
    data_dir: Annotated[
        Path | None, typer.Option("--data-dir", "-d", help="The new node's data directory, empty or absent.")
    ] = None,
    at: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Copy the state at this time (ISO 8601, by default local; or Unix ms) into a new cluster.",
        ),
    ] = None,
    node_id: Annotated[int, typer.Option(min=0, help="The new node's id.")] = 1,
    is_dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print what would be restored and lost, and write nothing.")
    ] = False,
    accepts_job_loss: Annotated[
        bool, typer.Option("--accept-job-loss", help="With --at, succeed although a queue may lack jobs.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Rebuild a cluster from its bucket, as one node: topics, settings, ACLs, users, offsets, schemas, connectors.

    Without --at, the new node takes the bucket over, and the old cluster can no longer write to it. With --at, the
    records are copied to the data directory, and the bucket is left as it is. The exit status is then 1 if a job queue
    may lack jobs that were unfinished at that time.

    Example: ottla restore s3://backups/prod --data-dir ./data
    """
    from ottla.offline import restore as restoring
    from ottla.offline.restore_progress import Progress

    logging.getLogger("ottla.broker").addHandler(logging.NullHandler())
    at_ms = None if at is None else _unix_ms(at)
    if is_dry_run:
        restored = restoring.dry_run(url, data_dir, at_ms=at_ms, progress=Progress(print_notice))
    elif data_dir is None:
        raise typer.BadParameter("name the new node's directory with --data-dir, or add --dry-run")
    else:
        restored = restoring.restore(url, data_dir, node_id=node_id, at_ms=at_ms, progress=Progress(print_notice))
    if as_json:
        print_json(asdict(restored))
    else:
        _print_outcome(restored, None if is_dry_run else data_dir, is_past=at is not None)
    if restored.incomplete_queues:
        print_notice(
            f"unfinished or delayed jobs of these queues may be lost: {', '.join(restored.incomplete_queues)}. "
            "A queue keeps them all if it is diskless or has ottla.backup.enable=true"
        )
        if at is not None and not accepts_job_loss:
            print_notice("the exit status is 1 for that reason alone. To accept the loss, add --accept-job-loss")
            raise typer.Exit(1)


def _print_outcome(restored: Restored, data_dir: Path | None, *, is_past: bool) -> None:
    """Print the report of a restore, or without a directory that of a dry run."""
    if data_dir is None:
        cluster = "into a new cluster" if is_past else f"cluster {restored.cluster_id}, and fence the old one"
        print(f"Dry run: nothing was written. This would restore {cluster}. Topics: {len(restored.topics)}.")
    else:
        print(f"Restored cluster {restored.cluster_id} into {data_dir}. Topics: {len(restored.topics)}.")
    _print_contents(restored)
    _print_warnings(restored)
    secure = ["--secure"] * restored.is_secured
    options = (word for name, value in restored.broker_settings.items() for word in ("--set", f"{name}={value}"))
    if data_dir is not None:
        print(f"Start it: {shlex.join(['ottla', 'serve', '--data-dir', str(data_dir), *secure, *options])}")


def _print_contents(restored: Restored) -> None:
    topics = [{**asdict(each), "loses": _loss(each)} for each in restored.by_topic]
    groups = [
        {
            **asdict(each),
            "offsets": ", ".join(f"{at} lowered from {a} to {b}" for at, (a, b) in each.lowered.items()) or "restored",
        }
        for each in restored.by_group
    ]
    for rows, columns in (
        (topics, ("topic", "storage", "partitions", "offsets", "loses")),
        (groups, ("group", "partitions", "offsets")),
        ([asdict(each) for each in restored.by_application], ("application", "kind", "outcome")),
    ):
        if rows:
            print()
            print_rows(rows, columns, as_json=False, empty="")
    print()


def _loss(topic: TopicReport) -> str:
    known = f" (at least {topic.lost_offsets} offsets)" if topic.lost_offsets and topic.loses else ""
    return f"{topic.loses or 'nothing'}{known}"


def _print_warnings(restored: Restored) -> None:
    tiered = [each.topic for each in restored.by_topic if each.loses and each.topic in restored.tiered_topics]
    lacking = *restored.empty_topics, *tiered, *restored.incomplete_topics
    for text, topics in {
        "Neither tiered nor diskless, and therefore empty": restored.empty_topics,
        "Tiered, and therefore without the records that were not uploaded yet": tiered,
        "May lack records that compaction, retention or deletion has removed since": restored.incomplete_topics,
        "Down to one replica. After adding brokers, run `ottla topics set-replicas` for": restored.replicated_topics,
        "Streams applications compute wrong results from incomplete state. Run `ottla streams reset` for those of": (
            sorted({topic for topic in lacking if topic.endswith("-changelog")})
        ),
    }.items():
        if topics:
            print(f"{text}: {', '.join(topics)}.")
    if restored.default_replication_factor > 1:
        setting = f"default.replication.factor={restored.default_replication_factor}"
        print(f"New topics get one replica. After adding brokers, add --set {setting} on every node, as before.")
    if "__consumer_offsets" in restored.incomplete_topics:
        print("A group that has committed since then may have no offsets: check `ottla groups list`.")
    if any(each.storage == "backed up" and not each.loses for each in restored.by_topic):
        print("If the store was down at the end, backed-up topics lack what was written then outside transactions.")
    if restored.lowered_offsets:
        print(f"Group offsets lowered to the ends of their logs: {restored.lowered_offsets}.")
    if restored.open_transactions:
        print(f"Open transactions, which are aborted: {printable(', '.join(restored.open_transactions))}.")
    if restored.aborted_transactions:
        print(f"Abort markers written: {restored.aborted_transactions}.")
    for change in restored.access_changes:
        print(printable(change))
    topics_by_setting = defaultdict[str, list[str]](list)
    for topic, settings in restored.topic_settings.items():
        for name, value in settings.items():
            topics_by_setting[f"{name}={value}"].append(topic)
    for setting, topics in topics_by_setting.items():
        print(f"Taken over from the old brokers' settings: {setting} on {', '.join(topics)}.")
    if restored.is_secured:
        print(
            "The old cluster was secured, so start the node with --secure, or with the old security settings. "
            "--secure creates a new certificate authority and admin password."
        )
    elif restored.acls:
        print("The cluster has ACLs. To enforce them, add --secure, or the old security settings, to this command.")
