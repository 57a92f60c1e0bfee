"""The handwritten pages: their navigation, their links, and their conversion from GitHub's Markdown.

This module needs neither the site generator nor Ottla, so that tests/arch can check the pages in a moment.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final

import yaml

ROOT: Final = Path(__file__).parents[2]
DOCS: Final = ROOT / "docs"
CONFIG: Final = DOCS / "site.yml"
FROM_ROOT: Final = {"CONTRIBUTING.md": "contributing.md", "CHANGELOG.md": "changelog.md", "SECURITY.md": "reporting.md"}
"""Files of the repository's root that are pages of the site."""
GENERATED: Final = "reference/"
"""The folder of the pages that are generated from the code."""
UNSEARCHED: Final = "---\nsearch:\n  exclude: true\n---\n\n"
"""The front matter of a page that search leaves out."""

_FENCED: Final = re.compile(r"^( *```.*?^ *```$)", re.MULTILINE | re.DOTALL)
_LINK: Final = re.compile(r"(?<=\]\()(?![a-z]+:)([^)#\s]*)(#[^)\s]*)?(?=\))")
_ITEM: Final = re.compile(r"([-*]|\d+\.) +")


def sources() -> dict[str, Path]:
    """Return the file of each handwritten page, by its path in the site."""
    own = {path.relative_to(DOCS).as_posix(): path for path in sorted(DOCS.rglob("*.md"))}
    return own | {page: ROOT / name for name, page in FROM_ROOT.items()}


def outside_code(text: str, change: Callable[[str], str]) -> str:
    """Apply `change` to the parts of a page that are not fenced code."""
    return "".join(part if index % 2 else change(part) for index, part in enumerate(_FENCED.split(text)))


def prose(text: str) -> str:
    return "".join(_FENCED.split(text)[::2])


def slug(heading: str) -> str:
    """Return the anchor of a heading, by GitHub's rule."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def relative(target: str, page: str) -> str:
    return posixpath.relpath(target, posixpath.dirname(page) or ".")


def broken_links(file: Path) -> Iterator[str]:
    """Yield the links to missing files and headings. Only the build can check links to generated pages."""
    for path, anchor in _LINK.findall(prose(file.read_text())):
        target = (file.parent / path).resolve() if path else file
        if not target.exists():
            if not target.is_relative_to(DOCS / GENERATED):
                yield path
        elif anchor and target.suffix == ".md":
            headings = re.findall(r"^#+ (.*)", prose(target.read_text()), re.MULTILINE)
            if anchor[1:] not in map(slug, headings):
                yield path + anchor


def load_config() -> dict[str, Any]:
    config: dict[str, Any] = yaml.safe_load(CONFIG.read_text())
    return config


def entries(nav: Any) -> Iterator[str]:
    """Yield the paths and patterns in a navigation tree."""
    if isinstance(nav, str):
        yield nav
    else:
        for child in nav.values() if isinstance(nav, dict) else nav:
            yield from entries(child)


def unlisted(pages: Iterable[str], nav: Any) -> list[str]:
    listed = list(entries(nav))
    return [page for page in pages if not any(fnmatch(page, entry) for entry in listed)]


def expand(nav: list[Any], pages: Iterable[str]) -> list[Any]:
    """Replace each pattern with the matching pages, in their order, that no other entry names."""
    named = set(entries(nav))
    rest = [page for page in pages if page not in named]

    def of_list(items: list[Any]) -> Iterator[Any]:
        for item in items:
            if isinstance(item, dict):
                yield {title: list(of_list(sub)) if isinstance(sub, list) else sub for title, sub in item.items()}
            elif "*" in item:
                yield from (page for page in rest if fnmatch(page, item))
            else:
                yield item

    return list(of_list(nav))


def indent_lists(text: str) -> str:
    """Adapt lists to Python-Markdown, which needs a blank line before a list and four spaces for an item's contents."""
    lines: list[str] = []
    width, is_code = 0, False
    for line in text.split("\n"):
        if width and line.startswith(" " * width):
            line = "    " + line[width:]
        elif not is_code and (item := _ITEM.match(line)):
            if not width and lines and lines[-1]:
                lines.append("")
            width = item.end()
        elif line:
            width = 0
        is_code ^= line.lstrip().startswith("```")
        lines.append(line)
    return "\n".join(lines)


def convert(page: str, file: Path, shown: dict[str, Path]) -> str:
    """Return a page for the site. Folders, and files outside `docs`, that it links to go into `shown`, by page."""
    moved = {ROOT / name: target for name, target in FROM_ROOT.items()} | {ROOT / "README.md": "index.md"}

    def relink(link: re.Match[str]) -> str:
        target = (file.parent / link[1]).resolve() if link[1] else file
        if target in moved:
            new = moved[target]
        elif target.is_relative_to(DOCS):
            new = (target / "README.md" if target.is_dir() else target).relative_to(DOCS).as_posix()
            if target.is_dir() and not (DOCS / new).exists():
                shown[new] = target
        else:
            new = "source/" + target.relative_to(ROOT).as_posix().replace(".", "-") + ".md"
            shown[new] = target
        return relative(new, page) + (link[2] or "")

    def inline(image: re.Match[str]) -> str:
        """Embed a figure, so that it follows the site's color scheme instead of the system's."""
        drawing = re.sub(r"<style>.*</style>\n", "", (file.parent / image[2]).read_text(), flags=re.DOTALL)
        return f'<div class="figure" role="img" aria-label="{image[1]}" data-search-exclude>\n{drawing}</div>'

    def change(text: str) -> str:
        text = re.sub(r"^!\[(.*)\]\((\S*figures/\S+\.svg)\)$", inline, text, flags=re.MULTILINE)
        # GitHub needs `\|` for a bar in a table, even in code.
        text = re.sub(r"`[^`\n]*`", lambda code: code[0].replace(r"\|", "|"), text)
        return _LINK.sub(relink, text)

    return indent_lists(outside_code(file.read_text(), change))


def listing(file: Path) -> str:
    """Return a page that shows a file of the repository, or the names in a folder."""
    if file.is_dir():
        item = "- [{0}]({0})" if file.is_relative_to(DOCS) else "- `{0}`"
        text = "\n".join(item.format(path.name) for path in sorted(file.iterdir()))
    else:
        text = f"````{file.suffix[1:] or 'text'}\n{file.read_text().rstrip()}\n````"
    return f"{UNSEARCHED}# {file.relative_to(ROOT)}\n\n{text}\n"
