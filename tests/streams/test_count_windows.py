"""Count-based windows, which Kafka Streams does not have."""

from __future__ import annotations

from typing import Any

import pytest

from ottla.streams import CountWindows, StreamsBuilder, TopologyTestDriver, serdes

TEXT: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}


def results(windows: CountWindows, values: str, *, on_close: bool) -> list[tuple[int, int, str]]:
    """What comes out for these values of a key, with another key's records between them."""
    builder = StreamsBuilder()
    group = builder.stream("A", **TEXT).group_by_key().windowed_by(windows)
    if on_close:
        group = group.emit_strategy("on-window-close")
    joined = group.reduce(lambda so_far, value: so_far + value)
    joined.to_stream().to("B", key_serde=serdes.time_windowed(serdes.STRING, windows.size))
    with TopologyTestDriver(builder.build()) as driver:
        source = driver.create_input_topic("A", serdes.STRING, serdes.STRING)
        for value in values:
            source.pipe_input("k", value)
            source.pipe_input("other", "-")
        topic = driver.create_output_topic("B", serdes.time_windowed(serdes.STRING, windows.size), serdes.STRING)
        found = topic.read_key_values_to_list()
        return [(key.window.start, key.window.end, value) for key, value in found if key.key == "k"]


def test_each_record_has_a_result() -> None:
    assert results(CountWindows(2), "abc", on_close=False) == [(0, 2, "a"), (0, 2, "ab"), (2, 4, "c")]


@pytest.mark.parametrize(
    ("windows", "expected"),
    [
        (CountWindows(2), [(0, 2, "ab"), (2, 4, "cd")]),
        (CountWindows(3, 1), [(0, 3, "abc"), (1, 4, "bcd"), (2, 5, "cde")]),
    ],
)
def test_each_window_has_a_result_when_it_is_full(windows: CountWindows, expected: list[Any]) -> None:
    assert results(windows, "abcde", on_close=True) == expected
