"""The options of commands that serve or call an HTTP API."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import typer

Insecure = Annotated[
    bool, typer.Option("--insecure", help="Allow a port that other hosts can reach and that has no login.")
]


def read_settings(file: Path | None) -> dict[str, str]:
    """Read a properties file and resolve its config provider references. Raises `typer.BadParameter` or `OSError`."""
    from ottla._config.properties import decode_properties, parse_properties
    from ottla._config.providers import fill_in

    try:
        return {} if file is None else fill_in(parse_properties(decode_properties(file.read_bytes())), os.environ)
    except ValueError as error:
        raise typer.BadParameter(f"{file}: {error}") from error
