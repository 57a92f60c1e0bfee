"""Valid JSON that Python's `json` module reads, but does not write back as valid JSON in UTF-8."""

from __future__ import annotations

import json
from typing import Any
from urllib.request import urlopen

import pytest

from ottla.streams import KStream, Materialized, Streams, StreamsBuilder, TopologyTestDriver, serdes
from tests.kit.ports import free_port
from tests.streams.lab import Lab, contents, until

TEXTS = [
    rb'"hi \ud83d"',
    rb'{"\udc00\\":["\\\ud83d"]}',
    b"1e999",
    rb'[-1e999,"Infinity","\"Infinity NaN\\",1e999]',
    b"1" + b"0" * 400,
    b"[-9223372036854775809,18446744073709551616,-0.0,5e-324]",
    rb'"\u0000"',
    b"[" * 400 + b"]" * 400,
]


@pytest.mark.parametrize("text", TEXTS, ids=range(len(TEXTS)))
def test_it_passes_unchanged(text: bytes) -> None:
    builder = StreamsBuilder()
    source: KStream[Any, Any] = builder.stream("in")
    source.to("out")
    source.group_by(lambda *_: "one").reduce(lambda _, value: value).to_stream().to("out")
    with TopologyTestDriver(builder.build()) as driver:
        driver.pipe_record("in", b"k", text, 0, ())
        assert driver.create_output_topic("out", value_serde=serdes.BYTES).read_values_to_list() == [text, text]


def test_lone_surrogates_in_keys_stores_dead_letters_and_queries(lab: Lab) -> None:
    def check(value: str) -> str:
        if value.startswith("bad"):
            raise ValueError(value)
        return value

    source, dead = lab.topic("in", 1), lab.topic("dead", 1)
    builder = StreamsBuilder()
    words = builder.stream(source).map_values(check).group_by(lambda _, word: word)
    words.reduce(lambda one, other: one + other, Materialized(name="counts", in_memory=True))
    address = f"127.0.0.1:{free_port()}"
    config = lab.config(application_server=address, processing_exception_handler="log-and-continue")
    config["errors.dead.letter.queue.topic.name"] = dead
    for count in (1, 2):
        lab.write(source, ("k", r'"\ud83d"'), ("k", r'"\ud83e"'), ("k", r'"bad \ud83d"'))
        expected = {word: word * count for word in ("\ud83d", "\ud83e")}
        with Streams(builder.build(), config) as streams:
            until(lambda streams=streams, expected=expected: contents(streams) == expected)  # type: ignore[misc]
            for path, size in (("", 2), ("/%ED%A0%BD", 1)):
                with urlopen(f"http://{address}/stores/counts{path}") as response:
                    rows = json.loads(response.read().decode())["rows"]
                assert [(row["key"], row["value"]) for row in rows] == list(expected.items())[:size]
    assert dict(lab.read(dead, bool)[0].headers)["__streams.errors.message"] == rb"bad \ud83d"
