"""Wheels for tests that must not compile Rust."""

from __future__ import annotations

import sysconfig
import tomllib
import zipfile
from pathlib import Path


def pack_wheel(tree: Path, directory: Path) -> Path:
    """Pack the Python sources of a working tree and the extension that is built there into a wheel in `directory`."""
    project = tomllib.loads((tree / "pyproject.toml").read_text())["project"]
    name, tag = f"ottla-{project['version']}", "cp311-abi3-" + sysconfig.get_platform().replace("-", "_")
    metadata = ["Metadata-Version: 2.1", "Name: ottla", f"Version: {project['version']}"]
    metadata += [f"Requires-Dist: {required}" for required in project["dependencies"]]
    for extra, requirements in project["optional-dependencies"].items():
        metadata.append(f"Provides-Extra: {extra}")
        for requirement, _, marker in (text.partition(";") for text in requirements):
            metadata.append(f"Requires-Dist: {requirement}; {f'({marker}) and ' if marker else ''}extra == '{extra}'")
    texts = {
        "METADATA": "\n".join(metadata),
        "WHEEL": f"Wheel-Version: 1.0\nGenerator: tests\nRoot-Is-Purelib: false\nTag: {tag}",
        "entry_points.txt": f"[console_scripts]\nottla = {project['scripts']['ottla']}",
    }
    directory.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(path := directory / f"{name}-{tag}.whl", "w") as wheel:
        for file in sorted((tree / "python").rglob("*")):
            if file.is_file() and file.suffix != ".pyc":
                wheel.write(file, file.relative_to(tree / "python"))
        for file_name, text in texts.items():
            wheel.writestr(f"{name}.dist-info/{file_name}", text + "\n")
        record = f"{name}.dist-info/RECORD"
        wheel.writestr(record, "".join(f"{entry},,\n" for entry in (*wheel.namelist(), record)))
    return path
