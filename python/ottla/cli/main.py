"""The command `ottla`. A noun's module is imported when it is named, so that `ottla serve` starts at once."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from importlib import import_module
from io import TextIOWrapper
from typing import Any, Final, NoReturn

import typer
from typer.core import TyperGroup

from ottla._common.arguments import UsageError
from ottla._common.extras import MissingExtra
from ottla.cli.plain import parse

COMMANDS: Final = {
    "serve": "Start a broker in the foreground.",
    "dev": "Start all that a developer needs: broker, schema registry, Connect worker, console.",
    "demo": "See a broker, two producers and two consumer groups at work.",
    "topics": "List, create, describe, grow and delete topics.",
    "produce": "Write records from standard input or a file.",
    "consume": "Read records, alone or as a member of a group.",
    "groups": "List and describe groups, reset and delete their offsets.",
    "transactions": "Show transactions, find those that hang, and end them.",
    "configs": "Show and change configurations of topics, brokers and groups.",
    "acls": "Say who may do what.",
    "can": "Say whether a user may do something, and by which ACL.",
    "users": "Make and delete users who log in with a password.",
    "quotas": "Bound what clients may use.",
    "cluster": "Show brokers and log directories.",
    "connect": "Move data in and out by configuration alone: Kafka Connect without a JVM.",
    "migrate": "Copy topics, records and group offsets from another Kafka cluster.",
    "console": "Show a cluster in the browser.",
    "top": "Show throughput, lag and health live in the terminal.",
    "why": "Say why a group, a topic or the cluster is unhealthy, and what to do.",
    "registry": "Run a schema registry with Confluent's API.",
    "streams": "Show, compare and reset applications of streams.",
    "dump": "Show what segments, indexes and internal topics hold, without a server.",
    "check": "Verify a data directory offline: says exactly what is damaged and where.",
}
COMPLETION_VARIABLE: Final = "_OTTLA_COMPLETE"
"""What Typer's scripts for shells set."""


class NounGroup(TyperGroup):
    """Finds a command by importing `ottla.cli.<name>`, whose `app` it is."""

    def list_commands(self, ctx: Any) -> list[str]:
        return list(COMMANDS)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        self.commands = dict.fromkeys(COMMANDS, typer.core.TyperCommand(None))  # what Typer looks for near names in
        return super().resolve_command(ctx, args)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        cmd_name = _plural(cmd_name)
        if cmd_name not in COMMANDS:
            return None
        command = typer.main.get_command(import_module(f"ottla.cli.{cmd_name}").app)
        command.name = cmd_name
        command.short_help = COMMANDS[cmd_name]
        return command


app = typer.Typer(
    cls=NounGroup,
    no_args_is_help=True,
    rich_markup_mode="rich",
    context_settings={"help_option_names": ["-h", "--help"]},
    pretty_exceptions_enable=False,
)


def _version(wanted: bool) -> None:
    if wanted:
        from importlib.metadata import version

        print(version("ottla"))
        raise typer.Exit


@app.callback()
def ottla(
    version: bool = typer.Option(False, "--version", help="Print the version.", callback=_version, is_eager=True),
) -> None:
    """Ottla: the Kafka that you pip install.

    Start with [bold]ottla demo[/bold], then [bold]ottla serve[/bold]. Every Kafka client is a client of it.
    """


def main() -> None:
    """The entry point. Errors of a broker, the network or a file are one line on standard error and exit status 1."""
    from ottla.errors import InvalidClientConfig, KafkaError

    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # names that the terminal's encoding does not have
    try:
        try:
            _call(sys.argv[1:])
        finally:
            sys.stdout.flush()
    except BrokenPipeError:
        _leave_quietly()
    except KeyboardInterrupt:
        sys.exit(130)
    except MissingExtra as missing:
        print(f"ottla: {missing}", file=sys.stderr)
        sys.exit(2)
    except (InvalidClientConfig, KafkaError, OSError, UnicodeEncodeError) as refused:
        _fail(refused)
    except BaseExceptionGroup as group:
        expected, rest = group.split((InvalidClientConfig, KafkaError, OSError, KeyboardInterrupt))
        if expected is None or rest is not None:
            raise
        error = _first(expected)
        if isinstance(error, BrokenPipeError):
            _leave_quietly()
        if isinstance(error, KeyboardInterrupt):
            sys.exit(130)
        _fail(error)


def _call(words: list[str]) -> None:
    """Run the command that these words name. Raises what it raises, and SystemExit."""
    name = _plural(words[0]) if words else ""
    command = None
    if name in COMMANDS and COMPLETION_VARIABLE not in os.environ:
        with suppress(UsageError):
            command = parse(import_module(f"ottla.cli.{name}").app, words[1:])
    if command is None:
        sys.exit(app(prog_name="ottla"))
    try:
        command()
    except typer.Exit as ended:
        sys.exit(ended.exit_code)
    except typer.Abort:
        print("Aborted.", file=sys.stderr)
        sys.exit(1)
    except typer.BadParameter as error:
        print(f"ottla: {error.message}", file=sys.stderr)
        sys.exit(2)


def _plural(name: str) -> str:
    """`ottla topic list`, as other tools have it, is `ottla topics list`."""
    return f"{name}s" if f"{name}s" in COMMANDS else name


def _leave_quietly() -> NoReturn:
    """The reader of our output (`| head`) has seen enough; what is left in the buffer has nowhere to go."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    sys.exit(1)


def _first(group: BaseExceptionGroup[Any]) -> BaseException:
    inner = group.exceptions[0]
    return _first(inner) if isinstance(inner, BaseExceptionGroup) else inner


def _fail(error: BaseException) -> NoReturn:
    text = str(error)
    if isinstance(error, OSError) and error.filename is not None:
        text = f"{error.filename}: {error.strerror}"
    elif isinstance(error, UnicodeEncodeError):
        text = f"{error.object!r} is no text in UTF-8"
    print(f"ottla: {text}", file=sys.stderr)
    sys.exit(1)
