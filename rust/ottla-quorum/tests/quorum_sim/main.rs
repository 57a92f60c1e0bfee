//! Simulates the quorum under crashes, power failures, full disks and network faults. Checks that each epoch has one
//! leader, committed logs agree, the high watermark never decreases, acknowledged proposals survive, and the quorum
//! makes progress once the faults stop.
//!
//! A failing run prints its seed. `OTTLA_SIM_SEED=<seed> cargo test -p ottla-quorum --test quorum_sim` runs only that
//! seed, for each number of voters. Otherwise `OTTLA_SIM_RUNS` sets the number of seeds,
//! and `OTTLA_SIM_FIRST_SEED` the first.

mod chance;
mod cluster;
mod lone;

use cluster::Cluster;

const EVENTS_WITH_FAULTS: u64 = 4_000;
const EVENTS_TO_HEAL_MAX: u64 = 20_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn seeds() -> Vec<u64> {
    let first = number("OTTLA_SIM_FIRST_SEED").unwrap_or(0);
    match number("OTTLA_SIM_SEED") {
        Some(seed) => vec![seed],
        None => (first..first + number("OTTLA_SIM_RUNS").unwrap_or(40)).collect(),
    }
}

fn run(seed: u64, voters: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, voters);
    for _ in 0..EVENTS_WITH_FAULTS {
        cluster.step();
    }
    cluster.heal();
    cluster.run_until_converged(EVENTS_TO_HEAL_MAX);
    cluster.check_acked();
    cluster.crash_everything();
    cluster.heal();
    cluster.run_until_converged(EVENTS_TO_HEAL_MAX);
    cluster.check_acked();
    cluster
}

fn run_all(voters: usize) {
    let mut acked = 0;
    let mut installed = 0;
    for seed in seeds() {
        let cluster = run(seed, voters);
        acked += cluster.acked.len();
        installed += cluster.installed;
    }
    println!(
        "{voters} voters, {} seeds: {acked} proposals acknowledged, {installed} snapshots installed",
        seeds().len()
    );
    assert!(acked > 0);
    assert!(
        voters == 1 || number("OTTLA_SIM_SEED").is_some() || installed > 0,
        "no run installed a snapshot"
    );
}

#[test]
fn one_voter() {
    run_all(1);
}

#[test]
fn three_voters() {
    run_all(3);
}

#[test]
fn five_voters() {
    run_all(5);
}

#[test]
fn voters_come_and_go_and_lose_their_disks() {
    let (mut changes, mut lost_disks) = (0, 0);
    for seed in seeds() {
        let mut cluster = Cluster::new(seed, 3 + seed as usize % 3);
        for event in 0..3 * EVENTS_WITH_FAULTS {
            cluster.step();
            changes += u64::from(event % 50 == 0 && cluster.change_voters());
            lost_disks += u64::from(event % 1_000 == 0 && cluster.replace_disk());
        }
        cluster.crash_everything();
        cluster.heal();
        cluster.run_until_converged(5 * EVENTS_TO_HEAL_MAX);
        cluster.check_acked();
    }
    println!("{changes} changes of the voters, {lost_disks} disks replaced");
    assert!(number("OTTLA_SIM_SEED").is_some() || (changes > 0 && lost_disks > 0));
}

#[test]
fn a_lost_connection_to_the_leader_elects_the_next_one_before_any_time_out() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.run_until_converged(EVENTS_TO_HEAL_MAX);
        let (old, crashed_ms) = (cluster.leader().unwrap(), cluster.now_ms);
        cluster.crash(old);
        while cluster.leader().is_none() {
            cluster.step();
        }
        let took_ms = cluster.now_ms - crashed_ms;
        assert!(took_ms < 300, "seed {seed}: {took_ms} ms, an election time-out is 1000");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (first, second) = (run(7, 3), run(7, 3));
    assert_eq!(
        (first.trace, first.events, first.now_ms),
        (second.trace, second.events, second.now_ms)
    );
}

#[test]
fn a_sole_voter_survives_a_crash_at_every_disk_change() {
    let crashes = lone::crash_everywhere();
    println!("{crashes} crashes");
    assert!(crashes > 200);
}

#[test]
fn a_flipped_bit_anywhere_is_harmless_or_reported_with_its_file() {
    let (harmless, rejected) = lone::flip_everywhere();
    println!("{rejected} flips rejected, {harmless} harmless");
    // Many flips are harmless: most bytes are in the two snapshots, and one snapshot plus the log is enough to recover.
    assert!(rejected > 2_000);
}
