"""`ottla apply`."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from ottla._common.terminal import printable
from ottla.cli.clients import REACH_TIMEOUT_MS, reach
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_json, print_notice, run

if TYPE_CHECKING:
    from ottla.project.core.state import Change

app = typer.Typer(add_completion=False)
_LINE_MAX: Final = 100


def _print_change(change: Change) -> None:
    sign = "+" if change.action == "create" else "~"
    lines = [f"{sign} {change}"]
    if len(lines[0]) > _LINE_MAX:
        lines = [f"{sign} {change.action} {change.kind} {change.name}", *(f"    {one}" for one in change.details)]
    lines += [f"    ! {loss}" for loss in change.losses]
    print(*map(printable, lines), sep="\n", flush=True)


@app.command()
def apply(
    file: Annotated[
        Path | None,
        typer.Option("--file", "-f", show_default="ottla.toml here or in a parent folder", help="The project file."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the difference, and change nothing.")] = False,
    allow_data_loss: Annotated[
        bool, typer.Option("--allow-data-loss", help="Also make changes that can lose data, such as less retention.")
    ] = False,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    as_json: AsJson = False,
) -> None:
    """Create or change the topics, queues, schemas, connectors, tables, users and ACLs of ottla.toml.

    All changes are checked before the first is made. What is not in the file stays as it is.

    Example: ottla apply --dry-run
    """
    from ottla._config.client_file import PROJECT_FILE, find_project
    from ottla.project import apply as applying
    from ottla.project.core.state import Plan
    from ottla.project.file import load_project
    from ottla.project.model import ProjectError

    if (path := file or find_project()) is None:
        raise typer.BadParameter(f"there is no {PROJECT_FILE} in {Path.cwd()} or above it: create one, or pass --file")
    plan, made = Plan(), list["Change"]()

    def on_change(change: Change) -> None:
        made.append(change)
        if not as_json:
            _print_change(change)

    options = partial(applying.apply, servers=bootstrap_server, dry_run=dry_run, allow_data_loss=allow_data_loss)
    connect = partial(reach, servers=bootstrap_server, timeout_ms=REACH_TIMEOUT_MS)
    ending = "Nothing was changed."
    try:
        plan = run(partial(options, load_project(path), on_change=on_change, reach=connect))
    except ProjectError as error:
        plan = error.plan if isinstance(error, applying.NotApplied) else Plan()
        plan.problems = list(error.problems)
        if isinstance(error, applying.PartlyApplied):
            ending = "Some changes were not made. Run `ottla apply` again to make them."
    changes = plan.changes if dry_run else made
    if as_json:
        fields = ("action", "kind", "name", "details", "losses")
        rows = [{name: getattr(change, name) for name in fields} for change in changes]
        print_json({"dry_run": dry_run, "changes": rows, "notes": plan.notes, "problems": plan.problems})
    else:
        for change in changes if dry_run else ():
            _print_change(change)
        for note in plan.notes:
            print_notice(f"note: {printable(note)}")  # it may quote the name in someone else's ACL
    if plan.problems:
        print_notice(f"{path} cannot be applied:")
        print(*(f"  {problem}" for problem in plan.problems), ending, sep="\n", file=sys.stderr)
        raise typer.Exit(1)
    if not as_json:
        count = f"{len(changes)} change{'s' * (len(changes) != 1)}"
        done = f"Would make {count}. {ending}" if dry_run else f"Made {count}."
        print(done if changes else f"No changes: the cluster is up to date with {path.name}.")
