"""The examples of docs/client.md, docs/other-clients.md and docs/queues.md run and print what they say."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.testing.broker import EmbeddedBroker

NAMES = ("queues.md", "client.md", "other-clients.md")
PAGE = "".join((Path(__file__).parents[3] / "docs" / name).read_text() for name in NAMES)
EXAMPLES = re.findall(r"(?s)^## ([^\n]+)|```python\n(.*?)```", PAGE, re.MULTILINE)


def examples() -> Iterator[object]:
    heading = "the first one"
    for new_heading, code in EXAMPLES:
        heading = new_heading or heading
        if code:
            yield pytest.param(code, id=f"{heading}, line {PAGE[: PAGE.index(code)].count(chr(10)) + 1}")


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with EmbeddedBroker(tmp_path_factory.mktemp("page") / "d") as broker:
        broker.admin.queues.create("emails")  # the command with which queues.md starts
        yield broker.bootstrap_servers


@pytest.mark.parametrize("code", list(examples()))
def test_example(servers: str, code: str, capsys: pytest.CaptureFixture[str]) -> None:
    expected = re.findall(r"# > (.*)", code)
    exec(compile(code.replace("localhost:9092", servers), "docs/client.md", "exec"), {"__name__": "__main__"})
    assert capsys.readouterr().out.splitlines() == expected
