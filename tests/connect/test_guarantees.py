"""Each built-in sink declares its guarantees, and each has a rig. Run this module to update the docs' table."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ottla.connect.plugins import Plugin, find, plugins
from tests.kit.rigs import rigs

PAGE = Path(__file__).parents[2] / "docs/connect-sinks.md"
TABLE = re.compile(r"\| sink \| settings \| guarantee .*?\n\n", re.DOTALL)
SINKS = [plugin for plugin in plugins() if plugin.kind == "sink" and plugin.place.startswith("ottla.")]


def table() -> str:
    """Omit the class names of other vendors, if they have the guarantees of the sink that they extend."""
    lines = ["| sink | settings | guarantee | what it cannot prevent |", "|---|---|---|---|"]
    for plugin in sorted(SINKS, key=lambda plugin: not plugin.name.startswith("ottla.")):
        sink = plugin.load()
        if plugin.name.startswith("ottla.") or "guarantees" in vars(sink):
            for each in sink.guarantees:
                cells = f"`{plugin.name.removeprefix('ottla.')}`", each.when or "default", each.delivery
                lines.append(f"| {' | '.join(cells)} | {each.cannot_prevent} |".replace("|  |", "| |"))
    return "\n".join([*lines, "", ""])


def test_the_docs_have_the_declared_guarantees() -> None:
    assert TABLE.findall(PAGE.read_text()) == [table()], "run python -m tests.connect.test_guarantees"


@pytest.mark.parametrize("plugin", SINKS, ids=lambda plugin: plugin.name)
def test_a_sink_has_a_rig_for_each_guarantee(plugin: Plugin) -> None:
    """A rig also counts for the other class names of its task."""
    sink = plugin.load()
    assert sink.guarantees, "declare the sink's guarantees"
    rigged = [(rig, find(rig.connector, "sink").load()) for rig in rigs()]
    tested = {rig.guarantee or own.guarantees[0] for rig, own in rigged if own.task_type is sink.task_type}
    assert tested >= set(sink.guarantees), "add a rig to tests/kit/rigs"


if __name__ == "__main__":
    PAGE.write_text(TABLE.sub(lambda _: table(), PAGE.read_text()))
