//! The journal through which synced topics share their syncs.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::error::Result;
use ottla_log::fs::{LogFs, OpenMode};
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::{Crash, Effect, Operation, SimFs};
use ottla_plane::partition::{AppendState, LogMove, Partition};

use super::support::{
    WALL_MS, append, batch, commit, consume, dir_options, open, open_dir, settle, topic_partition, try_open,
};
use super::syncing::{fault, synced};

const TOPICS: [&str; 3] = ["a", "b", "c"];

fn write(dir: &LogDir, partition: &Partition, value: &[u8]) {
    commit(dir, partition, &append(partition, &[value], WALL_MS));
}

/// Returns a topic with these values. All but the first are durable only in the journal.
fn journaled(fs: &SimFs, values: &[&[u8]]) -> (Arc<LogDir>, Arc<Partition>) {
    let dir = open_dir(fs);
    let partition = open(&dir, "t", synced());
    for value in values {
        write(&dir, &partition, value);
    }
    (dir, partition)
}

fn values_of(partition: &Partition) -> Vec<Vec<u8>> {
    let records = consume(partition, partition.offsets().log_start_offset, 1 << 20);
    records.into_iter().map(|(_, value)| value).collect()
}

#[track_caller]
fn assert_survives(fs: &SimFs, values: &[&[u8]]) {
    for seed in 0..20 {
        let fs = fs.fork(seed);
        fs.restart(Crash::PowerFails);
        assert_eq!(values_of(&open(&open_dir(&fs), "t", synced())), values, "seed {seed}");
    }
}

fn put(fs: &SimFs, path: &str, content: &[u8]) {
    fs.replace(Path::new(path), content, true).unwrap();
}

#[test]
fn a_log_that_loses_its_only_segment_before_it_is_in_the_manifest_is_corrupt() {
    let fs = SimFs::new(1);
    drop(journaled(&fs, &[b"a", b"b"]));
    fs.restart(Crash::ProcessDies);
    fs.corrupt(Path::new("/log/t-0/00000000000000000000.log"), None);
    let range = open(&open_dir(&fs), "t", synced()).corrupt_ranges().remove(0);
    assert_eq!(range.first_offset..range.end_offset, 0..2);
}

#[test]
fn small_appends_to_many_logs_share_one_write_and_one_sync() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partitions: Vec<_> = (0..64).map(|n| open(&dir, &format!("t{n}"), synced())).collect();
    let partitions: Vec<&Partition> = partitions.iter().map(Arc::as_ref).collect();
    let round = || {
        let before = fs.changes();
        for partition in &partitions {
            append(partition, &[b"a"], WALL_MS);
        }
        settle(&dir, &partitions);
        fs.changes() - before
    };
    assert_eq!((0..4).map(|_| round()).min(), Some(64 + 2));
    assert!(partitions.iter().all(|each| each.offsets().high_watermark == 4));
}

#[test]
fn a_large_append_is_not_written_twice() {
    let fs = SimFs::new(1);
    let large = vec![7; 200_000];
    let _open = journaled(&fs, &[b"a", b"b", &large, b"c"]);
    assert!(fs.used_bytes() < 250_000);
    assert_survives(&fs, &[b"a", b"b", &large, b"c"]);
}

#[test]
fn the_journal_stays_bounded() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[]);
    dir.set_journal_bytes(2000);
    for _ in 0..200 {
        write(&dir, &partition, b"a");
        while dir.step_background() {}
    }
    for name in ["/log/.journal-0", "/log/.journal-1"] {
        assert!(fs.file_size_bytes(Path::new(name)).unwrap() < 5000);
    }
    assert_eq!(dir.drain_warnings(), [""; 0]);
    assert_survives(&fs, &[&b"a"[..]; 200]);
}

#[test]
fn more_than_one_commit_holds_survives() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let mut partitions: Vec<_> = (0..80).map(|n| open(&dir, &format!("t{n}"), synced())).collect();
    partitions.push(open(&dir, "t", synced()));
    let partitions: Vec<&Partition> = partitions.iter().map(Arc::as_ref).collect();
    let large = vec![7; 60_000];
    for value in [&b"a"[..], &large] {
        for partition in &partitions {
            append(partition, &[value], WALL_MS);
        }
        settle(&dir, &partitions);
    }
    assert!(partitions.iter().all(|each| each.offsets().high_watermark == 2));
    fs.restart(Crash::PowerFails);
    let dir = open_dir(&fs);
    for number in 0..80 {
        assert_eq!(values_of(&open(&dir, &format!("t{number}"), synced()))[1], large);
    }
}

