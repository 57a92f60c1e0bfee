"""Checks of the built HTML, which also cover the navigation, the images and the links of docstrings."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from html import unescape
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

_REFERENCE: Final = re.compile(r'<(\w+)\b[^<>]*?\s(?:href|src)="([^"]*)"')


def problems(site: Path) -> Iterator[str]:
    """Yield each link to a missing file or anchor, and each resource that a page loads from another host."""
    texts = {str(path): path.read_text() for path in site.rglob("*.html") if path.name != "404.html"}
    anchors = {path: set(re.findall(r'\sid="([^"]*)"', text)) for path, text in texts.items()}
    files = {str(path) for path in site.rglob("*") if path.is_file()} | {str(site)}
    for path, text in texts.items():
        name = os.path.relpath(path, site)
        for tag, reference in set(_REFERENCE.findall(text)):
            url = urlsplit(unescape(reference))
            if url.scheme or url.netloc:
                if tag != "a" and url.scheme != "data":
                    yield f"{name} loads {reference} from another host"
                continue
            target = os.path.normpath(os.path.join(os.path.dirname(path), unquote(url.path))) if url.path else path
            if target not in files or (url.fragment and unquote(url.fragment) not in anchors.get(target, ())):
                yield f"{name} has a broken link to {reference}"
