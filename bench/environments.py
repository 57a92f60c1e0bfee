"""One environment for each extra, so that no case profits from a library that its users would not have."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
UV: Final = ROOT / ".venv/bin/uv"


@dataclass(frozen=True)
class Environment:
    """The wheel with at most one extra, and the dependency group `bench`, which has the peers' clients."""

    extra: str | None = None

    @property
    def directory(self) -> Path:
        return ROOT / ".tools/bench" / (self.extra or "base")

    @property
    def python(self) -> Path:
        return self.directory / "bin/python"

    @property
    def ottla(self) -> Path:
        return self.directory / "bin/ottla"

    def install(self, wheel: Path) -> None:
        """Replace the environment by a new one. Raises CalledProcessError if uv fails."""
        create = [UV, "venv", "--quiet", "--clear", "--python", UV.with_name("python"), self.directory]
        subprocess.run(create, check=True)
        install = [UV, "pip", "install", "--quiet", "--python", self.directory, "--compile-bytecode"]
        packages = ["--constraint", "constraints.txt", "--group", "bench", f"{wheel}[{self.extra or ''}]"]
        subprocess.run([*install, *packages], check=True, cwd=ROOT)

    def version_of(self, package: str) -> str:
        code = f"from importlib.metadata import version; print(version({package!r}))"
        return subprocess.check_output([self.python, "-c", code], text=True).strip()


REGISTRY: Final = Environment("registry")
"""The schema registry is a server, so the programs that use it do not have its extra."""
