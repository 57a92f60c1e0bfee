"""The simulation of a whole cluster can be trusted: it repeats itself, and it notices known bugs.

`make test` runs a few seeds, `make simulation` 200 and the short searches for known bugs, and `make soak` new seeds and
the long searches.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

SEED_S = 1
"""The approximate duration of one seed."""


def simulate(seed: int, *options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.simulation.cluster", str(seed), *options]
    return subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)


@pytest.mark.seeds
def test_a_seed_gives_the_same_run_alone_and_among_others() -> None:
    alone, among_others = simulate(2), simulate(1, "--count", "2")
    first, second, _ = among_others.stdout.splitlines()
    assert alone.stdout.splitlines()[-2] == second
    assert second.startswith("seed 2: passed, digest ")
    assert first.split()[-1] != second.split()[-1]


@pytest.mark.seeds
@pytest.mark.parametrize(
    "bug",
    [
        "early_watermark",
        "skipped_sync",
        "isr_without_the_controller",
        "no_epoch_check",
    ],
)
@pytest.mark.soak
def test_a_known_bug_is_caught_and_its_seed_named(bug: str) -> None:
    condition = ["--condition", "crashed_eligible_replica"] * (bug == "no_epoch_check")  # too rare by chance
    seed, found = -1, "no progress"
    while "no progress" in found:  # the bug is to cost records, not only time
        found = simulate(seed + 1, "--count", str(199 - seed), "--bug", bug, *condition, "--until-failure").stdout
        replay = re.search(rf"replay it: python -m tests.simulation.cluster (\d+) --bug {bug}", found)
        assert replay is not None
        seed = int(replay[1])
    assert simulate(seed, "--count", "1", *condition).returncode == 0, "the seed fails without the bug too"


@pytest.mark.soak
def test_a_missed_wake_up_among_quiet_partitions_is_caught() -> None:
    options = "--count", "1", "--condition", "quiet_partitions"
    assert "missed wake-up on" in simulate(0, *options, "--bug", "missed_wake_up").stdout
    assert simulate(0, *options).returncode == 0


@pytest.mark.seeds
@pytest.mark.parametrize(
    ("bug", "symptom"),
    [
        ("unreplayed_commits", "fetched offset"),
        pytest.param("kept_grants", "committed after its removal", marks=pytest.mark.soak),
    ],
)
def test_a_bug_in_the_offset_commits_of_the_data_plane_is_caught(bug: str, symptom: str) -> None:
    assert symptom in simulate(0, "--count", "20", "--bug", bug, "--until-failure").stdout


@pytest.mark.parametrize(
    ("bug", "condition", "symptom"),
    [
        ("unreported_full_disk", "full_disk", "no progress under|stopped writes"),
        ("unchecked_addresses", "swapped_addresses", "no progress under"),
        ("unconfirmed_leadership", "replaced_coordinator", "stale offset"),
    ],
)
@pytest.mark.soak
def test_a_condition_exposes_its_bug(bug: str, condition: str, symptom: str) -> None:
    assert re.search(
        symptom, simulate(0, "--count", "10", "--bug", bug, "--condition", condition, "--until-failure").stdout
    )


@pytest.mark.seeds
@pytest.mark.parametrize(
    ("bug", "condition", "symptom"),
    [
        ("trusted_files", "emptied_segment", "went back|has lost committed"),
        pytest.param("trusted_files", "removed_oldest_segment", "has deleted the records", marks=pytest.mark.soak),
        pytest.param("trusted_files", "flipped_start_offset", "has deleted the records", marks=pytest.mark.soak),
        pytest.param("no_repair", "corrupt_closed_segment", "no progress under", marks=pytest.mark.soak),
        ("last_leader_wins", "unequal_disks", "has lost committed"),
        pytest.param("unrecorded_loss", "offset_beyond_the_log", "skips the new records", marks=pytest.mark.soak),
        ("acknowledged_before_sync", "unsynced_transaction", "has lost committed|logs differ"),
    ],
)
def test_a_bug_that_needs_disks_which_disagree_is_caught(bug: str, condition: str, symptom: str) -> None:
    found = simulate(0, "--count", "20", "--bug", bug, "--condition", condition, "--until-failure")
    assert re.search(symptom, found.stdout), found.stdout


@pytest.mark.seeds
@pytest.mark.parametrize("storage", ["tiered", "diskless"])
def test_a_cluster_on_a_faulty_object_store_loses_nothing(storage: str) -> None:
    found = simulate(0, "--count", "3", "--storage", storage)
    assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.seeds
@pytest.mark.parametrize(
    "bug",
    [
        "no_fence_check",
        "fence_check_during_put",
        "list_before_fence",
        "manifest_without_if_match",
        "seal_at_next_number",
    ],
)
@pytest.mark.soak
def test_a_shortcut_in_the_fencing_of_diskless_leaders_loses_records(bug: str) -> None:
    options = "--storage", "diskless", "--condition", "deposed_leader", "--until-failure"
    # An idempotent producer can be the first to notice that its acknowledged batch is gone.
    symptoms = (
        "lost committed|was acknowledged at|logs differ|although its manifest names it|OUT_OF_ORDER_SEQUENCE_NUMBER"
    )
    assert re.search(symptoms, simulate(0, "--count", "40", "--bug", bug, *options).stdout)


@pytest.mark.seeds
@pytest.mark.parametrize(
    ("bug", "first_seed", "symptom"),
    [
        ("coordinator_older_than_records", 4, "the committed transaction|the aborted|the group is at|first read"),
        ("unchecked_claims", 4, "a fenced cluster has acknowledged"),
        ("manifest_without_tiering_epoch", 0, "are back"),
        ("tiering_ends_without_recall", 3, "has lost"),
    ],
)
@pytest.mark.soak
def test_a_bug_where_two_histories_meet_is_caught(bug: str, first_seed: int, symptom: str) -> None:
    """A bug can also show in other ways, such as a rejected marker, so the search goes on after those."""
    for seed in range(first_seed, first_seed + 30):
        if re.search(symptom, simulate(seed, "--operators", "--bug", bug).stdout):
            return
    pytest.fail(f"no seed shows {bug}")


@pytest.mark.soak
@pytest.mark.seeds
@pytest.mark.parametrize(
    ("bug", "symptom"),
    [
        ("backoff_lost_with_the_leader", "is early"),
        ("unmerged_completions", "ranges for"),
        ("early_release", "ms early"),
        ("advance_before_commit", "no other committed copy"),
        ("retention_past_the_start_offset", "deleted the unfinished jobs"),
        ("unlimited_grants", "never rejects"),
    ],
)
def test_a_bug_in_a_queue_is_caught(bug: str, symptom: str) -> None:
    assert symptom in simulate(0, "--count", "40", "--queues", "--bug", bug, "--until-failure").stdout


@pytest.mark.soak
def test_fresh_seeds_with_operators(fresh_seed: int) -> None:
    count = int(os.environ.get("SOAK_SECONDS", "300")) // (3 * SEED_S)
    found = simulate(fresh_seed, "--count", str(count), "--operators")
    assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.soak
@pytest.mark.parametrize(
    "options",
    [(), ("--harsh",), ("--storage", "tiered"), ("--storage", "diskless"), ("--queues",), ("--power",)],
    ids=["mild", "harsh", "tiered", "diskless", "queues", "power"],
)
def test_fresh_seeds(options: tuple[str, ...], fresh_seed: int) -> None:
    count = int(os.environ.get("SOAK_SECONDS", "300")) // SEED_S // 6
    found = simulate(fresh_seed, "--count", str(count), *options)
    assert found.returncode == 0, found.stdout + found.stderr
