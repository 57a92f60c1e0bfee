"""kombu's and Celery's own integration tests, from their source distributions, on Ottla and on Redis.

A test that passes on Redis must pass on Ottla, or need a feature that `docs/celery.md` lists as absent.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from typing import Final

import pytest

from ottla.testing.broker import BrokerProcess
from tests.systems.databases import Redis
from tests.systems.servers import TOOLS

pytestmark = pytest.mark.soak

NEEDED: Final = ["pytest-rerunfailures==16.7", "pytest-timeout==2.4.0", "django==5.2.*", "asgiref", "sqlparse"]
"""What the suites import. This Django runs on every Python that Ottla supports."""
SHARDS: Final = 6
"""Celery's tests mostly wait, for almost an hour in all. Each shard has its own servers."""
ABSENT: Final = "Ottla's transport does not support priority=", "Ottla's transport does not support x-max-priority"
ONLY_FOR_REDIS: Final = "t/integration/test_connection_recovery.py::"
"""These skip for any other URL. They freeze the socket of a pending BRPOP command."""
NOT_IMPORTABLE: Final = "test_backend.py", "test_database_backend.py"
"""They test the result backends for Azure and SQLAlchemy, and send no task."""
KOMBU_TESTS: Final = """
import os, kombu, pytest, ottla.celery
from t.integration import common

URL = os.environ["TEST_BROKER"]
DEAD = URL.partition(":")[0] + "://127.0.0.1:1"
connection = pytest.fixture(lambda: kombu.Connection(URL), name="connection")
invalid = pytest.fixture(lambda: kombu.Connection(DEAD), name="invalid_connection")
failover = pytest.fixture(lambda: kombu.Connection(f"{DEAD};{URL}"), name="failover_connection")
common.BasePriority.PRIORITY_ORDER = "desc"  # as in kombu's subclass for Redis
for name, tests in list(vars(common).items()):
    if name.startswith("Bas"):  # with the reruns of kombu's own subclasses
        globals()[f"test_{name}"] = pytest.mark.flaky(reruns=5, reruns_delay=2)(type(f"test_{name}", (tests,), {}))
"""
"""kombu's other files each test one transport, by subclassing these classes and by that transport's own options."""
SHARD_PLUGIN: Final = """
import json, os, pathlib

outcomes = {}

def pytest_collection_modifyitems(items):
    items[:] = items[int(os.environ["SHARD"]) :: int(os.environ["SHARDS"])]
    outcomes.update((item.nodeid, "failed: it did not finish") for item in items)

def pytest_runtest_logstart(nodeid):  # also before a rerun
    outcomes[nodeid] = "passed"

def pytest_runtest_logreport(report):
    if not report.passed and outcomes[report.nodeid] == "passed":
        kind = "xfailed" if hasattr(report, "wasxfail") else report.outcome
        outcomes[report.nodeid] = f"{kind}: {report.longrepr}"

def pytest_sessionfinish():
    pathlib.Path(__file__).with_name("outcomes.json").write_text(json.dumps(outcomes, indent=1))
"""


def source(package: str) -> Path:
    """Download and unpack the source distribution of the installed version, and what its tests need."""
    folder, pip = TOOLS / "celery", [sys.executable, "-m", "pip", "--quiet"]
    unpacked = folder / f"{package}-{version(package)}"
    if not unpacked.exists():
        subprocess.run([*pip, "install", "--no-deps", "--upgrade", "--target", folder / "lib", *NEEDED], check=True)
        wanted = f"{package}=={version(package)}"
        subprocess.run([*pip, "download", "--no-deps", "--no-binary", package, "--dest", folder, wanted], check=True)
        with tarfile.open(f"{unpacked}.tar.gz") as archive:
            archive.extractall(folder, filter="data")
    return unpacked


def run(suite: Path, tests: list[str], directory: Path, *, on_ottla: bool, shards: int) -> dict[str, str]:
    """Return each test's outcome: `passed`, or `failed`, `skipped` or `xfailed` with a colon and the reason."""

    def run_shard(shard: int) -> dict[str, str]:
        (own := directory / str(shard)).mkdir(parents=True)
        (own / "shard_plugin.py").write_text(SHARD_PLUGIN)
        with ExitStack() as stack:
            redis = stack.enter_context(Redis(own / "redis"))
            redis.execute("CONFIG", "SET", "appendonly", "no")
            broker = stack.enter_context(BrokerProcess(own / "ottla")) if on_ottla else None
            paths = [str(own), str(TOOLS / "celery/lib"), *filter(None, [os.environ.get("PYTHONPATH")])]
            environment = os.environ | {
                "C_FORCE_ROOT": "1",
                "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "PYTHONPATH": os.pathsep.join(paths),
                "REDIS_HOST": "127.0.0.1",
                "REDIS_PORT": str(redis.port),
                "SHARD": str(shard),
                "SHARDS": str(shards),
                "TEST_BACKEND": f"{redis.url}/0",
                "TEST_BROKER": f"{redis.url}/0" if broker is None else f"ottla://{broker.bootstrap_servers}",
                "WORKER_LOGLEVEL": "INFO",  # two tests read the worker's log
            }
            command = [sys.executable, "-m", "pytest", "-v", "--tb=short", "--timeout=300", f"--basetemp={own}/tmp"]
            for plugin in "pytest_timeout", "pytest_rerunfailures", "celery.contrib.pytest", "shard_plugin":
                command += ["-p", plugin]
            command += [f"--ignore=t/integration/{name}" for name in NOT_IMPORTABLE]
            log = stack.enter_context((own / "pytest.log").open("w"))
            done = subprocess.run([*command, *tests], cwd=suite, env=environment, stdout=log, check=False, timeout=1800)
        assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), f"see {log.name}"
        return dict(json.loads((own / "outcomes.json").read_text()))

    with ThreadPoolExecutor(shards) as threads:
        outcomes = {test: text for found in threads.map(run_shard, range(shards)) for test, text in found.items()}
    print(directory.name, dict(Counter(text.partition(":")[0] for text in outcomes.values())))
    return outcomes


@pytest.mark.parametrize(("package", "passed_min"), [("kombu", 43), ("celery", 320)])
def test_what_passes_on_redis_passes_on_ottla(package: str, passed_min: int, tmp_path: Path) -> None:
    suite, tests, shards = source(package), ["t/integration"], SHARDS
    if package == "kombu":
        tests, shards = ["t/integration/test_common.py"], 1
        (suite / tests[0]).write_text(KOMBU_TESTS)
    ours = run(suite, tests, tmp_path / "ottla", on_ottla=True, shards=shards)
    baseline = run(suite, tests, tmp_path / "redis", on_ottla=False, shards=shards)

    def worse() -> list[str]:
        """Return the tests that pass only on Redis. A skip or an expected failure does not excuse one."""
        differing = [test for test, text in baseline.items() if text == "passed" != ours[test]]
        supported = [test for test in differing if not any(feature in ours[test] for feature in ABSENT)]
        return [test for test in supported if not test.startswith(ONLY_FOR_REDIS)]

    if again := worse():  # the deadlines of Celery's tests assume that no other shard takes the processors
        print("run again, alone:", *again, sep="\n")
        ours |= run(suite, again, tmp_path / "ottla-alone", on_ottla=True, shards=1)
    assert {test: ours[test] for test in worse()} == {}
    assert list(ours.values()).count("passed") >= passed_min
    assert list(baseline.values()).count("passed") >= 0.9 * passed_min, "the baseline is broken"
