"""Mistakes that would fail `make docs`, found without a build."""

from __future__ import annotations

from pathlib import Path

from scripts.docs import check, pages


def test_every_page_is_in_the_navigation() -> None:
    unlisted = pages.unlisted(pages.sources(), pages.load_config()["nav"])
    assert not unlisted, f"add these pages to `nav` in docs/site.yml: {unlisted}"


def test_links_lead_to_files_and_headings() -> None:
    files = (*pages.sources().values(), pages.ROOT / "README.md")
    assert [f"{file.relative_to(pages.ROOT)}: {link}" for file in files for link in pages.broken_links(file)] == []


def test_broken_links_of_a_page_are_found(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("## A `b.c` (d)\n[1](#a-bc-d) [2](page.md#no) [3](gone.md)\n```\n# no\nx[0](y)\n```\n")
    assert list(pages.broken_links(page)) == ["page.md#no", "gone.md"]


def test_broken_links_and_outside_resources_of_the_site_are_found(tmp_path: Path) -> None:
    (tmp_path / "a.html").write_text(
        '<p id="here"><a href="#here"></a><a href="https://example.org"></a><a href="a.html#no"></a>'
        '<img alt="" src="gone.png"><script src="//example.org/x.js"></script>'
    )
    assert sorted(check.problems(tmp_path)) == [
        "a.html has a broken link to a.html#no",
        "a.html has a broken link to gone.png",
        "a.html loads //example.org/x.js from another host",
    ]


def test_lists_are_indented_for_python_markdown() -> None:
    text = "Steps:\n1. One\n\n   ```\n   - code\n   ```\n- Two\n  - Three\n\n```\na\n- b\n```"
    expected = "Steps:\n\n1. One\n\n    ```\n    - code\n    ```\n- Two\n    - Three\n\n```\na\n- b\n```"
    assert pages.indent_lists(text) == expected
