"""The Typer command for `ottla serve`, which provides help and usage errors. `ottla.cli.entry` has the fast path."""

from __future__ import annotations

from inspect import Parameter, Signature
from typing import Annotated, Any

import typer

from ottla.broker.command_line import OPTIONS, Option, settings_of
from ottla.broker.config.sources import InvalidSetting

app = typer.Typer(add_completion=False)


@app.command()
def serve(**options: Any) -> None:
    """Start a broker in the foreground. An empty directory is formatted; SIGTERM and Ctrl-C shut down cleanly.

    In increasing precedence: --config, environment variables (OTTLA_LOG_RETENTION_MS sets log.retention.ms), --set,
    the other options. --kafka-env adds KAFKA_* variables after --config.
    Without advertised.listeners, the broker advertises --host; alone on 0.0.0.0, the address a client connected to.

    Example: ottla serve --port 9092 --data-dir ./data --set num.partitions=6

    One of three nodes: ottla serve --node-id 1 --host h1 --port 9092 --controller-port 9093
    --quorum-voters 1@h1:9093,2@h2:9093,3@h3:9093 --data-dir ./data
    """
    from ottla.broker.foreground import run

    try:
        settings = settings_of(**options)
    except InvalidSetting as error:
        raise typer.BadParameter(str(error)) from error
    raise typer.Exit(run(settings))


def _parameter(name: str, option: Option) -> Parameter:
    info = typer.Option(*option.spellings, help=option.help, metavar=option.metavar, exists=True, dir_okay=False)
    kind, default = (bool, False) if option.type is bool else (option.type | None, None)
    return Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, info])


# Typer reads a command's options from its signature and annotations.
_PARAMETERS = [_parameter(name, option) for name, option in OPTIONS.items()]
serve.__signature__ = Signature(_PARAMETERS)  # type: ignore[attr-defined]
serve.__annotations__ = {parameter.name: parameter.annotation for parameter in _PARAMETERS}
