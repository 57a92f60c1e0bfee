"""The examples of docs/schemas.md and docs/sql.md run and print what they say."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from ottla.testing.embedded import EmbeddedBroker
from tests.kit.operating import OTTLA

PAGES = "".join((Path(__file__).parents[3] / "docs" / name).read_text() for name in ("schemas.md", "sql.md"))
EXAMPLES = re.findall(r"(?s)```python\n(.*?)```", PAGES)


@pytest.mark.parametrize("code", EXAMPLES, ids=range(len(EXAMPLES)))
def test_example(
    broker: EmbeddedBroker, code: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "example", module := ModuleType("example"))
    local = code.replace("localhost:9092", broker.bootstrap_servers).replace(
        "http://localhost:8081", broker.registry_url
    )
    with broker.as_default():
        exec(compile(local, "example", "exec"), vars(module))
    assert capsys.readouterr().out.splitlines() == re.findall(r"# > (.*)", code)


@pytest.mark.slow
def test_commands(broker: EmbeddedBroker) -> None:
    lines = "".join(re.findall(r"(?s)```console\n(.*?)```", PAGES)).splitlines()
    script = [f'ottla() {{ {shlex.join(map(str, OTTLA))} "$@"; }}', *(line[2:] for line in lines if line[0] == "$")]
    environment = os.environ | {"OTTLA_BOOTSTRAP_SERVER": broker.bootstrap_servers}
    printed = subprocess.check_output(["bash", "-ec", "\n".join(script)], env=environment, text=True, timeout=300)
    assert printed.splitlines() == [line for line in lines if line[0] != "$"]
