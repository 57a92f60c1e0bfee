"""Both CIs run the same steps, they and the nightly run together select every test, and a release depends on them."""

from __future__ import annotations

import fnmatch
import functools
import itertools
import os
import re
import shlex
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

ROOT = Path(__file__).parents[2]
SCRIPT = (ROOT / ".ci/run").read_text()
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
MARKERS = {line.partition(":")[0] for line in PROJECT["tool"]["pytest"]["ini_options"]["markers"]}
PUBLISHES = re.compile(r"skopeo copy|docker push|--push|'push': True|helm push|pypi-publish|gh release|actions/attest")


@functools.cache
def workflow(name: str) -> dict[Any, Any]:
    """YAML 1.1 reads the key `on` as `True`."""
    return yaml.safe_load((ROOT / f".github/workflows/{name}.yml").read_text())


def ci_steps() -> dict[str, list[str]]:
    """The arguments of make, by step of `.ci/run`."""
    return {name: shlex.split(words) for name, words in re.findall(r"(\S+)\) within \d+ make (.*?) ;;", SCRIPT)}


def nightly_targets() -> list[str]:
    return workflow("nightly")["jobs"]["make"]["strategy"]["matrix"]["target"]


@functools.cache
def commands(*arguments: str) -> set[str]:
    """The commands that make would run."""
    done = subprocess.run(
        ["make", "--dry-run", "--no-print-directory", "PYTHON=python3", *arguments],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"], "SOAK_SEED": "1"},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return set(done.stdout.replace("\\\n", " ").splitlines())


@dataclass(frozen=True)
class Selection:
    """The tests that one pytest command selects."""

    paths: list[Path]
    ignored: list[Path]
    expression: str

    @classmethod
    def parse(cls, command: str) -> Selection:
        words = ["", *shlex.split(command.partition("-m pytest")[2])]
        pairs = list(itertools.pairwise(words))
        return cls(
            [ROOT / word for option, word in pairs if word.startswith("tests") and option != "--ignore"] or [ROOT],
            [ROOT / word for option, word in pairs if option == "--ignore"],
            next((word for option, word in pairs if option == "-m"), "True"),
        )

    def has_file(self, file: Path) -> bool:
        places = {file, *file.parents}
        return not places.isdisjoint(self.paths) and places.isdisjoint(self.ignored)

    def has_markers(self, markers: set[str]) -> bool:
        return eval(self.expression, {name: name in markers for name in MARKERS})


def needed_by(jobs: dict[str, Any], name: str) -> Iterator[str]:
    """The jobs that must succeed before one starts."""
    needs = jobs[name].get("needs", [])
    for other in [needs] if isinstance(needs, str) else needs:
        yield other
        yield from needed_by(jobs, other)


def test_github_runs_every_step_of_the_script_and_nothing_else() -> None:
    (job,) = workflow("ci")["jobs"].values()
    (listed,) = re.findall(r"^STEPS=\((.*)\)", SCRIPT, re.MULTILINE)
    assert job["strategy"]["matrix"] == {"target": listed.split()}
    assert [step for step in job["steps"] if "run" in step] == [{"run": ".ci/run ${{ matrix.target }}"}]
    assert not {"env", "if", "continue-on-error"} & {*job, *workflow("ci")}
    assert {name: words[0] for name, words in ci_steps().items()} == {name: name for name in listed.split()}


def run_script(clone: Path, *steps: str) -> list[str]:
    """Run `.ci/run` with tools that only record their arguments, and return those calls."""
    shutil.copytree(ROOT / ".ci", clone / ".ci")
    tools, calls = clone / "tools", clone / "calls"
    tools.mkdir()
    for name in ("make", "apt-get", "cargo", "python3.11"):
        (tools / name).write_text(f'#!/bin/sh\necho {name} "$@" $PYTEST_ADDOPTS >> {calls}\n')
        (tools / name).chmod(0o755)
    variables = {"PATH": f"{tools}:{os.environ['PATH']}", "HOME": str(clone)}
    subprocess.run([clone / ".ci/run", *steps], env=variables, capture_output=True, check=True)
    return [call for call in calls.read_text().splitlines() if call.startswith(("make", "apt-get"))]


@pytest.mark.parametrize("steps", [(), ("check", "test", "run")], ids=["all steps", "in another order"])
def test_ci_starts_from_nothing_with_the_commands_of_the_readme(tmp_path: Path, steps: tuple[str, ...]) -> None:
    readme = re.findall(r"^(make \w+) +#", (ROOT / "README.md").read_text(), re.MULTILINE)
    assert readme == ["make run", "make test"]
    assert run_script(tmp_path, *steps)[:3] == ["make clean-installed", *readme]


def test_the_commands_of_the_readme_install_only_the_group_test() -> None:
    installed = re.findall(r"--group (\w+)", "\n".join(commands("--always-make", "run", "test")))
    assert set(installed) == {"test"}


def test_every_job_that_runs_tests_has_the_same_container() -> None:
    jobs = workflow("ci")["jobs"]["make"], workflow("nightly")["jobs"]["make"], workflow("release")["jobs"]["upgrade"]
    for job in jobs:
        assert job["container"] == jobs[0]["container"]
        assert "./.github/actions/setup" in [step.get("uses") for step in job["steps"]]


def test_the_nightly_run_has_all_of_soak_and_fuzzing() -> None:
    assert "schedule" in workflow("nightly")[True]
    (parts,) = (line.partition("--keep-going")[2].split() for line in commands("soak") if "--keep-going" in line)
    assert {*parts, "fuzz"} <= set(nightly_targets())


def test_every_test_is_selected_by_ci_or_by_the_nightly_run() -> None:
    """Collecting takes too long, so each file is tried with every combination of the markers that it names."""
    lines = commands(*nightly_targets()).union(*(commands(*words) for words in ci_steps().values()))
    # The tests of `make coverage` may fail.
    selections = [Selection.parse(line) for line in lines if re.search("-m pytest(?!.*(--cov|--collect-only))", line)]
    unselected = []
    for file in (ROOT / "tests").rglob("test_*.py"):
        named = {"soak", *re.findall(r"mark\.(\w+)", file.read_text())} & MARKERS  # a fixture can add `soak`
        candidates = [selection for selection in selections if selection.has_file(file)]
        unselected += [
            (str(file.relative_to(ROOT)), markers)
            for count in range(len(named) + 1)
            for markers in itertools.combinations(named, count)
            if not any(selection.has_markers(set(markers)) for selection in candidates)
        ]
    assert not unselected


def test_nothing_is_published_before_ci_and_every_other_check_have_passed() -> None:
    jobs = workflow("release")["jobs"]
    publishing = {name for name, job in jobs.items() if PUBLISHES.search(str(job))}
    checks = jobs.keys() - publishing
    assert publishing >= {"pypi", "release"}
    assert "./.github/workflows/ci.yml" in [jobs[name].get("uses") for name in checks]
    assert "workflow_call" in workflow("ci")[True]
    for name in publishing:
        assert checks <= set(needed_by(jobs, name)), name
    for name in checks:
        assert "write" not in jobs[name].get("permissions", {}).values(), name
    for name, job in jobs.items():
        assert not {"if", "continue-on-error"} & job.keys(), name


def test_a_release_downloads_only_artifacts_that_an_earlier_job_uploads() -> None:
    jobs = workflow("release")["jobs"]

    def uploads(job: dict[str, Any]) -> Iterator[str]:
        for inner in workflow(Path(job["uses"]).stem)["jobs"].values() if "uses" in job else [job]:
            for step in inner.get("steps", []):
                if "upload-artifact" in step.get("uses", ""):
                    yield step["with"]["name"]

    for name, job in jobs.items():
        uploaded = [artifact for other in needed_by(jobs, name) for artifact in uploads(jobs[other])]
        for step in job.get("steps", []):
            if "download-artifact" in step.get("uses", ""):
                for pattern in (step["with"].get("name") or step["with"]["pattern"]).strip("{}").split(","):
                    assert fnmatch.filter(uploaded, pattern), f"{name} downloads {pattern}"


@pytest.mark.parametrize(("version", "status"), [(PROJECT["project"]["version"], 0), ("0.0.1", 1)])
def test_only_the_tag_of_the_current_version_passes_the_version_check(version: str, status: int) -> None:
    done = subprocess.run([ROOT / "scripts/check-version.sh", version], capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    for file in ("pyproject.toml", "Cargo.toml", "Cargo.lock", "Chart.yaml", "CHANGELOG.md"):
        assert (file in done.stderr) == bool(status)


def test_the_page_on_pypi_installs_from_pypi_and_has_no_relative_link(tmp_path: Path) -> None:
    for name in ("README.md", "pyproject.toml"):
        (tmp_path / name).write_text((ROOT / name).read_text())
    variables = {"GITHUB_SERVER_URL": "https://example.org", "GITHUB_REPOSITORY": "a/b", "GITHUB_SHA": "c"}
    subprocess.run(["sh", ROOT / ".github/pypi-metadata.sh"], cwd=tmp_path, env=os.environ | variables, check=True)
    page, project = (tmp_path / "README.md").read_text(), tomllib.loads((tmp_path / "pyproject.toml").read_text())
    assert "pip install 'ottla[dev,sql]'" in page
    assert not re.search(r"pip install '?\.|not on a package index|\]\((?!https://|#)", page)
    assert project["project"]["urls"]["Source"] == "https://example.org/a/b"