#[test]
fn a_failed_journal_is_used_again_later() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[b"a", b"b"]);
    fs.inject(fault(Operation::Sync, ".journal-1", Effect::DropsPages, 1));
    for _ in 0..1010 {
        write(&dir, &partition, b"c");
        while dir.step_background() {}
    }
    // Only a sync through the journal can succeed now.
    fs.inject(fault(Operation::Sync, ".log", Effect::Fails(libc::EIO), 1));
    write(&dir, &partition, b"d");
    fs.restart(Crash::PowerFails);
    assert_eq!(values_of(&open(&open_dir(&fs), "t", synced())).len(), 1013);
}

#[test]
fn a_clean_shutdown_leaves_complete_segments_and_no_journal() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[b"a", b"b"]);
    partition.close().unwrap();
    dir.close().unwrap();
    fs.restart(Crash::PowerFails);
    let names: Vec<_> = fs.paths().iter().map(|path| path.display().to_string()).collect();
    let left: Vec<_> = names.iter().filter(|name| name.contains("journal")).collect();
    assert_eq!(left, ["/log/.journal-state"]);
    assert_survives(&fs, &[b"a", b"b"]);
}

#[test]
fn truncated_records_do_not_return() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[b"a", b"b", b"c", b"d"]);
    partition.truncate_to(2, WALL_MS).unwrap();
    assert_survives(&fs, &[b"a", b"b"]);
    write(&dir, &partition, b"a longer value");
    assert_survives(&fs, &[b"a", b"b", b"a longer value"]);
}

#[test]
fn a_recreated_topic_does_not_get_the_records_of_its_predecessor() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[b"a", b"b", b"c"]);
    partition.delete().unwrap();
    write(&dir, &open(&dir, "t", synced()), b"new");
    assert_survives(&fs, &[b"new"]);
}

#[test]
fn a_log_that_moves_away_and_back_leaves_no_entries_behind() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[b"a", b"b", b"c"]);
    let other = LogDir::open(&dir_options(Arc::new(fs.clone()), Path::new("/other"))).unwrap();
    let move_to = |target: &Arc<LogDir>| {
        let mut moving = LogMove::new(Arc::clone(&partition), Arc::clone(target), "t-0.0-future");
        moving.finish(WALL_MS).unwrap();
    };
    move_to(&other);
    partition.truncate_to(1, WALL_MS).unwrap();
    write(&other, &partition, b"a longer value");
    write(&other, &partition, b"x");
    move_to(&dir);
    write(&dir, &partition, b"y");
    write(&dir, &partition, b"z");
    assert_survives(&fs, &[b"a", b"a longer value", b"x", b"y", b"z"]);
}

#[test]
fn replay_reports_how_far_a_log_was_synced() {
    for last in [&b"small"[..], &vec![7; 100_000]] {
        let fs = SimFs::new(1);
        let _open = journaled(&fs, &[b"a", b"b", last]);
        fs.restart(Crash::PowerFails);
        let cell = open_dir(&fs).inventory.cell(&topic_partition("t", 0));
        assert_eq!(cell.synced_offset(), 3);
    }
}

#[test]
fn a_failed_journal_is_replaced_by_syncs_of_the_segments() {
    for (operation, effect) in [
        (Operation::Sync, Effect::DropsPages),
        (Operation::Write, Effect::Fails(libc::EIO)),
        (Operation::Write, Effect::Fails(libc::ENOSPC)),
    ] {
        let fs = SimFs::new(1);
        let (dir, partition) = journaled(&fs, &[b"a", b"b"]);
        fs.inject(fault(operation, ".journal-1", effect, 1));
        write(&dir, &partition, b"c");
        write(&dir, &partition, b"d");
        assert!(dir.drain_warnings()[0].contains("each log is synced separately"));
        assert_survives(&fs, &[b"a", b"b", b"c", b"d"]);
    }
}

#[test]
fn a_failed_sync_of_a_segment_commits_nothing_and_loses_no_journaled_record() {
    for seed in 0..20 {
        let fs = SimFs::new(seed);
        let (dir, partition) = journaled(&fs, &[b"a", b"b", b"c"]);
        fs.inject(fault(Operation::Sync, ".log", Effect::DropsPages, 1));
        let large = append(&partition, &[&vec![7; 100_000]], WALL_MS);
        settle(&dir, &[&partition]);
        assert_eq!(partition.append_state(&large), AppendState::Failed);
        partition.reopen(false, WALL_MS).unwrap();
        settle(&dir, &[&partition]);
        fs.restart(Crash::PowerFails);
        assert_eq!(values_of(&open(&open_dir(&fs), "t", synced()))[..3], [b"a", b"b", b"c"]);
    }
}

