"""New measurements replace the figures of their loads and leave the others unchanged."""

from __future__ import annotations

from pathlib import Path

from bench import pages
from bench.__main__ import for_readme
from bench.published import Published, Run
from bench.report import replaced

ROOT = Path(__file__).parents[2]


def run(circumstances: str, **ottla: float) -> Published:
    figures = {load: {"ms": value} for load, value in ottla.items()}
    kafka = {load: {"ms": 2 * value} for load, value in ottla.items()}
    runs = (Run(circumstances, tuple(ottla)),)
    return Published(runs=runs, limit={"sendfile": len(ottla)}, nothing={}, kafka=kafka, ottla=figures)


def test_a_remeasured_load_takes_both_brokers_figures_from_the_new_run() -> None:
    found = run("on Monday", idle=1, joins=2, commits=3).renewed(run("on Tuesday", joins=9))
    assert found.ottla == {"idle": {"ms": 1}, "joins": {"ms": 9}, "commits": {"ms": 3}}
    assert found.kafka["joins"] == {"ms": 18}
    assert found.limit == {"sendfile": 3}
    assert found.circumstances() == "Measured on Monday. Measured again, on Tuesday: joins."


def test_a_fully_superseded_run_is_not_listed() -> None:
    found = run("on Monday", idle=1).renewed(run("on Tuesday", joins=2)).renewed(run("on Wednesday", joins=3))
    assert found.circumstances() == "Measured on Monday. Measured again, on Wednesday: joins."


def test_equivalent_runs_are_listed_together() -> None:
    found = (
        run("on Monday", idle=1, joins=2, commits=3)
        .renewed(run("on Monday", joins=2))
        .renewed(run("on Monday", idle=3))
    )
    assert found.circumstances() == "Measured on Monday. Measured again, in the same way: joins; idle."


def test_written_results_are_read_back(tmp_path: Path) -> None:
    found = run("on Monday", idle=1).renewed(run("on Tuesday", joins=2))
    found.write(tmp_path / "figures.json")
    assert Published.read(tmp_path / "figures.json") == found


def test_the_first_page_shows_the_published_figures() -> None:
    readme = (ROOT / "README.md").read_text()
    assert readme == replaced(readme, "figures", for_readme(Published.read(ROOT / "docs" / "performance.json")))


def test_the_performance_pages_show_the_published_figures() -> None:
    for path, text in pages.texts().items():
        assert path.read_text() == text, "run `python -m bench.pages`"
