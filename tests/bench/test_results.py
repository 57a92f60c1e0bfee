"""The published table is what the data file renders, and no other page has measurements."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from bench import results
from bench.results import Measurement, Row, Run, Setup

ROOT = Path(__file__).parents[2]
MEASURED = re.compile(r"µs|\d ?(records|rows|tasks|jobs)/s|\| *[\d.]+ MiB/s|per CPU second|load average|<!-- figures")


def test_the_page_and_the_readme_show_the_data_file() -> None:
    for path, text in results.pages(ROOT).items():
        assert path.read_text() == text, "run `python -m bench --render`"


def test_no_other_page_has_measurements() -> None:
    pages = {*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")} - {*ROOT.glob("docs/decisions/*")}
    for page in pages:
        text = page.read_text()
        if page.relative_to(ROOT) in (results.PAGE, results.README):
            text = re.sub(r"(?s)<!-- figures -->.*?<!-- /figures -->", "", text, count=1)
        assert not MEASURED.search(text), f"{page}: link to docs/performance.md instead"


@pytest.mark.parametrize(
    ("unit", "ottla", "peer", "better"),
    [
        ("s", [1, 2], [3, 4], "Ottla"),
        ("s", [3, 4], [1, 2], "**Peer**"),
        ("MiB/s", [3, 4], [1, 2], "Ottla"),
        ("MiB/s", [1, 2], [3, 4], "**Peer**"),
        ("s", [1, 1, 3], [3, 9, 9], "ranges overlap"),
        ("s", [5], [1, 9], "ranges overlap"),
    ],
)
def test_a_side_wins_only_with_every_round(unit: str, ottla: list[float], peer: list[float], better: str) -> None:
    assert results.winner(Row("x", unit, False, ottla, peer), "Peer") == better


def test_a_run_takes_its_cases_from_the_earlier_runs(tmp_path: Path) -> None:
    setup = Setup("1.0 (release build)", "0" * 64, "2 cores", {}, 1)
    for commit, names in {"first": "ab", "second": "c", "third": "bc"}.items():
        results.write(Run("2027-01-01", commit, setup, dict.fromkeys(names)), tmp_path / "data")
    assert {run.commit: "".join(run.cases) for run in results.read(tmp_path / "data")} == {"first": "a", "third": "bc"}


def test_a_saved_run_is_rendered_with_its_failed_cases(tmp_path: Path) -> None:
    rows = [Row("Startup", "s", True, [0.25, 0.3, 0.9996], [3, 4, 5]), Row("Rate", "jobs/s", False, [12345], [99999])]
    setup = Setup("1.0 (release build)", "0" * 64, "2 cores", {"Java": "17"}, 1)
    cases = {"first": Measurement("Kafka", 19.5, rows), "second": None}
    results.write(Run("2027-01-01", "abc", setup, cases), tmp_path / results.DATA)
    for page in (results.PAGE, results.README):
        shutil.copy(ROOT / page, tmp_path / page)
    page, readme = results.pages(tmp_path).values()
    startup = "| Startup, s | 0.300 (0.250 to 1.00) | Kafka | 4.00 (3.00 to 5.00) | Ottla |"
    assert f"{startup} 3 | 20 s |\n| Rate, jobs/s | 12,300 (12,300 to 12,300) | Kafka | 100,000 (" in page
    assert "commit `abc`, on 2027-01-01" in page
    assert "Cases that failed or did not run: `second`." in page
    assert f"{startup}\n<!-- /figures -->" in readme
