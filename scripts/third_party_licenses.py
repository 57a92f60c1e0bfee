"""Print the licenses of the crates that the extension links, on any platform. Their terms require them in a binary.

Usage: python scripts/third_party_licenses.py > LICENSE-THIRD-PARTY
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

NOTICE_FILE = re.compile(r"(LICEN[CS]E|COPYING|COPYRIGHT|NOTICE)", re.IGNORECASE)
NOT_CHOSEN = ("GNU GENERAL PUBLIC LICENSE", "Mozilla Public License")
"""Alternatives that zstd and slog offer. deny.toml rejects a crate that has no permissive license."""
TARGETS = [
    f"--target={processor}-{system}"
    for processor in ("x86_64", "aarch64")
    for system in ("unknown-linux-gnu", "unknown-linux-musl", "apple-darwin")
]
HEADER = """\
Ottla's extension module contains Rust's standard library (MIT OR Apache-2.0) and the crates below. Where a crate offers
a choice of licenses, Ottla uses it under a permissive one. The licenses of the console's scripts are in
ottla/console/static/LICENSES.txt.
"""


def cargo(*words: str) -> str:
    return subprocess.run(["cargo", *words, "--locked"], stdout=subprocess.PIPE, text=True, check=True).stdout


def main() -> None:
    tree = cargo("tree", "--package=ottla-python", "--edges=normal,no-proc-macro", "--prefix=none", *TARGETS)
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    crates: list[str] = []
    users_by_text: dict[str, list[str]] = defaultdict(list)
    for package in json.loads(cargo("metadata", "--format-version=1"))["packages"]:
        name = f"{package['name']} v{package['version']}"
        if name not in linked or package["source"] is None:
            continue
        authors = ", ".join(author.partition(" <")[0] for author in package["authors"])
        crates.append("; ".join(filter(None, [f"{name}: {package['license']}", authors, package["repository"]])))
        root = Path(package["manifest_path"]).parent
        for path in sorted(root.rglob("*")):  # also finds the licenses of bundled C code
            if path.is_file() and NOTICE_FILE.match(path.name):
                text = path.read_text("utf-8").strip()
                if not text.startswith(NOT_CHOSEN):
                    users_by_text[text].append(f"{name}: {path.relative_to(root)}")
    sections = [HEADER + "\n" + "\n".join(crates)]
    sections += ["\n".join([*users, "", text]) for text, users in users_by_text.items()]
    sys.stdout.buffer.write((f"\n\n{'=' * 120}\n".join(sections) + "\n").encode())


if __name__ == "__main__":
    main()
