"""Check a manylinux wheel before it is published: its platform, its ABI, its metadata and its files.

Usage: python scripts/check_wheel.py WHEEL
"""

from __future__ import annotations

import re
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
GLIBC_TAG = re.compile(r"manylinux_2_(\d+)_")


def run(tool: str, *words: object) -> str:
    command = [Path(sys.executable).with_name(tool), *map(str, words)]
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    print(f"$ {tool}", *words, f"\n{ran.stdout.strip()}", flush=True)
    if ran.returncode:
        sys.exit(ran.returncode)
    return " ".join(ran.stdout.split())


def problems(wheel: Path) -> Iterator[str]:
    # `auditwheel show` succeeds whatever it finds.
    report = run("auditwheel", "show", wheel).partition("consistent with the following platform tag:")[2].split()
    needed, claimed = GLIBC_TAG.search(report[0] if report else ""), GLIBC_TAG.search(wheel.name)
    if not needed or not claimed or int(needed[1]) > int(claimed[1]):
        yield "auditwheel does not confirm the platform tag"
    run("abi3audit", "--strict", "--summary", wheel)
    run("twine", "check", "--strict", wheel)

    with zipfile.ZipFile(wheel) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
    tracked = subprocess.check_output(["git", "ls-files"], cwd=ROOT / "python", text=True).splitlines()
    package = {name for name in files if ".dist-info/" not in name}
    for name in sorted(package ^ {*tracked, "ottla/_native.abi3.so"}):
        yield f"{name} is {'not in Git' if name in package else 'missing'}"
    for name in ("LICENSE", "LICENSE-THIRD-PARTY"):
        if not any(path.endswith(f".dist-info/licenses/{name}") for path in files):
            yield f"{name} is missing"
    for path in (f"{ROOT}/rust/ottla-python", f"{Path.home()}/.cargo/", f"{Path.home()}/.rustup/"):
        yield from (f"{name} contains the path {path}" for name, content in files.items() if path.encode() in content)


if __name__ == "__main__":
    (argument,) = sys.argv[1:]
    sys.exit("\n".join(f"{argument}: {problem}" for problem in problems(Path(argument))) or 0)
