"""The README's examples run as they are written."""

from __future__ import annotations

import re
from itertools import permutations

import pytest

from tests.kit.plugin import SINK_EXAMPLE
from tests.kit.ports import free_port
from tests.wheel.environment import ROOT, Environment

README = (ROOT / "README.md").read_text()
MAKE, INSTALL, FIRST_RECORD = re.findall(r"```sh\n(.*?)```", README, re.DOTALL)
*PROGRAMS, PYTEST, ASYNCIO = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
(SESSION,) = re.findall(r"```console\n(.*?)```", README, re.DOTALL)


@pytest.mark.oldest_and_newest
def test_the_event_the_job_and_the_query_print_what_is_shown(installed: Environment) -> None:
    assert "pip install '.[dev,sql]'" in INSTALL
    installed.install("dev,sql")
    for program in PROGRAMS:
        installed.write(program.split()[1], program)  # the first line is a comment with the file's name
    installed.variables["PYTHONUNBUFFERED"] = "1"
    *commands, (worker, receipts) = re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", SESSION, re.MULTILINE)
    with installed.serving("ottla dev --port 0", ready="Ctrl-C") as lines:
        (export,) = [line for line in lines if line.startswith("export ")]
        for command, shown in commands:
            assert installed.run(f"{export}\n{command}") == shown
        run = worker.partition("#")[0]
        until_done = "until [ $(grep -o receipt jobs | wc -l) = 2 ]; do kill -0 %1; sleep 0.2; done"
        output = installed.run(f"{export}\ntouch jobs\n{run} > jobs &\n{until_done}\nkill %1\nwait %1\ncat jobs")
    # The jobs run concurrently, and `print` writes its line break separately.
    assert output.replace("\n", "") in map("".join, permutations(receipts.splitlines()))


@pytest.mark.lowest_on_each_python
def test_the_first_record_is_read_back(installed: Environment) -> None:
    assert "`pip install .` is enough" in README
    port = free_port()
    wait = "until grep -qs ^broker log; do kill -0 %1 || exit 1; sleep 0.2; done"
    script = re.sub("^ottla dev &.*", f"ottla dev --port {port} > log &\n{wait}", FIRST_RECORD)
    output = installed.run(f"export OTTLA_BOOTSTRAP_SERVER=localhost:{port}\n{script}\nkill %1\nwait %1")
    assert "hello" in output.splitlines()


def test_the_asyncio_example_prints_its_record(installed: Environment) -> None:
    installed.write("example.py", ASYNCIO)
    assert installed.run("python -W error example.py") == "0 b'hello from Python'\n"


@pytest.mark.oldest_and_newest
def test_a_custom_sink_can_run_the_contract(installed: Environment) -> None:
    installed.install("connect", "pytest>=8")
    installed.write("test_my_sink.py", SINK_EXAMPLE)
    assert "1 passed" in installed.run(
        "pytest -q -p no:cacheprovider test_my_sink.py -k kill-all && rm test_my_sink.py"
    )


def test_pytest_finds_the_plugin(installed: Environment) -> None:
    installed.install(None, "pytest>=8")
    installed.write("test_readme.py", PYTEST)
    installed.write(
        "test_three_lines.py",
        "def test_a_new_topic_is_empty(ottla_broker, ottla_topic):\n"
        "    assert ottla_broker.bootstrap_servers.startswith('127.0.0.1:')\n"
        "    ottla_broker.assert_records(ottla_topic, [])\n",
    )
    assert "2 passed" in installed.run("pytest")
