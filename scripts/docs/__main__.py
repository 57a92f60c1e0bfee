"""Build the site in target/docs/site: `python -m scripts.docs`. Any warning fails the build."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

import yaml

from scripts.docs import api, commands, metrics, pages, search, settings
from scripts.docs.check import problems

BUILD: Final = pages.ROOT / "target" / "docs"


def stage() -> None:
    """Write the generator's input: the converted pages, the generated ones, and the configuration."""
    config = pages.load_config()
    shown: dict[str, Path] = {}
    texts = {page: pages.convert(page, file, shown) for page, file in pages.sources().items()}
    for module in (api, commands, settings, metrics):
        texts |= {pages.GENERATED + page: text for page, text in module.pages()}
    if unlisted := pages.unlisted(texts, config["nav"]):
        sys.exit(f"These pages are not in the navigation. Add them to `nav` in docs/site.yml: {unlisted}")
    config["nav"] = pages.expand(config["nav"], texts)
    config["plugins"].append({"search": {"separator": search.SEPARATOR}})
    for pattern in config["extra"].pop("unsearched"):
        texts |= {page: pages.UNSEARCHED + text for page, text in texts.items() if fnmatch(page, pattern)}
    texts |= {page: pages.listing(file) for page, file in shown.items() if file.exists()}

    source = BUILD / config["docs_dir"]
    shutil.rmtree(source, ignore_errors=True)
    shutil.copytree(pages.DOCS, source, ignore=shutil.ignore_patterns(pages.CONFIG.name, "figures"))
    for page, text in texts.items():
        (source / page).parent.mkdir(parents=True, exist_ok=True)
        (source / page).write_text(text)
    (BUILD / "mkdocs.yml").write_text(yaml.safe_dump(config, sort_keys=False))


def main() -> None:
    stage()
    # mkdocstrings formats signatures with the Ruff that it finds on the PATH.
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    command = [sys.executable, "-m", "zensical", "build", "--strict", "--clean"]
    environment = os.environ | {"PATH": path}
    built = subprocess.run(command, cwd=BUILD, env=environment, capture_output=True, text=True, check=False)
    output = built.stdout + built.stderr
    if built.returncode or "griffe:" in output:  # `--strict` ignores the warnings about docstrings
        sys.exit(output)
    if found := sorted(set(problems(BUILD / "site"))):
        sys.exit("\n".join(found))
    search.fold_members(BUILD / "site/search.json")
    print(f"Built the site. View it with: python -m http.server --bind 127.0.0.1 -d {os.path.relpath(BUILD)}/site")


if __name__ == "__main__":
    main()
