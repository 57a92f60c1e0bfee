"""The `ottla` command. Subcommand modules are imported on demand, so that `ottla serve` starts quickly."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from importlib import import_module
from io import TextIOWrapper
from typing import Any, Final, NoReturn

import typer

from ottla._common.arguments import UsageError
from ottla._common.extras import MissingExtra
from ottla._config.client_file import restoring_variables
from ottla.cli.client_config import ClientConfigFile, add_client_config
from ottla.cli.plain import parse
from ottla.cli.usage import Group, styled

COMMANDS: Final = {
    "dev": "Start a development stack: broker, schema registry, Connect worker, console.",
    "serve": "Start a broker in the foreground.",
    "apply": "Create or change what ottla.toml declares on a cluster.",
    "demo": "See a broker, two producers and two consumer groups at work.",
    "topics": "List, create, describe, grow and delete topics.",
    "produce": "Write records from standard input or a file.",
    "consume": "Read records, alone or as a member of a group.",
    "sql": "Query topics with SQL, and print a table, JSON, CSV or Parquet.",
    "groups": "List and describe groups, reset and delete their offsets.",
    "queues": "Create and inspect job queues, and retry dead jobs.",
    "transactions": "Show transactions, and find and abort hanging ones.",
    "configs": "Show and change configurations of topics, brokers and groups.",
    "acls": "List, add and remove ACLs.",
    "can": "Check whether a user is authorized, and by which ACL.",
    "users": "Create and delete users who log in with a password.",
    "certs": "Create and renew a CA and certificates for nodes and clients.",
    "quotas": "List, set and remove client quotas.",
    "cluster": "Show, rebalance and maintain brokers and controllers.",
    "connect": "Run and manage connectors: Kafka Connect without a JVM.",
    "tables": "Keep an Apache Iceberg table equal to a topic.",
    "migrate": "Copy another Kafka cluster, with the same offsets.",
    "console": "Show a cluster in the browser.",
    "top": "Show throughput, lag and health live in the terminal.",
    "why": "Diagnose an unhealthy group, topic or cluster, and suggest a fix.",
    "registry": "Run a schema registry with Confluent's API.",
    "streams": "Show, compare and reset Streams applications.",
    "dump": "Print the contents of segments, indexes and internal topics, without a server.",
    "restore": "Rebuild a cluster from its bucket, as it is now or as it was at a time.",
    "check": "Verify a data directory offline, and report the location of any corruption.",
}
COMPLETION_VARIABLE: Final = "_OTTLA_COMPLETE"
"""The variable that Typer's shell completion scripts set."""


class NounGroup(Group):
    """A command group that loads each subcommand from the `app` of `ottla.cli.<name>`."""

    def list_commands(self, ctx: Any) -> list[str]:
        return list(COMMANDS)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] not in COMMANDS and not args[0].startswith("-") and not ctx.resilient_parsing:
            from difflib import get_close_matches

            hint = "".join(f" Did you mean {name!r}?" for name in get_close_matches(args[0], COMMANDS, n=1))
            ctx.fail(f"No such command {args[0]!r}.{hint}")
        return super().resolve_command(ctx, args)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        if cmd_name not in COMMANDS:
            return None
        command = typer.main.get_command(styled(import_module(f"ottla.cli.{cmd_name}").app))
        command.name = cmd_name
        command.short_help = COMMANDS[cmd_name]
        add_client_config(command)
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
    client_config: ClientConfigFile = None,
) -> None:
    """Ottla: the Kafka that you pip install.

    Start with [bold]ottla dev[/bold]. Every Kafka client can connect to it.
    """


def main() -> None:
    """Run the command. Print a broker, network or file error as one line on standard error, with exit status 1."""
    from ottla.errors import InvalidClientConfig, KafkaError

    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # for names outside the terminal's encoding
    try:
        try:
            with restoring_variables():  # for a program that calls this function more than once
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
    except (InvalidClientConfig, KafkaError, OSError, UnicodeEncodeError) as rejection:
        _fail(rejection)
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
    """Run the command for these arguments. Its exceptions propagate, and it may raise `SystemExit`."""
    name = words[0] if words else ""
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


def _leave_quietly() -> NoReturn:
    """Exit after the reader (`| head`) has closed the pipe, and discard the buffered output."""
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
        text = f"{error.object!r} is not valid UTF-8"
    print(f"ottla: {text}", file=sys.stderr)
    sys.exit(1)
