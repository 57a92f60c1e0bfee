"""Options that many commands share."""

from __future__ import annotations

from typing import Annotated

import typer

BOOTSTRAP_DEFAULT = "<default>"
"""Stands for an option that was not given: `resolve_servers` replaces it."""
BOOTSTRAP_DEFAULT_HELP = "OTTLA_BOOTSTRAP_SERVER, bootstrap.servers in OTTLA_CLIENT_CONFIG, or localhost:9092"


def resolve_servers(value: str) -> str:
    """Return the brokers that an option names, or the environment's. Raises: typer.BadParameter, OSError."""
    from ottla.client.environment import default_servers
    from ottla.client.network import parse_servers

    try:
        servers = default_servers() if value == BOOTSTRAP_DEFAULT else value
        parse_servers(servers)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error
    return servers


Bootstrap = Annotated[
    str,
    typer.Option(
        "--bootstrap-server",
        "-b",
        callback=resolve_servers,
        show_default=BOOTSTRAP_DEFAULT_HELP,
        help="host:port of any broker; several are separated by commas.",
    ),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON instead of a table.")]


def key_values(pairs: list[str]) -> dict[str, str]:
    """`key=value` words as a dict. Raises typer.BadParameter for a word without an equals sign."""
    found = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals or not key:
            raise typer.BadParameter(f"{pair!r} is not key=value")
        found[key] = value
    return found
