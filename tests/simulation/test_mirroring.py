"""`ottla migrate` keeps its invariant between two simulated clusters, and the simulation notices when it does not."""

from __future__ import annotations

import os
import re

import pytest

from tests.simulation.test_cluster import simulate

SEED_S = 2


@pytest.mark.seeds
def test_a_migration_repeats_itself() -> None:
    alone, among_others = simulate(2, "--count", "1", "--mirroring"), simulate(1, "--count", "2", "--mirroring")
    assert alone.stdout.splitlines()[0] == among_others.stdout.splitlines()[1]
    assert among_others.returncode == 0, among_others.stdout + among_others.stderr


@pytest.mark.seeds
@pytest.mark.parametrize(
    ("bug", "symptom"),
    [
        ("aborted_across_fetches", "is not a committed record"),
        ("ignored_log_end", "stops without a cause|lacks the record"),
        ("append_after_promotion", "after the promotion"),
        ("write_before_promotion", "before the promotion"),
        ("source_epochs_stamped", "an epoch of the source|stops without a cause"),
        ("source_never_validated", "from another history"),
        ("foreign_epoch_at_log_start", "a running consumer"),
        ("allocator_not_moved", "a running producer"),
        ("cached_producer_ids_kept", "a running producer"),
        ("group_offsets_uncapped", "beyond the copy"),
        ("group_offsets_with_epoch", "the source's leader epoch"),
        ("topic_id_unchecked", "is not a committed record"),
        ("trailing_gap_omitted", "it ends at|beyond the copy|lacks the offsets|no progress"),
        ("gaps_file_omitted", "is corrupt|lost some in a restart"),
    ],
)
@pytest.mark.soak
def test_a_planted_bug_is_caught(bug: str, symptom: str) -> None:
    found = simulate(0, "--count", "20", "--mirroring", "--bug", bug, "--until-failure").stdout
    assert re.search(f"AssertionError: .*({symptom})", found), found


@pytest.mark.soak
def test_fresh_seeds(fresh_seed: int) -> None:
    count = int(os.environ.get("SOAK_SECONDS", "300")) // SEED_S
    found = simulate(fresh_seed, "--count", str(count), "--mirroring")
    assert found.returncode == 0, found.stdout + found.stderr