#[test]
fn a_log_that_cannot_be_synced_keeps_its_entries_and_holds_up_no_other() {
    let fs = SimFs::new(1);
    let (dir, partition) = journaled(&fs, &[b"a", b"b", b"c"]);
    let other = open(&dir, "u", synced());
    (0..3).for_each(|_| write(&dir, &other, b"x"));
    let segment = "t-0/00000000000000000000.log";
    fs.inject(fault(Operation::Sync, segment, Effect::DropsPages, 1000));
    other.truncate_to(1, WALL_MS).unwrap();
    settle(&dir, &[&partition]);
    assert!(!partition.is_online());
    assert_survives(&fs, &[b"a", b"b", b"c"]);
    partition.delete().unwrap();
}

#[test]
fn a_topic_can_be_deleted_on_a_full_disk() {
    let fs = SimFs::new(1);
    let (_dir, partition) = journaled(&fs, &[b"a", b"b"]);
    fs.set_capacity(Some(fs.used_bytes()));
    partition.delete().unwrap();
}

#[test]
fn a_journal_that_is_not_intact_is_reported() {
    type Change = fn(&SimFs, &[u8]);
    const CURRENT: &str = "/log/.journal-0";
    let changes: [(&str, Change); 6] = [
        ("is missing", |fs, _| fs.remove_file(Path::new(CURRENT)).unwrap()),
        ("is missing", |fs, _| put(fs, CURRENT, b"")),
        ("corrupt label", |fs, _| fs.flip_bit(Path::new(CURRENT), 12, 0).unwrap()),
        ("corrupt at byte 512", |fs, _| {
            fs.flip_bit(Path::new(CURRENT), 540, 0).unwrap();
        }),
        ("does not have generation 2", |fs, older| put(fs, CURRENT, older)),
        ("state is missing", |fs, _| put(fs, "/log/.journal-state", b"")),
    ];
    for (expected, change) in changes {
        let fs = SimFs::new(1);
        let (dir, partition) = journaled(&fs, &[b"a", b"b", b"c"]);
        let older = fs.read(Path::new(CURRENT)).unwrap();
        partition.truncate_to(1, WALL_MS).unwrap();
        (0..3).for_each(|_| write(&dir, &partition, b"x"));
        fs.restart(Crash::PowerFails);
        change(&fs, &older);
        let dir = open_dir(&fs);
        assert!(dir.journal_faults().concat().contains(expected), "{expected}");
        assert!(dir.drain_warnings().concat().contains("not intact"), "{expected}");
    }
}

#[test]
fn a_truncated_journal_file_is_reported() {
    let fs = SimFs::new(1);
    let _open = journaled(&fs, &[&b"a"[..]; 20]);
    fs.restart(Crash::PowerFails);
    let file = fs.open(Path::new("/log/.journal-1"), OpenMode::ReadWrite).unwrap();
    file.truncate(1000).unwrap();
    assert!(open_dir(&fs).journal_faults().concat().contains("lost its end"));
}

#[test]
fn the_journal_of_an_earlier_run_is_not_replayed() {
    let fs = SimFs::new(1);
    let _open = journaled(&fs, &[b"a", b"b", b"c"]);
    let names = ["/log/.journal-0", "/log/.journal-1"];
    let older = names.map(|name| fs.read(Path::new(name)).unwrap());
    fs.restart(Crash::ProcessDies);
    let (dir, partition) = journaled(&fs, &[]);
    partition.truncate_to(1, WALL_MS).unwrap();
    write(&dir, &partition, b"a longer value");
    partition.flush().unwrap();
    names.iter().zip(&older).for_each(|(name, old)| put(&fs, name, old));
    assert_survives(&fs, &[b"a", b"a longer value"]);
}

