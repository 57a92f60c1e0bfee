//! Offsets that are missing between two segments: compaction leaves such gaps, and so does a disk that loses records.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use ottla_core::partition::Partition;
use ottla_core::record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_core::storage::config::{CleanupPolicy, LogConfig};
use ottla_core::storage::fs::{LogFs, OpenMode};
use ottla_core::storage::log_dir::LogDir;
use ottla_core::storage::sim_fs::{Crash, Effect, Operation, SimFs};

use super::faults::{check_prefix, fault, send, small_segments};
use super::support::{WALL_MS, commit, consume, open, open_dir, settle, try_open};

const RECORDS: i64 = 30;
const FOREIGN_OFFSETS: [i64; 3] = [0, 10, 20];

fn compacted() -> LogConfig {
    LogConfig {
        cleanup_policy: CleanupPolicy {
            delete: false,
            compact: true,
        },
        ..small_segments()
    }
}

/// Several segments, none of them synced.
fn fill(dir: &LogDir, partition: &Partition) {
    for _ in 0..RECORDS {
        commit(dir, partition, &send(partition).unwrap());
    }
}

/// The names of a partition's files are durable, whatever becomes of their content.
fn sync_names(fs: &SimFs, name: &str) {
    fs.sync_dir(&Path::new("/log").join(name)).unwrap();
    fs.sync_dir(Path::new("/log")).unwrap();
}

/// A compacted log that no checkpoint knows, with one record in each segment.
fn plant_foreign(fs: &SimFs) {
    fs.create_dir_all(Path::new("/log/foreign-0")).unwrap();
    for base_offset in FOREIGN_OFFSETS {
        let options = BatchOptions {
            base_offset,
            ..BatchOptions::default()
        };
        let batch = build_batch(options, [NewRecord::default()]).unwrap();
        let path = format!("/log/foreign-0/{base_offset:020}.log");
        let file = fs.open(Path::new(&path), OpenMode::Create).unwrap();
        file.write_all_at(&[IoSlice::new(&batch)], 0).unwrap();
        file.sync_data().unwrap();
    }
    fs.sync_dir(Path::new("/")).unwrap();
    sync_names(fs, "foreign-0");
}

fn restart(fs: &SimFs, crash: Crash) -> Arc<LogDir> {
    fs.restart(crash);
    open_dir(fs)
}

fn expect_foreign_whole(dir: &Arc<LogDir>, config: LogConfig) {
    let found = consume(&open(dir, "foreign", config), 0, 1 << 20);
    assert_eq!(
        found.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(),
        FOREIGN_OFFSETS
    );
}

#[test]
fn a_power_failure_leaves_no_hole_in_a_young_compacted_log() {
    for config_before in [compacted(), small_segments()] {
        for fs in (0..40).map(SimFs::new) {
            let dir = open_dir(&fs);
            fill(&dir, &open(&dir, "t", config_before.clone()));
            sync_names(&fs, "t-0");
            check_prefix(&open(&restart(&fs, Crash::PowerFails), "t", compacted()));
        }
    }
}

#[test]
fn a_failed_sync_leaves_no_hole_in_a_compacted_log_that_no_checkpoint_knew() {
    for fs in (0..40).map(SimFs::new) {
        let dir = open_dir(&fs);
        let partition = open(&dir, "t", compacted());
        commit(&dir, &partition, &send(&partition).unwrap());
        let dir = restart(&fs, Crash::ProcessDies);
        let partition = open(&dir, "t", compacted());
        fill(&dir, &partition);
        fs.inject(fault(&format!("{:020}.log", 0), Operation::Sync, Effect::Forgets));
        while dir.step_background() {}
        settle(&dir, &[&partition]);
        partition.reopen(false, WALL_MS).unwrap();
        check_prefix(&partition);
    }
}

#[test]
fn a_log_rolls_only_once_a_checkpoint_knows_it() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", compacted());
    let checkpoint = "recovery-point-offset-checkpoint.tmp";
    fs.inject(fault(checkpoint, Operation::Write, Effect::Fails(libc::ENOSPC)));
    for _ in 0..RECORDS {
        send(&partition).unwrap();
        settle(&dir, &[&partition]);
        dir.step_writer(); // finds room again
    }
    assert_eq!(partition.offsets().log_end_offset, RECORDS - 1, "one was taken back");
    sync_names(&fs, "t-0");
    for fs in (0..40).map(|seed| fs.fork(seed)) {
        check_prefix(&open(&restart(&fs, Crash::PowerFails), "t", compacted()));
    }
}

#[test]
fn an_early_checkpoint_keeps_the_gaps_of_a_foreign_log() {
    for is_opened in [false, true] {
        let fs = SimFs::new(1);
        drop(open_dir(&fs));
        plant_foreign(&fs);
        let dir = open_dir(&fs);
        if !is_opened {
            fs.inject(fault(".log", Operation::Read, Effect::Fails(libc::EIO)));
        }
        assert_eq!(try_open(&dir, "foreign", compacted()).is_ok(), is_opened);
        dir.write_checkpoints().unwrap();
        expect_foreign_whole(&restart(&fs, Crash::PowerFails), compacted());
    }
}

#[test]
fn a_second_start_keeps_the_gaps_of_a_foreign_directory() {
    let fs = SimFs::new(1);
    plant_foreign(&fs);
    let dir = open_dir(&fs);
    expect_foreign_whole(&dir, LogConfig::default());
    sync_names(&fs, "foreign-0");
    expect_foreign_whole(&restart(&fs, Crash::PowerFails), LogConfig::default());
}
