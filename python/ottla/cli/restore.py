"""`ottla restore URL`."""

from __future__ import annotations

import logging
import shlex
from collections import defaultdict
from dataclasses import asdict
from datetime import datetime
from pathlib import Path
from typing import Annotated

import typer

from ottla.cli.options import AsJson
from ottla.cli.output import print_json

app = typer.Typer(add_completion=False)


def _unix_ms(text: str) -> int:
    try:
        return int(text) if text.isdecimal() else round(datetime.fromisoformat(text).timestamp() * 1000)
    except ValueError:
        raise typer.BadParameter(f"--at {text!r}: use a time such as 2027-01-31T09:30:00Z, or Unix ms") from None


@app.command()
def restore(
    url: Annotated[str, typer.Argument(help="The old cluster's ottla.remote.storage.url.")],
    data_dir: Annotated[Path, typer.Option("--data-dir", "-d", help="The new node's data directory, empty or absent.")],
    at: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Copy the state at this time (ISO 8601, by default local; or Unix ms) into a new cluster.",
        ),
    ] = None,
    node_id: Annotated[int, typer.Option(min=0, help="The new node's id.")] = 1,
    as_json: AsJson = False,
) -> None:
    """Rebuild a cluster from its bucket, as one node: topics, settings, ACLs, users, group offsets and schemas.

    Without --at, the new node takes the bucket over, and the old cluster can no longer write to it. With --at, the
    records are copied to the data directory, and the bucket is left as it is.

    Example: ottla restore s3://backups/prod --data-dir ./data
    """
    from ottla.offline.restore import restore as restore_cluster

    logging.getLogger("ottla.broker").addHandler(logging.NullHandler())
    restored = restore_cluster(url, data_dir, node_id=node_id, at_ms=None if at is None else _unix_ms(at))
    if as_json:
        print_json(asdict(restored))
        return
    print(f"Restored cluster {restored.cluster_id} into {data_dir}. Topics: {len(restored.topics)}.")
    lacking = *restored.empty_topics, *restored.tiered_topics, *restored.incomplete_topics
    for text, topics in {
        "Neither tiered nor diskless, and therefore empty": restored.empty_topics,
        "Tiered, and therefore without the records that were not uploaded yet": restored.tiered_topics,
        "May lack records that compaction, retention or deletion has removed since": restored.incomplete_topics,
        "Streams applications compute wrong results from incomplete state. Run `ottla streams reset` for those of": (
            sorted({topic for topic in lacking if topic.endswith("-changelog")})
        ),
    }.items():
        if topics:
            print(f"{text}: {', '.join(topics)}.")
    if "__consumer_offsets" in restored.incomplete_topics:
        print("A group that has committed since then may have no offsets: check `ottla groups list`.")
    if restored.lowered_offsets or restored.aborted_transactions:
        print(f"Group offsets lowered to the ends of their logs: {restored.lowered_offsets}.")
        print(f"Transactions aborted because no coordinator knows them: {restored.aborted_transactions}.")
    topics_by_setting = defaultdict[str, list[str]](list)
    for topic, settings in restored.topic_settings.items():
        for name, value in settings.items():
            topics_by_setting[f"{name}={value}"].append(topic)
    for setting, topics in topics_by_setting.items():
        print(f"Taken over from the old brokers' settings: {setting} on {', '.join(topics)}.")
    if restored.acls:
        print("The cluster has ACLs. To enforce them, add --secure, or the old security settings, to this command.")
    options = (word for name, value in restored.broker_settings.items() for word in ("--set", f"{name}={value}"))
    print(f"Start it: {shlex.join(['ottla', 'serve', '--data-dir', str(data_dir), *options])}")
