"""What all commands have in common."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
import typer

from ottla.cli.main import app


def leaves(command: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the leaf commands with their names."""
    nouns = getattr(command, "list_commands", None)
    if nouns is None:
        yield name, command
        return
    context = typer.Context(command)
    for word in nouns(context):
        yield from leaves(command.get_command(context, word), f"{name} {word}".strip())


SERVERS = ("serve", "registry", "connect run", "connect worker", "console", "dev", "cluster up", "streams run")
JSON_ALWAYS = ("connect preview",)
COMMANDS = dict(leaves(typer.main.get_command(app)))


@pytest.mark.parametrize("name", [name for name in COMMANDS if name not in (*SERVERS, *JSON_ALWAYS)])
def test_command_output_is_machine_readable(name: str) -> None:
    assert any("--json" in option.opts for option in COMMANDS[name].params)


@pytest.mark.parametrize("name", COMMANDS)
def test_help_has_an_example_and_no_unrelated_text(name: str) -> None:
    command = COMMANDS[name]
    if name != "demo":
        assert f"Example: {'echo' if name == 'produce' else f'ottla {name}'}" in command.help
    assert not [option for option in command.params if "completion" in option.name]


def test_all_commands_are_discovered() -> None:
    assert {"serve", "topics delete", "groups reset-offsets", "transactions fence"} <= COMMANDS.keys()
