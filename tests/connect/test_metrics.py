"""Samples from records, and the merge of partitions by time."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla.connect.api import DataError, SinkRecord, TopicPartition
from ottla.connect.connectors.monitoring.samples import SampleConfig, samples_of, series_of
from ottla.connect.runtime.time_merge import TimeMerge
from tests.kit.sinks import records_of


def test_nested_numbers_are_samples() -> None:
    (record,) = records_of([{"cpu": {"user": 1, "name": "x"}, "loads": [2], "tags": {"rack": 7}, "meta": {"at": 5}}])
    samples = samples_of(record, SampleConfig(label_fields=("tags",), timestamp_field="meta.at"))
    assert [(dict(series_of(s)), s.value, s.timestamp_ms) for s in samples] == [
        ({"__name__": "t_cpu_user", "rack": "7"}, 1, 5),
        ({"__name__": "t_loads_0", "rack": "7"}, 2, 5),
    ]


def test_a_records_text_is_literal_in_names_and_labels() -> None:
    (record,) = records_of([{"n": 1, "kind": "{field}", "tags": {"kind": "other", "__name__": "up"}}])
    (sample,) = samples_of(record, SampleConfig(metric_name="{value.kind}_{field}", label_fields=("kind", "tags")))
    assert dict(series_of(sample)) == {"__name__": "_field__n", "kind": "{field}"}
    with pytest.raises(DataError, match=r"label\.fields"):
        series_of(sample._replace(labels={"a.b": "1", "a_b": "2"}))


def test_names_in_other_scripts_stay_distinct() -> None:
    (record,) = records_of([{"온도": 1, "습도": 2}])
    names = [dict(series_of(sample))["__name__"] for sample in samples_of(record, SampleConfig())]
    assert names == ["t__c628__b3c4_", "t__c2b5__b3c4_"]


@given(st.lists(st.lists(st.integers(0, 99)).map(sorted), min_size=1, max_size=4), st.randoms())
def test_partitions_are_merged_by_time_in_whichever_order_they_are_read(times: list[list[int]], random) -> None:
    merge, taken = TimeMerge(lambda record: record.value), []
    ends = {TopicPartition("t", number): len(part) for number, part in enumerate(times)}
    positions = dict.fromkeys(ends, 0)
    while merge.held() or positions != ends:
        readable = [p for p in ends if positions[p] < ends[p] and p not in merge.full(3, 1)]
        for p in random.sample(readable, min(1, len(readable))):
            place = {"topic": "t", "original_topic": "t", "original_partition": p.partition, "offset": positions[p]}
            merge.add([SinkRecord(value=times[p.partition][positions[p]], **place)])
            positions[p] += 1
        if merge.needs_ends:
            merge.ends = ends
        taken += merge.take(positions)
        assert len(taken) == sum((positions | merge.held()).values())
    assert [record.value for record in taken] == sorted(time for part in times for time in part)
