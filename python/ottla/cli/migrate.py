"""`ottla migrate`."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import anyio
import typer

from ottla.cli.interruption import Interruption
from ottla.cli.options import BOOTSTRAP_DEFAULT, BOOTSTRAP_DEFAULT_HELP, AsJson, with_servers
from ottla.cli.output import print_done, print_notice, run
from ottla.console.formatting import duration, size
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla.client import Admin
    from ottla.migrate.migration import Migration

app = typer.Typer(add_completion=False)

LAST_PASS_S = 10.0
"""How long `--follow` may take after Ctrl-C to reach the source's ends."""


def _settings(servers: str, file: Path | None, *, is_source: bool) -> Mapping[str, str]:
    """Return the settings in `file`. The command line's address overrides the file's, which overrides the default."""
    from ottla._config.properties import InvalidProperties, decode_properties, parse_properties
    from ottla._config.unenforced import client_tls_errors
    from ottla.client.lowlevel import ADMIN

    try:
        found = parse_properties(decode_properties(file.read_bytes())) if file else {}
    except InvalidProperties as error:
        raise typer.BadParameter(str(error)) from error
    for unenforced in client_tls_errors(found):
        raise typer.BadParameter(f"{file}: {unenforced.message}")
    if file or is_source:
        # Set the protocol explicitly, so that the client does not use the credentials in OTTLA_CLIENT_CONFIG.
        found.setdefault("security.protocol", "PLAINTEXT")
    if ignored := [name for name in found if name not in ADMIN and name != "bootstrap.servers"]:
        print_notice(f"{file}: these settings do not apply to a migration: {', '.join(ignored)}")
    return with_servers({"client.id": "ottla-migrate"} | {n: v for n, v in found.items() if n not in ignored}, servers)


async def _open(stack: AsyncExitStack, settings: Mapping[str, str]) -> tuple[Admin, str, bool]:
    """Connect to a cluster. Return its client, its id, and whether it is Ottla."""
    from ottla._protocol.versions import ApiKey
    from ottla.cli.clients import REACH_TIMEOUT_MS, reach
    from ottla.client import Admin

    admin = await stack.enter_async_context(Admin(settings))
    await reach(admin.network, settings["bootstrap.servers"], timeout_ms=REACH_TIMEOUT_MS)
    await admin.network.refresh(())
    versions = (await admin.network.connection(-1)).versions
    return admin, admin.network.view.cluster_id or "", ApiKey.DESCRIBE_MIRRORS in versions


