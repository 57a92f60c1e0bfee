"""Programs in other languages that check their client and print a line for each check: name, tab, outcome."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from ottla.testing.broker import BrokerProcess

HERE = Path(__file__).parent
TOOLS = HERE.parents[1] / ".tools"
JAVA = [
    "java",
    "-Xmx256m",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=off",
    "-cp",
    f"{TOOLS}/java/classes:{TOOLS}/java/lib/*",
]
GO = TOOLS / "go-programs"
SKIPPED_GO_TESTS = "SCRAM"
"""Tests of SASL."""


def run(*command: str | Path, timeout_s: float = 180) -> dict[str, str]:
    """Run a battery to its end and return the outcome of every check."""
    result = subprocess.run(
        list(map(str, command)),
        env=os.environ | {"NODE_PATH": f"{TOOLS}/js/node_modules"},
        stdout=subprocess.PIPE,
        text=True,
        timeout=timeout_s,
        check=False,
    )
    outcomes = dict(line.split("\t", 1) for line in result.stdout.splitlines() if "\t" in line)
    assert result.returncode == 0, f"exit status {result.returncode} after {list(outcomes)}"
    return outcomes


def survive(
    broker: BrokerProcess, *command: str | Path, timeout_s: float = 150, fault: Callable[[], None] | None = None
) -> str:
    """Run a battery that prints "now" when the broker must be killed and restarted. Return its single outcome.

    Args:
        fault: What to do at "now" instead.
    """
    with subprocess.Popen(
        [*map(str, command), broker.bootstrap_servers, "survive"],
        env=os.environ | {"NODE_PATH": f"{TOOLS}/js/node_modules"},
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        guard = threading.Timer(timeout_s, process.kill)
        guard.start()
        outcome = "no outcome"
        try:
            assert process.stdout is not None
            for line in process.stdout:
                if line.strip() == "now" and fault is not None:
                    fault()
                elif line.strip() == "now":
                    broker.kill()
                    broker.start()
                elif "\t" in line:
                    outcome = line.split("\t", 1)[1].strip()
        finally:
            guard.cancel()
            process.kill()
    return outcome


def in_go_module(*command: str) -> str:
    result = subprocess.run(
        command, cwd=HERE / "go", capture_output=True, text=True, check=True, env=os.environ | {"PATH": go_path()}
    )
    return result.stdout.strip()


def go_path() -> str:
    return f"{HERE.parents[1]}/.tools/go/bin:{os.environ['PATH']}"


def java_client_version() -> str:
    return next((TOOLS / "java" / "lib").glob("kafka-clients-*.jar")).stem.removeprefix("kafka-clients-")
