//! Offset gaps in a log, caused by compaction or by a disk that loses records.

use std::path::Path;
use std::sync::Arc;

use ottla_log::config::{CleanupPolicy, LogConfig};
use ottla_log::fs::LogFs;
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::{Crash, Effect, Operation, SimFs};
use ottla_plane::partition::Partition;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};

use super::faults::{check_prefix, fault, send, small_segments, while_a_checkpoint_stalls};
use super::support::{WALL_MS, commit, consume, open, open_dir, settle, try_open};

const RECORDS: i64 = 30;
const FOREIGN_OFFSETS: [i64; 9] = [0, 3, 6, 10, 13, 16, 20, 23, 26];

fn compacted() -> LogConfig {
    LogConfig {
        cleanup_policy: CleanupPolicy {
            delete: false,
            compact: true,
        },
        ..small_segments()
    }
}

/// Writes several segments without syncing them.
fn fill(dir: &LogDir, partition: &Partition) {
    for _ in 0..RECORDS {
        commit(dir, partition, &send(partition).unwrap());
    }
}

/// Makes a partition's file names durable, but not their contents.
fn sync_names(fs: &SimFs, name: &str) {
    fs.sync_dir(&Path::new("/log").join(name)).unwrap();
    fs.sync_dir(Path::new("/log")).unwrap();
}

/// Writes a log as if another program had compacted it, with gaps within and between segments.
fn plant_foreign(fs: &SimFs) {
    fs.create_dir_all(Path::new("/log/foreign-0")).unwrap();
    for offsets in FOREIGN_OFFSETS.chunks(3) {
        let batch_at = |&base_offset: &i64| {
            let options = BatchOptions {
                base_offset,
                ..BatchOptions::default()
            };
            build_batch(options, [NewRecord::default()]).unwrap()
        };
        let batches = offsets.iter().map(batch_at).collect::<Vec<_>>().concat();
        let path = format!("/log/foreign-0/{:020}.log", offsets[0]);
        fs.replace(Path::new(&path), &batches, true).unwrap();
    }
    fs.sync_dir(Path::new("/")).unwrap();
    sync_names(fs, "foreign-0");
}

/// Returns a directory as Apache Kafka leaves it after a crash: the checkpointed recovery point is below the gaps.
fn foreign_directory(seed: u64) -> SimFs {
    let fs = SimFs::new(seed);
    plant_foreign(&fs);
    let checkpoint = Path::new("/log/recovery-point-offset-checkpoint");
    fs.replace(checkpoint, b"0\n1\nforeign 0 0\n", true).unwrap();
    fs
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
fn a_power_failure_leaves_no_gap_in_a_new_compacted_log() {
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
fn a_failed_sync_leaves_no_gap_in_a_compacted_log_without_a_checkpoint() {
    for fs in (0..40).map(SimFs::new) {
        let dir = open_dir(&fs);
        let partition = open(&dir, "t", compacted());
        commit(&dir, &partition, &send(&partition).unwrap());
        let dir = restart(&fs, Crash::ProcessDies);
        let partition = open(&dir, "t", compacted());
        fill(&dir, &partition);
        fs.inject(fault(&format!("{:020}.log", 0), Operation::Sync, Effect::DropsPages));
        while dir.step_background() {}
        settle(&dir, &[&partition]);
        partition.reopen(false, WALL_MS).unwrap();
        check_prefix(&partition);
    }
}

#[test]
fn a_log_rolls_only_after_it_is_checkpointed() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", compacted());
    let checkpoint = "recovery-point-offset-checkpoint.tmp";
    fs.inject(fault(checkpoint, Operation::Write, Effect::Fails(libc::ENOSPC)));
    for _ in 0..RECORDS {
        send(&partition).unwrap();
        settle(&dir, &[&partition]);
        dir.step_writer(); // detects that there is free space again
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
fn a_second_startup_keeps_the_gaps_of_a_foreign_directory() {
    for crash in [Crash::ProcessDies, Crash::PowerFails] {
        for failing in [None, Some(Operation::Read), Some(Operation::Sync)] {
            let fs = foreign_directory(1);
            let dir = open_dir(&fs);
            if let Some(operation) = failing {
                fs.inject(fault(".log", operation, Effect::Fails(libc::EIO)));
            }
            assert_eq!(
                try_open(&dir, "foreign", LogConfig::default()).is_ok(),
                failing.is_none()
            );
            sync_names(&fs, "foreign-0");
            expect_foreign_whole(&restart(&fs, crash), LogConfig::default());
        }
    }
}

#[test]
fn a_foreign_log_can_be_truncated_after_a_gap() {
    let partition = open(&open_dir(&foreign_directory(1)), "foreign", LogConfig::default());
    partition.truncate_to(16, WALL_MS).unwrap();
    assert_eq!(partition.offsets().log_end_offset, 14);
}

#[test]
fn a_power_failure_leaves_no_gap_in_a_new_log_next_to_a_foreign_one() {
    for fs in (0..40).map(foreign_directory) {
        let dir = open_dir(&fs);
        fill(&dir, &open(&dir, "t", small_segments()));
        sync_names(&fs, "t-0");
        let dir = restart(&fs, Crash::PowerFails);
        check_prefix(&open(&dir, "t", small_segments()));
        expect_foreign_whole(&dir, LogConfig::default());
    }
}

#[test]
fn a_later_roll_waits_for_no_checkpoint() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", small_segments());
    fill(&dir, &partition);
    while_a_checkpoint_stalls(&fs, &dir, || fill(&dir, &partition));
}
