"""Measure the installed Ottla against its peers, and write the table of docs/performance.md. See docs/benchmarks.md."""

from __future__ import annotations

import argparse
import hashlib
import itertools
import os
import platform
import re
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
import psutil

import ottla
from bench import results, streams
from bench.environments import REGISTRY, Environment
from bench.harness import JARS, ROOT, Case
from bench.measure import CASES
from bench.results import Measurement, Run, Setup
from ottla._native import build_info

PACKAGE: Final = Path(ottla.__file__).parent
PEER_PACKAGES: Final = {"confluent-kafka": None, "celery": "celery", "duckdb": "sql", "pyarrow": "iceberg"}
"""The peers that are Python packages, each with the extra in whose environment it runs."""
SMOKE_DATA: Final = ROOT / "bench/results/performance.json"


def _output(*command: object) -> str:
    done = subprocess.run([*map(str, command)], check=True, capture_output=True, text=True, cwd=ROOT)
    return (done.stdout or done.stderr).strip()


def _setup(scale: float) -> Setup:
    digest = hashlib.sha256()
    for path in sorted(each for each in PACKAGE.rglob("*") if each.suffix in (".py", ".so")):
        digest.update(path.read_bytes())
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    host = f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}"
    host += f", {psutil.virtual_memory().total / 2**30:.0f} GiB, Linux"
    quix = "from importlib.metadata import version; print(version('quixstreams'))"
    versions = {
        "Python": platform.python_version(),
        "Java": _output("java", "-version").split('"')[1],
        "Apache Kafka": next(JARS.glob("kafka-clients-*.jar")).stem.removeprefix("kafka-clients-"),
        "Redis": _output("redis-server", "--version").split("v=")[1].split()[0],
        "Quix Streams": _output(streams.QUIX_PYTHON, "-c", quix),
    }
    versions |= {package: Environment(extra).version_of(package) for package, extra in PEER_PACKAGES.items()}
    build = build_info()
    return Setup(f"{build['version']} ({build['profile']} build)", digest.hexdigest(), host, versions, scale)


def _files_that_differ(commit: str) -> list[str]:
    """Compare the installed Python files with a commit's. The extension does not record its commit."""
    listed = (line.split(maxsplit=3) for line in _output("git", "ls-tree", "-r", f"{commit}:python/ottla").splitlines())
    committed = {(name, blob) for _, _, blob, name in listed if name.endswith(".py")}
    paths = list(PACKAGE.rglob("*.py"))
    blobs = _output("git", "hash-object", "--no-filters", *paths).split()
    installed = {(str(path.relative_to(PACKAGE)), blob) for path, blob in zip(paths, blobs, strict=True)}
    return sorted({name for name, _ in committed ^ installed})


def _measure(cases: Sequence[Case], scale: float) -> Iterator[tuple[Case, Measurement | None]]:
    """Run the cases in order, each in its environment. A failed case yields `None`."""
    # Consecutive cases share a process if they can, and with it their warm servers.
    for environment, group in itertools.groupby(cases, lambda case: case.environment):
        yield from _measure_in(environment, list(group), scale)


def _measure_in(environment: Environment, cases: list[Case], scale: float) -> Iterator[tuple[Case, Measurement | None]]:
    reading, writing = os.pipe()
    command = [environment.python, "-m", "bench.measure", f"--scale={scale}", f"--pipe={writing}"]
    command += [case.name for case in cases]
    # In its own session, the process gets one signal for a Ctrl-C. A second one would interrupt its cleanup.
    process = subprocess.Popen(command, cwd=ROOT, pass_fds=[writing], start_new_session=True)
    os.close(writing)
    with process, open(reading, "rb") as pipe:
        try:
            for case in cases:
                line = pipe.readline() or b"null"  # the pipe ends early if the process has crashed
                yield case, msgspec.json.decode(line, type=Measurement | None)
        except BaseException:
            process.terminate()
            process.wait()
            raise


def _install_extras(wheel: Path) -> None:
    """Install every environment but the one without an extra, in which this process runs."""
    environments = {REGISTRY, *(case.environment for case in CASES.values())} - {Environment()}
    for environment in environments:
        environment.install(wheel.absolute())


def _render() -> None:
    for path, text in results.pages(ROOT).items():
        path.write_text(text)


def _start_run(options: argparse.Namespace, data: Path, *, is_published: bool) -> Run:
    """Return the run that `--only` continues, or a new one. Exits if the figures would be mislabeled."""
    setup = _setup(options.scale)
    for earlier in results.read(data):
        if options.only and earlier.setup == setup:
            return earlier
    commit = _output("git", "rev-parse", "--short=10", f"{options.commit}^{{commit}}")
    if is_published and build_info()["profile"] != "release":
        sys.exit(f"The installed Ottla is {setup.ottla}. Install a release build, or pass --draft.")
    if is_published and (differing := _files_that_differ(commit)):
        sys.exit(
            f"{len(differing)} installed files, such as {differing[0]}, are not those of commit {commit}. "
            "Name the wheel's commit with --commit, or pass --draft."
        )
    return Run(datetime.now(UTC).date().isoformat(), commit, setup, dict.fromkeys(options.only or CASES))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=CASES, metavar="CASE", help=f"repeat some of: {', '.join(CASES)}")
    parser.add_argument("--commit", default="HEAD", help="the commit from which the installed wheel was built")
    parser.add_argument("--draft", action="store_true", help="accept any build, and write only to bench/results")
    parser.add_argument("--scale", type=float, default=1.0, help="a draft with smaller loads and one round: try 0.02")
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--wheel", type=Path, help="the wheel that is installed here; `make bench` passes it")
    action.add_argument("--render", action="store_true", help="only rewrite the tables from the data file")
    options = parser.parse_args()
    if options.render:
        _render()
        return 0
    _install_extras(options.wheel)
    is_published = options.scale == 1 and not options.draft
    data = ROOT / results.DATA if is_published else SMOKE_DATA
    run = _start_run(options, data, is_published=is_published)
    results.pages(ROOT)  # missing markers must fail before the measurement
    for name in [name for name in os.environ if name.startswith("OTTLA_") or name == "PYTHONDONTWRITEBYTECODE"]:
        del os.environ[name]
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the servers exit with this process
    chosen = [case for name, case in CASES.items() if name in (options.only or CASES)]
    for case, found in _measure(chosen, options.scale):
        run.cases[case.name] = found
        results.write(run, data)
        if is_published:
            _render()
    print(results.table(run))
    if failed := [case.name for case in chosen if run.cases[case.name] is None]:
        print(f"Repeat the failed cases with: --only {' '.join(failed)}", file=sys.stderr)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
