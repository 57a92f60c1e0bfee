"""Runs in the installed environment: shows the help of every command and subcommand, and prints their names."""

from __future__ import annotations

import contextlib
import io
import sys
from typing import Any

import typer.main

from ottla.cli.main import app, main


def show(command: Any, words: list[str]) -> None:
    sys.argv[1:] = [*words, "--help"]
    with contextlib.redirect_stdout(io.StringIO()) as shown:
        try:
            main()
        except SystemExit as ended:
            assert not ended.code, words  # noqa: PT017  # there is no pytest here
    assert " ".join(["Usage: ottla", *words]) in shown.getvalue(), shown.getvalue()
    print(*words)
    for name in command.list_commands(None) if hasattr(command, "list_commands") else ():
        show(command.get_command(None, name), [*words, name])


show(typer.main.get_command(app), [])
