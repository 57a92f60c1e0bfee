//! Simulates replicated partitions under crashes, power failures and network faults. No record acknowledged with
//! acks=all may be lost, and no consumed record may change. After the faults stop, the logs must converge and all
//! replicas must be in sync.
//!
//! A failing run prints its seed. To rerun it:
//! `OTTLA_SIM_SEED=<seed> cargo test -p ottla-plane --test replication_sim`.
//! Otherwise, `OTTLA_SIM_RUNS` sets the number of seeds,
//! and `OTTLA_SIM_FIRST_SEED` the first.

#[allow(dead_code, reason = "the quorum's simulation uses all of it")]
#[path = "../../../ottla-quorum/tests/quorum_sim/chance.rs"]
mod chance;
mod clients;
mod cluster;
mod controller;
mod node;

use std::panic::{AssertUnwindSafe, catch_unwind};

use cluster::{Bug, Cluster};

const STEPS_WITH_FAULTS: u64 = 1_500;
/// Some runs have this many partitions that rarely change.
const QUIET_PARTITIONS: usize = 30;
const STEPS_TO_HEAL_MAX: u64 = 3_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn seeds() -> Vec<u64> {
    let first = number("OTTLA_SIM_FIRST_SEED").unwrap_or(0);
    match number("OTTLA_SIM_SEED") {
        Some(seed) => vec![seed],
        // Regression seeds. 2590: a follower lost an epoch's start offset. 7599: a lost sector ended inside a batch's
        // length field. 8362: syncing a rolled segment moved the recovery point above a truncation.
        None => (first..first + number("OTTLA_SIM_RUNS").unwrap_or(200))
            .chain([2590, 7599, 8362])
            .collect(),
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Cluster {
    let mut cluster = Cluster::new(seed, bug, if seed % 25 == 3 { QUIET_PARTITIONS } else { 0 });
    for _ in 0..STEPS_WITH_FAULTS {
        cluster.step();
    }
    cluster.heal();
    for _ in 0..STEPS_TO_HEAL_MAX {
        if cluster.is_calm() || cluster.has_lost_all_replicas() {
            break;
        }
        cluster.step();
    }
    cluster.check_at_the_end();
    cluster
}

#[test]
fn nothing_acknowledged_is_lost() {
    let (mut acked, mut elections, mut crashes) = (0, 0, 0);
    for seed in seeds() {
        let cluster = catch_unwind(AssertUnwindSafe(|| run(seed, None))).unwrap_or_else(|panic| {
            println!("run it alone with OTTLA_SIM_SEED={seed}");
            std::panic::resume_unwind(panic)
        });
        acked += cluster.acked_count();
        elections += cluster.controller.elections;
        crashes += cluster.crashes;
    }
    println!("{acked} records acknowledged, {elections} elections, {crashes} crashes");
    assert!(acked > 0 && elections > 0);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (first, second) = (run(7, None), run(7, None));
    assert_eq!((first.trace, first.now_ms), (second.trace, second.now_ms));
}

/// Validates the simulation itself: each injected bug must be caught within a few seeds.
#[test]
fn known_bugs_are_caught() {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let is_caught = |bug| (0..60).any(|seed| catch_unwind(AssertUnwindSafe(|| run(seed, Some(bug)))).is_err());
    let missed: Vec<Bug> = Bug::ALL.into_iter().filter(|bug| !is_caught(*bug)).collect();
    std::panic::set_hook(hook);
    assert!(missed.is_empty(), "{missed:?}");
}