#[test]
fn the_journal_is_discarded_after_kafka_has_used_the_directory() {
    let fs = SimFs::new(1);
    let _open = journaled(&fs, &[b"a", b"b"]);
    fs.restart(Crash::ProcessDies);
    let segment = Path::new("/log/t-0/00000000000000000000.log");
    let file = fs.open(segment, OpenMode::ReadWrite).unwrap();
    let last = file.size_bytes().unwrap() - 2;
    file.write_all_at(&[IoSlice::new(b"k")], last).unwrap();
    let changed = fs.read(segment).unwrap();
    put(&fs, "/log/.kafka_cleanshutdown", br#"{"version":0,"brokerEpoch":12}"#);
    assert!(open_dir(&fs).drain_warnings().concat().contains("discarded"));
    assert_eq!(fs.read(segment).unwrap(), changed);
}

/// What a log must hold after a crash.
#[derive(Default, Debug)]
struct Promise {
    /// The values that were appended, by offset.
    sent: Vec<Vec<u8>>,
    acknowledged_to: usize,
    deleted_to: i64,
}

struct Workload {
    dir: Arc<LogDir>,
    partitions: Vec<Arc<Partition>>,
}

fn small_segments() -> LogConfig {
    LogConfig {
        segment_bytes: 600,
        index_interval_bytes: 150,
        ..synced()
    }
}

impl Workload {
    fn open(fs: &SimFs) -> Result<Self> {
        let dir = LogDir::open(&dir_options(Arc::new(fs.clone()), Path::new("/log")))?;
        dir.set_journal_bytes(1500);
        let opened = TOPICS.iter().map(|topic| try_open(&dir, topic, small_segments()));
        let partitions = opened.collect::<Result<_>>()?;
        Ok(Self { dir, partitions })
    }

    /// Appends to every log `rounds` times. Each value is unique, and its length varies.
    fn produce(&self, fs: &SimFs, promises: &mut BTreeMap<usize, Promise>, rounds: usize) -> Result<()> {
        for _ in 0..rounds {
            let mut appended = Vec::new();
            for (number, partition) in self.partitions.iter().enumerate() {
                let value = format!("{};", fs.changes()).repeat(1 + fs.changes() as usize % 5);
                let records = batch(&[value.as_bytes()], WALL_MS, None);
                let one = partition.append_as_leader(records, None, WALL_MS)?;
                let sent = &mut promises.entry(number).or_default().sent;
                sent.truncate(one.base_offset as usize);
                sent.push(value.into_bytes());
                appended.push(one);
            }
            settle(&self.dir, &self.partitions.iter().map(Arc::as_ref).collect::<Vec<_>>());
            for (number, one) in appended.iter().enumerate() {
                if self.partitions[number].append_state(one) == AppendState::Committed {
                    promises.entry(number).or_default().acknowledged_to = one.last_offset as usize + 1;
                }
            }
            while self.dir.step_background() {}
        }
        Ok(())
    }
}

/// Rolls, truncates, deletes records, re-creates a topic and restarts, while the journal takes checkpoints.
fn run(fs: &SimFs, promises: &mut BTreeMap<usize, Promise>) -> Result<()> {
    let mut load = Workload::open(fs)?;
    load.produce(fs, promises, 10)?;
    let truncated = promises.entry(0).or_default();
    truncated.acknowledged_to = truncated.acknowledged_to.min(8);
    load.partitions[0].truncate_to(8, WALL_MS)?;
    load.produce(fs, promises, 3)?;
    promises.entry(1).or_default().deleted_to = 12;
    load.partitions[1].delete_records(12)?;
    load.produce(fs, promises, 2)?;
    promises.entry(2).or_default().acknowledged_to = 0;
    load.partitions[2].delete()?;
    promises.remove(&2);
    load.partitions[2] = try_open(&load.dir, TOPICS[2], small_segments())?;
    load.produce(fs, promises, 3)?;
    if !fs.is_down() {
        let crash_at = fs.scheduled_crash();
        fs.restart(Crash::ProcessDies);
        if let Some(at) = crash_at {
            fs.crash_after(at);
        }
        load = Workload::open(fs)?;
    }
    load.produce(fs, promises, 3)?;
    load.partitions.iter().try_for_each(|partition| partition.close())?;
    load.dir.close()
}

fn check(fs: &SimFs, promises: &BTreeMap<usize, Promise>, context: &str) {
    let load = Workload::open(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
    for (number, promise) in promises {
        let offsets = load.partitions[*number].offsets();
        let context = format!("{context}, log {number}: {offsets:?}");
        let (start, end) = (offsets.log_start_offset as usize, offsets.log_end_offset as usize);
        assert!(end >= promise.acknowledged_to, "{context}");
        assert!(offsets.log_start_offset <= promise.deleted_to, "{context}");
        assert_eq!(
            values_of(&load.partitions[*number]),
            promise.sent[start..end],
            "{context}"
        );
    }
}

/// Set the `CRASH_SEEDS` environment variable to run more than the default number of seeds.
fn enumerate(crash: Crash) {
    let seeds = std::env::var("CRASH_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let whole = SimFs::new(0);
    run(&whole, &mut BTreeMap::new()).unwrap();
    for seed in 0..seeds {
        for at in 0..whole.changes() {
            let fs = SimFs::new(seed * 1_000_003 + at);
            fs.crash_after(at);
            let mut promises = BTreeMap::new();
            let _ = run(&fs, &mut promises);
            assert!(fs.is_down());
            fs.restart(crash);
            let context = format!("{crash:?} in change {at} with seed {seed}");
            check(&fs, &promises, &context);
            fs.restart(Crash::PowerFails);
            check(&fs, &promises, &format!("a power failure after {context}"));
        }
    }
}

#[test]
fn the_power_fails_in_every_change() {
    enumerate(Crash::PowerFails);
}

#[test]
fn the_process_dies_in_every_change() {
    enumerate(Crash::ProcessDies);
}
