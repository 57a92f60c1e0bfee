"""kombu's and Celery's own integration tests, from their source distributions, on Ottla and on Redis.

A test that fails on Ottla must not pass on Redis, or need a feature that `docs/celery.md` lists as absent.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import pytest

from ottla.testing.broker import BrokerProcess
from tests.systems.databases import Redis
from tests.systems.servers import TOOLS

pytestmark = pytest.mark.soak

PLUGINS: Final = ["pytest-rerunfailures==16.7", "pytest-timeout==2.4.0"]
CELERY_FILES: Final = ["tasks", "canvas", "group_chains", "inspect", "loader", "security", "serialization", "worker"]
"""The others test result backends, beat's schedules or Redis's sockets, or use no broker."""
ABSENT: Final = "Ottla's transport does not support priority=", "Ottla's transport does not support x-max-priority"
KOMBU_TESTS: Final = """
import os, kombu, pytest, ottla.celery
from t.integration import common

URL = os.environ["TEST_BROKER"]
DEAD = URL.partition(":")[0] + "://127.0.0.1:1"
connection = pytest.fixture(lambda: kombu.Connection(URL), name="connection")
invalid = pytest.fixture(lambda: kombu.Connection(DEAD), name="invalid_connection")
failover = pytest.fixture(lambda: kombu.Connection(f"{DEAD};{URL}"), name="failover_connection")
for name, tests in list(vars(common).items()):
    if name.startswith("Bas"):  # with the reruns of kombu's own subclasses
        globals()[f"test_{name}"] = pytest.mark.flaky(reruns=5, reruns_delay=2)(type(f"test_{name}", (tests,), {}))
"""


def source(package: str) -> Path:
    """Download and unpack the source distribution of the installed version, and the plugins that its tests need."""
    folder, pip = TOOLS / "celery", [sys.executable, "-m", "pip", "--quiet"]
    unpacked = folder / f"{package}-{version(package)}"
    if not unpacked.exists():
        subprocess.run(
            [*pip, "install", "--no-deps", "--upgrade", "--target", folder / "plugins", *PLUGINS], check=True
        )
        wanted = f"{package}=={version(package)}"
        subprocess.run([*pip, "download", "--no-deps", "--no-binary", package, "--dest", folder, wanted], check=True)
        with tarfile.open(f"{unpacked}.tar.gz") as archive:
            archive.extractall(folder, filter="data")
    return unpacked


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[Redis]:
    with Redis(tmp_path / "redis") as server:
        server.execute("CONFIG", "SET", "appendonly", "no")
        yield server


def run(directory: Path, broker: str, redis: Redis, arguments: list[str]) -> dict[str, str | None]:
    """Return each test that was not skipped, with its failure."""
    report = redis.directory / "report.xml"
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": str(TOOLS / "celery/plugins"),
        "REDIS_HOST": "127.0.0.1",
        "REDIS_PORT": str(redis.port),
        "TEST_BACKEND": redis.url,
        "TEST_BROKER": broker,
    }
    command = [sys.executable, "-m", "pytest", "-p", "pytest_timeout", "-p", "pytest_rerunfailures", "--timeout", "300"]
    command += ["-p", "celery.contrib.pytest", "-v", "--tb", "short", "--junitxml", str(report), *arguments]
    report.unlink(missing_ok=True)
    subprocess.run(command, cwd=directory, env=environment, check=False, timeout=3600)
    found: dict[str, str | None] = {}
    for case in ElementTree.parse(report).iter("testcase"):
        if case.find("skipped") is None:
            module, _, rest = case.attrib["classname"].removeprefix("t.integration.").partition(".")
            test = "::".join(filter(None, [f"t/integration/{module}.py", rest, case.attrib["name"]]))
            found[test] = next((one.text or "failed" for one in case if one.tag in ("error", "failure")), None)
    return found


@pytest.mark.parametrize(("package", "passed_min"), [("kombu", 43), ("celery", 320)])
def test_what_passes_on_redis_passes_on_ottla(package: str, passed_min: int, redis: Redis, tmp_path: Path) -> None:
    directory, files = source(package), CELERY_FILES
    if package == "kombu":
        (directory / "t/integration/test_common.py").write_text(KOMBU_TESTS)
        files = ["common"]
    with BrokerProcess(tmp_path / "ottla") as broker:
        url = f"ottla://{broker.bootstrap_servers}"
        ours = run(directory, url, redis, [f"t/integration/test_{name}.py" for name in files])
    failed = [test for test, text in ours.items() if text and not any(feature in text for feature in ABSENT)]
    baseline = run(directory, redis.url, redis, failed) if failed else {}
    assert [test for test in failed if baseline.get(test, "skipped") is None] == []
    assert list(ours.values()).count(None) >= passed_min