def progress_line(done_bytes: int, left_bytes: int, bytes_per_s: float) -> str:
    """Format progress as `[#####...............] 1.0 GiB of 4.0 GiB, 50.0 MiB/s, 61 s left`."""
    total = done_bytes + left_bytes
    bar = "#" * (20 * done_bytes // total if total else 20)
    left = f"{duration(1000 * left_bytes / bytes_per_s)} left" if bytes_per_s >= 1 else "time left unknown"
    state = f"{size(bytes_per_s)}/s, {left}" if left_bytes else "up to date"
    return f"[{bar:.<20}] {size(done_bytes)} of {size(total)}, {state}"


async def _show_progress(migration: Migration) -> None:
    from collections import deque

    is_terminal = sys.stderr.isatty()
    samples, shown = deque([(anyio.current_time(), 0)], maxlen=40 if is_terminal else 4), ""
    while True:
        await anyio.sleep(0.25 if is_terminal else 5)
        samples.append((anyio.current_time(), migration.totals()["bytes"]))
        (first_s, first), (now_s, done) = samples[0], samples[-1]
        if migration.verified is not None:
            text = f"records compared: {migration.verified}"
        elif retriable_error := migration.retriable_error():
            text = f"waiting for {retriable_error}"
        elif not done and all(copy.goal is None for copy in migration.copier.copies.values()):
            text = f"preparing topics: {len(migration.topics.found)}"
        else:
            text = progress_line(done, migration.bytes_left(), (done - first) / (now_s - first_s))
        if (migration.topics.found or migration.verified is not None) and (is_terminal or text != shown):
            print(shown := text, end="\x1b[K\r" if is_terminal else "\n", file=sys.stderr, flush=True)


def _summary(migration: Migration, *, dry_run: bool, only_verify: bool) -> tuple[str, dict[str, Any]]:
    from ottla.migrate.plan import some_of

    if only_verify:
        uncopied = {str(at): count for at, count in migration.uncopied.items()}
        return f"Records compared: {migration.verified}.", {"verified": migration.verified, "uncopied": uncopied}
    found, groups = migration.topics.found, migration.groups
    fields = migration.totals() | {
        "topics": sorted(found),
        "groups": sorted(groups.copied),
        "active_groups": sorted(groups.active),
        "promoted": sorted(name for name, topic in found.items() if topic.is_promoted),
        "read_only": sorted(name for name, topic in found.items() if not topic.is_promoted),
    }
    counts = f"Topics: {len(found)}. Groups: {len(groups.copied)}."
    if migration.access is not None:
        fields |= migration.access.counts
        counts += f" ACLs: {fields['acls']}. Quotas: {fields['quotas']}."
    lines = [f"Records copied: {fields['records']}. Size: {size(fields['bytes'])}. {counts}"]
    if dry_run:
        fields["bytes"] = migration.bytes_left()
        lines = [f"Would copy: {', '.join(fields['read_only'])}", f"To move: {size(fields['bytes'])}. {counts}"]
    if migration.verified is not None:
        fields["verified"] = migration.verified
        lines.append(f"Records compared: {migration.verified}.")
    if groups.active:
        lines.append(f"These groups have members in the target, and keep their offsets there: {some_of(groups.active)}")
    if fields["promoted"]:
        lines.append(f"Promoted, and writable: {some_of(fields['promoted'])}")
    return "\n".join(lines), fields


@app.command()
def migrate(
    source: Annotated[
        str, typer.Option("--from", help="host:port of the cluster that is read. It is not changed.")
    ] = "",
    target: Annotated[
        str,
        typer.Option("--to", show_default=BOOTSTRAP_DEFAULT_HELP, help="host:port of the target."),
    ] = BOOTSTRAP_DEFAULT,
    topics: Annotated[str, typer.Option(help="Regular expressions of topics, separated by commas.")] = ".*",
    exclude: Annotated[str, typer.Option(help="The same for topics to exclude.")] = "",
    groups: Annotated[str, typer.Option(help="The same for groups.")] = ".*",
    exclude_configs: Annotated[str, typer.Option(help="The same for topic settings to exclude.")] = "",
    acls: Annotated[bool, typer.Option("--acls", help="Also copy ACLs and quotas.")] = False,
    follow: Annotated[bool, typer.Option("--follow", help="Keep a read-only standby up to date until Ctrl-C.")] = False,
    promote: Annotated[bool, typer.Option("--promote", help="Copy the rest, and make the topics writable.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Promote an incomplete copy, also without a source.")] = False,
    verify: Annotated[
        bool, typer.Option("--verify", help="Compare both clusters record by record; with --promote, before promoting.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Report every obstacle and the bytes to move, and write nothing.")
    ] = False,
    from_config: Annotated[Path | None, typer.Option(help="Client properties for the source: TLS, SASL.")] = None,
    to_config: Annotated[Path | None, typer.Option(help="Client properties for the target.")] = None,
    as_json: AsJson = False,
) -> None:
    """Copy another Kafka cluster, with the same offsets. The topics are read-only until --promote.

    A second run copies what is new. Example: ottla migrate --from old-kafka:9092 --to localhost:9092 --promote
    """
    from ottla.connect.connectors.mirror.config import check_patterns
    from ottla.connect.pipeline import names
    from ottla.migrate.access import list_omissions
    from ottla.migrate.migration import Migration, promote_without_source
    from ottla.migrate.plan import MigrationError, Report, Selection, some_of

    for is_wrong, problem in (
        (force and not promote, "--force needs --promote"),
        (not source and not force, "--from is missing. Only --promote --force needs no source"),
        (follow and (promote or verify), "--follow never ends: run --promote or --verify as a second command"),
        (dry_run and (verify or not source), "--dry-run needs --from, and cannot be combined with --verify"),
        (True, check_patterns(names(f"{topics},{exclude},{groups},{exclude_configs}"))),
    ):
        if is_wrong and problem:
            raise typer.BadParameter(problem)
    selection = Selection(
        topics=tuple(names(topics)),
        exclude=tuple(names(exclude)),
        groups=tuple(names(groups)),
        exclude_configs=tuple(names(exclude_configs)),
    )
    old = _settings(source, from_config, is_source=True) if source else None
    new, only_verify = _settings(target, to_config, is_source=False), verify and not promote
    report, interruption = Report(print_notice), Interruption()
    text, fields, is_finished = "", dict[str, Any](), False

    async def work(migration: Migration) -> None:
        if dry_run:
            await migration.inspect()
        elif promote:
            await migration.promote(force=force, verify=verify)
        else:
            await (migration.verify() if verify else migration.follow() if follow else migration.copy())

    async def with_source(stack: AsyncExitStack, settings: Mapping[str, str], admin: Admin, target_id: str) -> None:
        nonlocal text, fields, is_finished
        reader, source_id, is_ottla = await _open(stack, settings)
        if source_id == target_id:
            raise MigrationError(f"--from and --to are the same cluster, {source_id}. The target needs its own id")
        migration = Migration(
            reader,
            admin,
            source_id,
            selection,
            report,
            source_servers=source,
            source_is_ottla=is_ottla,
            with_acls=acls,
            is_dry=dry_run,
        )
        if not only_verify:
            with anyio.move_on_after(LAST_PASS_S if force else None):
                await list_omissions(reader, report, with_acls=acls)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_show_progress, migration)
            with anyio.CancelScope() as scope:
                await tasks.start(interruption.watch, scope)
                await work(migration)
                is_finished = True
            if follow and not is_finished and not dry_run:
                with anyio.move_on_after(LAST_PASS_S):
                    await migration.copy(may_be_empty=True)
                    is_finished = True
            text, fields = _summary(migration, dry_run=dry_run, only_verify=only_verify)
            tasks.cancel_scope.cancel()

    async def main() -> None:
        nonlocal text, fields, is_finished
        async with AsyncExitStack() as stack:
            admin, target_id, is_ottla = await _open(stack, new)
            if not is_ottla:
                raise MigrationError(
                    f"{new['bootstrap.servers']} is not Ottla, so it cannot keep the offsets. MirrorSource copies to "
                    'Apache Kafka: see "The way back" in the migration guide'
                )
            try:
                if old is not None:
                    await with_source(stack, old, admin, target_id)
            except* KafkaError as errors:
                if not force or dry_run:
                    raise
                print_notice(f"continuing without the source: {errors.exceptions[0]}")
            if not fields:
                promoted, is_finished = await promote_without_source(admin, selection, report), True
                text, fields = f"Promoted, and writable: {some_of(promoted)}", {"promoted": promoted, "read_only": []}

    try:
        run(main)
    except* MigrationError as errors:
        error: BaseException = errors
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        report.errors["migration"] = str(error)
        print_notice(str(error))
    if sys.stderr.isatty():
        print(end="\x1b[K", file=sys.stderr, flush=True)
    errors_found = [*report.errors.values(), *report.losses]
    if only_verify and is_finished and not errors_found:
        text += " No difference."
    if text or as_json:
        fields |= {"not_copied": report.not_copied, "errors": errors_found}
        print_done(text, as_json=as_json, **fields)
    if fields.get("read_only") and not dry_run:
        print_notice(
            f"read-only in the target until you run the command with --promote: {some_of(fields['read_only'])}"
        )
    if errors_found:
        if text and not only_verify:
            print_notice(f"{'obstacles' if dry_run else 'the copy is incomplete. Errors'}: {len(errors_found)}")
        raise typer.Exit(1)
    if not is_finished:
        print_notice("interrupted; the same command resumes")
        interruption.exit_if_any()
