"""The examples in docs/connect.md work as written."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.kit.operating import OTTLA

PAGE = (Path(__file__).parents[3] / "docs/connect.md").read_text()


def block(language: str, beginning: str) -> str:
    blocks = re.findall(r"(?s)```(\w*)\n(.*?)```", PAGE)
    (found,) = (text for name, text in blocks if name == language and beginning in text)
    return str(found)


def ottla(directory: Path, *words: str) -> str:
    command = [*OTTLA, "connect", *words]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=60, check=True).stdout


def test_a_custom_connector(tmp_path: Path) -> None:
    (tmp_path / "counter.py").write_text(block("python", "class Counter"))
    (tmp_path / "counter.yaml").write_text(block("yaml", "counter:Counter"))
    command, _, expected = block("", "$ ottla connect preview").partition("\n")
    assert ottla(tmp_path, *command.split()[3:]) == expected


def test_the_first_pipe(tmp_path: Path) -> None:
    (tmp_path / "lines.yaml").write_text(block("yaml", "FileStreamSource"))
    (tmp_path / "in.txt").write_text("hello\n")
    assert ottla(tmp_path, "validate", "lines.yaml") == "lines: valid\ncopy: valid\n"
    assert (
        ottla(tmp_path, "preview", "1", "lines.yaml", "--connector", "lines")
        == '{"topic":"lines","key":null,"value":"hello"}\n'
    )


def test_transforms_may_be_nested(tmp_path: Path) -> None:
    (tmp_path / "my_module.py").write_text("def change(record):\n    return record\n")
    (tmp_path / "orders.yaml").write_text(block("yaml", "SqlTransform"))
    assert ottla(tmp_path, "validate", "orders.yaml") == "orders: valid\n"


@pytest.mark.slow
@pytest.mark.parametrize("page", ["connect-sinks.md", "migrate.md"])
def test_the_examples_of_other_pages_are_valid(tmp_path: Path, page: str) -> None:
    examples = re.findall(r"(?s)```yaml\n(.*?)```", (Path(__file__).parents[3] / "docs" / page).read_text())
    (tmp_path / "all.yaml").write_text("connectors:" + "".join(text.partition("connectors:")[2] for text in examples))
    assert ottla(tmp_path, "validate", "all.yaml").count(": valid") == "".join(examples).count("connector.class") > 0
