"""`ottla migrate`."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from ottla.cli.options import BOOTSTRAP_DEFAULT, BOOTSTRAP_DEFAULT_HELP, AsJson, with_servers
from ottla.cli.output import print_done, print_notice, run

app = typer.Typer(add_completion=False)


def _settings(servers: str, file: Path | None) -> Mapping[str, str]:
    """Return the settings in `file`. The command line's address overrides the file's, which overrides the default."""
    from ottla._config.properties import InvalidProperties, decode_properties, parse_properties

    try:
        found = parse_properties(decode_properties(file.read_bytes())) if file else {}
    except InvalidProperties as error:
        raise typer.BadParameter(str(error)) from error
    if file:
        # Set the protocol explicitly, so that the client does not use the credentials in OTTLA_CLIENT_CONFIG.
        found.setdefault("security.protocol", "PLAINTEXT")
    return with_servers(found, servers)


@app.command()
def migrate(
    source: Annotated[str, typer.Option("--from", help="host:port of the cluster that is read. It is not changed.")],
    target: Annotated[
        str,
        typer.Option(
            "--to", "--bootstrap-server", "-b", show_default=BOOTSTRAP_DEFAULT_HELP, help="host:port of the target."
        ),
    ] = BOOTSTRAP_DEFAULT,
    topics: Annotated[str, typer.Option(help="Regular expressions of topics, separated by commas.")] = ".*",
    exclude: Annotated[str, typer.Option(help="The same for topics to exclude.")] = "",
    groups: Annotated[str, typer.Option(help="The same for consumer groups.")] = ".*",
    exclude_configs: Annotated[str, typer.Option(help="The same for topic settings to exclude.")] = "",
    follow: Annotated[bool, typer.Option("--follow", help="Keep copying until Ctrl-C.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the topics, and write nothing.")] = False,
    from_config: Annotated[Path | None, typer.Option(help="Client properties for the source: TLS, SASL.")] = None,
    to_config: Annotated[Path | None, typer.Option(help="Client properties for the target.")] = None,
    as_json: AsJson = False,
) -> None:
    """Copy topics, records and group offsets from another Kafka cluster. A second run copies what is new.

    Example: ottla migrate --from old-kafka:9092 --to localhost:9092
    """
    from ottla.cli.clients import REACH_TIMEOUT_MS, reach
    from ottla.connect.api import ConnectError
    from ottla.connect.connectors.mirror.clusters import Clusters
    from ottla.connect.connectors.mirror.config import MirrorConfig, check_patterns
    from ottla.connect.connectors.mirror.migration import Migration
    from ottla.connect.pipeline import names
    from ottla.connect.worker.progress import Progress, progress_text

    if problem := check_patterns(names(f"{topics},{exclude},{groups},{exclude_configs}")):
        raise typer.BadParameter(problem)
    config = MirrorConfig(
        source_cluster_bootstrap_servers=source,
        source_cluster=_settings(source, from_config),
        topics=tuple(names(topics)),
        topics_exclude=("__.*", *names(exclude)),
        groups=tuple(names(groups)),
        groups_exclude=("console-consumer-.*", "__.*"),
        config_properties_exclude=(*MirrorConfig.config_properties_exclude, *names(exclude_configs)),
        replication_policy_class="IdentityReplicationPolicy",
        replication_factor=3,
    )
    clusters, settings, progress = Clusters(config), _settings(target, to_config), Progress()
    shown_at = time.monotonic()

    def show(copied: int, left: int, trouble: Exception | None) -> None:
        nonlocal shown_at
        progress.on_report(copied, copied + left, "records", now_ms=int(time.monotonic() * 1000))
        if time.monotonic() - shown_at > (0.2 if sys.stderr.isatty() else 10):
            shown_at, text = time.monotonic(), f"waiting: {trouble}" if trouble else progress_text(progress.to_dict())
            print(text, end="\x1b[K\r" if sys.stderr.isatty() else "\n", file=sys.stderr, flush=True)

    migration = Migration(clusters, show, print_notice)

    def stop(number: int, _: object) -> None:
        migration.is_stopping = True
        # The first signal lets the current transaction finish. A second signal kills the process.
        signal.signal(number, signal.SIG_DFL)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            await clusters.open_source(stack)
            await clusters.open_target(stack, settings)
            await reach(clusters.source.network, source, timeout_ms=REACH_TIMEOUT_MS)
            await reach(clusters.target.network, settings["bootstrap.servers"], timeout_ms=REACH_TIMEOUT_MS)
            old, new = await clusters.source.describe_cluster(), await clusters.target.describe_cluster()
            if old.cluster_id == new.cluster_id:
                raise ConnectError(f"--from and --to are the same cluster, {old.cluster_id}")
            clusters.config = replace(config, source_cluster_alias=f"migrate-{old.cluster_id}")
            migration.partitions = await clusters.partitions()
            if not migration.partitions and not follow:
                raise ConnectError(f"{source} has no topic that matches --topics {topics}")
            if dry_run:
                await migration.check_partition_counts()
                return
            await migration.open(stack, settings)
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, stop)
            await migration.round(follow=follow)
            while follow and not migration.is_stopping:
                await migration.round(follow=True)
            await migration.finish()

    try:
        run(main)
    except (ConnectError, ValueError) as error:
        raise typer.BadParameter(str(error)) from error
    if sys.stderr.isatty():
        print(end="\x1b[K", file=sys.stderr, flush=True)
    found = sorted({partition.topic for partition in migration.partitions})
    moved = sorted(group for group, is_set in migration.groups.items() if is_set)
    active = sorted(migration.groups.keys() - moved)
    text = f"Records copied: {migration.copied}. Topics: {len(found)}. Groups translated: {len(moved)}."
    if active:
        text += f"\nThese groups have members in the target, and keep their offsets there: {', '.join(active)}"
    text = f"Would copy: {', '.join(found)}" if dry_run else text
    print_done(text, as_json=as_json, records=migration.copied, topics=found, groups=moved, active_groups=active)
    for loss in migration.losses:
        print_notice(loss)
    if migration.incomplete:
        names_of = ", ".join(map(str, sorted(migration.incomplete)))
        print_notice(f"the copy of {names_of} is incomplete. Raise the retention in the source to prevent further gaps")
    if migration.incomplete or migration.losses:
        raise typer.Exit(1)
    if migration.is_stopping and not follow:
        print("ottla: interrupted; the same command resumes", file=sys.stderr)
        raise typer.Exit(130)
