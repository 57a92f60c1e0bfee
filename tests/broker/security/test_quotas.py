"""Quota precedence and throttle times."""

from __future__ import annotations

import pytest

from ottla.broker.metadata.core.held_records import ClientQuotaRecord, QuotaEntity
from ottla.broker.security.core.quotas import PRODUCER_BYTE_RATE, Meter, QuotaGroup, QuotaGroupCache, Quotas


def quota(value: float, **names: str | None) -> ClientQuotaRecord:
    entity = tuple(QuotaEntity(entity_type=k.replace("_", "-"), entity_name=name) for k, name in names.items())
    return ClientQuotaRecord(entity=entity, key=PRODUCER_BYTE_RATE, value=value, remove=False)


@pytest.mark.parametrize(
    ("user", "client", "value", "shared_with"),
    [
        ("a", "x", 1, ("a", "x")),
        ("a", "y", 2, ("a", "y")),
        ("b", "x", 3, ("b", "")),
        ("c", "x", 4, ("c", "x")),
        ("c", "y", 5, ("c", "")),
    ],
)
def test_the_most_specific_quota_applies(user: str, client: str, value: float, shared_with: tuple[str, str]) -> None:
    quotas = Quotas(
        [
            quota(1, user="a", client_id="x"),
            quota(2, user="a", client_id=None),
            quota(3, user="b"),
            quota(4, user=None, client_id="x"),
            quota(5, user=None),
            quota(6, client_id="x"),
        ]
    )
    found = quotas.find(PRODUCER_BYTE_RATE, user, client)
    assert found is not None
    assert found[1] == value
    assert found[0][1:] == shared_with


def test_no_quota_applies_by_default() -> None:
    assert not Quotas()
    assert Quotas([quota(1, client_id="x")]).find(PRODUCER_BYTE_RATE, "a", "y") is None


def test_a_client_is_throttled_until_its_mean_rate_meets_the_quota() -> None:
    meter = Meter(windows=11, window_ms=1000)
    meter.record(10_000, 0)
    assert meter.wait_ms(1000, 0) == 0, "as much as ten seconds allow"
    meter.record(5_000, 100)
    wait_ms = meter.wait_ms(1000, 100)
    assert wait_ms == 5000
    assert meter.wait_ms(1000, 100 + wait_ms) <= wait_ms
    assert meter.wait_ms(1000, 11_000) == 0, "what was long ago does not count"


def test_new_client_ids_evict_old_quota_groups_but_not_one_in_use() -> None:
    recent, steady = QuotaGroupCache[object](bytes_max=100_000), QuotaGroup("key", "alice", "")
    meter = recent.get(steady, object)
    for number in range(1_000):
        recent.trim()
        recent.get(QuotaGroup("key", "", f"{number:10000}"), object)
        assert recent.get(steady, object) is meter
        assert len(recent.values) <= 11
