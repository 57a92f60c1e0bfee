"""`ottla streams`."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

import pytest
from typer.testing import CliRunner

from ottla.cli.streams import app
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin
from ottla.streams import Streams
from ottla.testing.broker import EmbeddedBroker
from tests.streams.lab import Lab, word_count

EXAMPLES = Path(__file__).parents[2] / "examples"
BEFORE = """
from ottla.streams import Materialized, StreamsBuilder

builder = StreamsBuilder()
builder.stream("in").group_by_key().count(Materialized(name="counts"))
"""


def run(*arguments: str | Path, status: int = 0) -> str:
    result = CliRunner().invoke(app, [str(argument) for argument in arguments])
    assert result.exit_code == status, result.output
    return result.output


def test_describes_as_text_and_as_a_diagram(tmp_path: Path) -> None:
    source = f"{EXAMPLES}/word_count.py:topology"
    assert "Sink: KSTREAM-SINK" in run("describe", source)
    run("describe", source, "--svg", tmp_path / "words.svg")
    flame_graph = ElementTree.fromstring((tmp_path / "words.svg").read_text())
    titles = {title.text for title in flame_graph.iter("{http://www.w3.org/2000/svg}title")}
    assert {"topic lines", "topic words", "store counts"} <= titles


def test_a_function_that_needs_arguments_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text("def main(servers): ...")
    assert "'servers'" in run("describe", f"{tmp_path / 'app.py'}:main", status=2)


def test_reports_what_a_deploy_changes(tmp_path: Path) -> None:
    (tmp_path / "before.py").write_text(BEFORE)
    (tmp_path / "after.py").write_text(BEFORE.replace("counts", "totals"))
    (tmp_path / "same.py").write_text(BEFORE)
    assert "takes over as it is" in run("diff", tmp_path / "before.py:builder", tmp_path / "same.py:builder")
    options = ("--application-id", "shop")
    found = run("diff", tmp_path / "before.py:builder", tmp_path / "after.py:builder", *options, status=1)
    assert found.splitlines() == [
        "+ store totals: starts empty",
        "- store counts: its contents are lost",
        "+ topic shop-totals-changelog: is created",
        "- topic shop-counts-changelog: is no longer used",
    ]
    assert "not a topology" in run("describe", tmp_path / "before.py:Materialized", status=2)


@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_resets_an_application(tmp_path: Path, protocol: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    with EmbeddedBroker(tmp_path / "broker") as broker:
        lab = Lab(broker.bootstrap_servers, tmp_path)
        lines, counts = lab.topic("lines"), lab.topic("counts")
        lab.write(lines, "a b", "a")
        options = (lab.name, "-b", broker.bootstrap_servers, "--state-dir", tmp_path / "state")
        with Streams(word_count(lines, counts), lab.config(group_protocol=protocol)):
            lab.totals(counts, {"a": 2, "b": 1})
            run("reset", *options, status=1)  # reset fails while the application runs
        assert "--dry-run" in run("reset", *options, "--dry-run")
        run("reset", *options, "--input-topic", "no-such-topic", status=1)
        # A group that only reads the output topic must not be mistaken for another Streams application.
        with Admin(broker.bootstrap_servers) as admin:
            admin.groups.set_offsets(f"{lab.name}-counts", {TopicPartition(counts, 0): OffsetAndMetadata(0)})
        done = run("reset", *options, "--yes").splitlines()
        assert f"topic {lab.name}-counts-changelog: deleted" in done
        assert not (tmp_path / "state" / lab.name).exists()
        with Admin(broker.bootstrap_servers) as admin:
            assert not [topic.name for topic in admin.topics.list_topics() if "changelog" in topic.name]
            found = admin.offsets.committed(lab.name, [TopicPartition(lines, 0)])
            assert found[TopicPartition(lines, 0)].offset == 0
        lab.write(lines, "c")
        with Streams(word_count(lines, counts), lab.config(group_protocol=protocol)):
            lab.totals(counts, {"a": 2, "b": 1, "c": 1})


@pytest.mark.parametrize("name", ["..", "../kept", "."])
def test_an_application_id_is_no_path(tmp_path: Path, name: str) -> None:
    for folder in ("state", "kept"):
        (tmp_path / folder).mkdir()
    for given in (name, ""):
        run("reset", given, "--state-dir", tmp_path / "state", status=2)
    settings = {"application.id": name, "bootstrap.servers": "host:1", "state.dir": str(tmp_path / "state")}
    with pytest.raises(ValueError, match=r"application\.id"):
        Streams(word_count("lines", "counts"), settings)
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["kept", "state"]
