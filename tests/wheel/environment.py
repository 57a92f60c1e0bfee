"""A virtual environment that holds the wheel and exactly the packages that a test requests."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.metadata import distributions
from pathlib import Path

from packaging.specifiers import SpecifierSet

from tests.kit.waiting import wait_until

ROOT = Path(__file__).parents[2]
UV = Path(sys.executable).with_name("uv")
TIMEOUT_S = 480
"""Long enough for `make test-arm` on a busy host: emulation makes a command about ten times slower."""


@dataclass(frozen=True)
class Variant:
    """An interpreter, and which versions of the dependencies uv chooses."""

    python: Path
    resolution: str

    @property
    def version(self) -> tuple[int, ...]:
        """The major and minor version of the interpreter."""
        output = subprocess.check_output([self.python, "-c", "import sys; print(*sys.version_info[:2])"])
        return tuple(map(int, output.split()))

    def __str__(self) -> str:
        return f"{self.python.parents[1].name.removeprefix('python-')},{self.resolution.partition('-')[0]}"


class Environment:
    def __init__(self, variant: Variant, wheel: Path, path: Path) -> None:
        self._variant, self._wheel, self._path = variant, wheel.absolute(), path
        self._holds: tuple[object, ...] | None = None
        self.directory = path
        """Where commands run."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
        # In the common folder, a nested pytest would spend minutes on deleting the files of earlier runs.
        self.variables = inherited | {"PATH": f"{path / 'bin'}:{os.defpath}", "PYTEST_DEBUG_TEMPROOT": str(path)}
        self._uv("venv", "--no-project", "--python", variant.python.absolute(), path)

    def _uv(self, *words: object) -> None:
        variables = os.environ | {"CFLAGS": "-O0"}  # for gssapi on Linux and pyiceberg on 3.15, which have no wheels
        ran = subprocess.run([UV, *map(str, words)], env=variables, capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stderr

    def install(self, extra: str | None = None, *packages: str) -> None:
        """Install the wheel with an extra, several with commas or none, and these packages. Remove everything else."""
        if self._holds == (wanted := (extra, *packages)):
            return
        self._holds = None
        words: list[object] = ["--python", self._path, "--exact", "--resolution", self._variant.resolution]
        if self._variant.resolution != "highest":  # uv picks the lowest versions only for direct requirements
            words += ["--upgrade", "--requirements", ROOT / "pyproject.toml"]
            words += [f"--extra={name}" for name in (extra or "").split(",") if name]
        self._uv("pip", "install", *words, f"ottla[{extra or ''}] @ {self._wheel.as_uri()}", *packages)
        assert not (rejected := self._rejected_by_pip()), f"pip would not install these on {self._variant}: {rejected}"
        self._holds = wanted

    def _rejected_by_pip(self) -> list[str]:
        """The installed packages whose `Requires-Python` excludes this interpreter. uv ignores its upper bound."""
        (packages,) = self._path.glob("lib/python3.*/site-packages")
        python = packages.parent.name.removeprefix("python") + ".99"  # lower bounds are uv's to check
        return [
            f"{package.name} {package.version}"
            for package in distributions(path=[str(packages)])
            if python not in SpecifierSet(package.metadata.get("Requires-Python", ""))
        ]

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def run(self, script: str, *, status: int | None = 0) -> str:
        """Run a shell script, and return both output streams. It must end with `status`, and without a traceback."""
        with self._started(script) as (process, output):
            process.wait(TIMEOUT_S)
        assert status in (None, process.returncode), f"exit status {process.returncode}:\n{output.read_text()}"
        return output.read_text()

    @contextmanager
    def serving(self, command: str, ready: str = "listening on") -> Iterator[list[str]]:
        """Run a server for the block. Yields its lines up to the one with `ready`, the last one first."""
        with self._started(f"exec {command}") as (process, output):
            wait_until(lambda: ready in output.read_text() or process.poll() is not None, output.read_text)
            lines = output.read_text().splitlines()
            found = [place for place, line in enumerate(lines) if ready in line]
            assert found, "\n".join(lines)
            yield lines[found[0] :: -1]
            process.terminate()
            process.wait(TIMEOUT_S)

    @contextmanager
    def _started(self, script: str) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
        output = self.directory / f"output-{len(list(self.directory.glob('output-*')))}.log"
        with (
            output.open("w") as log,
            subprocess.Popen(
                ["bash", "-e", "-o", "pipefail", "-c", script],
                cwd=self.directory,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            ) as process,
        ):
            try:
                yield process, output
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        assert "Traceback" not in output.read_text(), output.read_text()
