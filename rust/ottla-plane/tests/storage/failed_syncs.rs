//! A sync fails, and the kernel drops the pages that it could not write.

use std::path::Path;
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::error::Error;
use ottla_log::fs::LogFs;
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use ottla_plane::partition::Partition;

use super::faults::{check_prefix, fault, send, small_segments, while_a_checkpoint_stalls};
use super::support::{WALL_MS, append, commit, consume, open, open_dir, settle, try_open};

const RECORDS: i64 = 30;

/// Returns logs whose first segment has just lost records in a failed sync, and whose later segments were synced after
/// that failure.
fn logs_with_lost_pages() -> Vec<(SimFs, Arc<LogDir>, Arc<Partition>)> {
    let first = Path::new("/log/t-0/00000000000000000000.log");
    let lose_pages = |fs: SimFs| {
        let dir = open_dir(&fs);
        let partition = open(&dir, "t", small_segments());
        for _ in 0..RECORDS {
            commit(&dir, &partition, &send(&partition).unwrap());
        }
        let size_bytes = fs.file_size_bytes(first).unwrap();
        fs.inject(fault(first.to_str().unwrap(), Operation::Sync, Effect::DropsPages));
        while dir.step_background() {}
        (fs.file_size_bytes(first).unwrap() < size_bytes).then_some((fs, dir, partition))
    };
    let logs: Vec<_> = (0..20).map(SimFs::new).filter_map(lose_pages).collect();
    assert!(logs.len() > 5);
    logs
}

fn expect_rejection(partition: &Partition, last_offset: i64) {
    let rejection = partition.reopen(true, WALL_MS).unwrap_err().to_string();
    assert!(rejection.contains("the disk has lost offsets"), "{rejection}");
    assert!(rejection.ends_with(&format!("to {last_offset}")), "{rejection}");
    assert!(matches!(send(partition), Err(Error::LogOffline { .. })));
}

#[test]
fn a_log_that_lost_acknowledged_records_reopens_only_if_loss_is_allowed() {
    for (_, dir, partition) in logs_with_lost_pages() {
        settle(&dir, &[&partition]);
        expect_rejection(&partition, RECORDS - 1);
        expect_rejection(&partition, RECORDS - 1);
        partition.reopen(false, WALL_MS).unwrap();
        assert!(partition.offsets().high_watermark < RECORDS);
        commit(&dir, &partition, &send(&partition).unwrap());
        check_prefix(&partition);
    }
}

#[test]
fn a_truncation_does_not_hide_a_sync_that_failed_meanwhile() {
    for (_, dir, partition) in logs_with_lost_pages() {
        partition.truncate_to(RECORDS - 2, WALL_MS).unwrap_err();
        settle(&dir, &[&partition]);
        expect_rejection(&partition, RECORDS - 3);
    }
}

#[test]
fn startup_fully_checks_a_log_that_was_not_recovered() {
    for is_stopped in [false, true] {
        for (fs, dir, partition) in logs_with_lost_pages() {
            settle(&dir, &[&partition]);
            if is_stopped {
                partition.close().unwrap_err();
                dir.close().unwrap();
            } else {
                fs.inject(fault(".log", Operation::Write, Effect::Fails(libc::EIO)));
                partition.reopen(true, WALL_MS).unwrap_err();
            }
            fs.restart(Crash::ProcessDies);
            let dir = open_dir(&fs);
            assert!(dir.had_failed_logs());
            check_prefix(&open(&dir, "t", small_segments()));
            fs.restart(Crash::ProcessDies);
            assert!(!open_dir(&fs).had_failed_logs());
        }
    }
}

#[test]
fn startup_checks_all_logs_after_a_shutdown_whose_sync_failed() {
    for fs in (0..20).map(SimFs::new) {
        let dir = open_dir(&fs);
        let partition = open(&dir, "t", LogConfig::default());
        for _ in 0..200 {
            commit(&dir, &partition, &send(&partition).unwrap());
        }
        fs.inject(fault(".log", Operation::Sync, Effect::DropsPages));
        partition.close().unwrap();
        dir.close().unwrap_err();
        let dir = open_dir(&fs);
        assert!(dir.had_failed_logs());
        check_prefix(&open(&dir, "t", LogConfig::default()));
    }
}

#[test]
fn startup_detects_a_failed_sync_whose_completion_was_never_processed() {
    for (fs, _dir, _partition) in logs_with_lost_pages() {
        fs.restart(Crash::ProcessDies);
        let dir = open_dir(&fs);
        assert!(dir.had_failed_logs());
        check_prefix(&open(&dir, "t", small_segments()));
    }
}

#[test]
fn startup_detects_a_sync_that_failed_while_the_previous_startup_opened_other_logs() {
    for fs in (0..20).map(SimFs::new) {
        let dir = open_dir(&fs);
        for topic in ["t", "unopened"] {
            let partition = open(&dir, topic, small_segments());
            for _ in 0..RECORDS {
                commit(&dir, &partition, &send(&partition).unwrap());
            }
        }
        fs.restart(Crash::ProcessDies);
        let dir = open_dir(&fs);
        let _partition = open(&dir, "t", small_segments());
        fs.inject(fault(".log", Operation::Sync, Effect::DropsPages));
        while dir.step_background() {}
        fs.restart(Crash::ProcessDies);
        let dir = open_dir(&fs);
        assert!(dir.had_failed_logs());
        check_prefix(&open(&dir, "t", small_segments()));
    }
}

#[test]
fn startup_detects_a_sync_that_failed_during_a_truncation() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    for _ in 0..RECORDS {
        commit(&dir, &partition, &send(&partition).unwrap());
    }
    fs.inject(fault(".log", Operation::Sync, Effect::DropsPages));
    partition.truncate_to(RECORDS - 2, WALL_MS).unwrap_err();
    fs.restart(Crash::ProcessDies);
    assert!(open_dir(&fs).had_failed_logs());
}

/// After a failed sync, the kernel may mark pages as clean although they were never written to disk.
#[test]
fn startup_rewrites_the_unsynced_data_of_a_failed_log() {
    for (fs, _dir, _partition) in logs_with_lost_pages() {
        fs.restart(Crash::ProcessDies);
        fs.inject(fault(".log", Operation::Sync, Effect::Fails(libc::EIO)));
        let rejection = try_open(&open_dir(&fs), "t", small_segments()).unwrap_err();
        assert!(rejection.to_string().contains("rewriting unsynced"), "{rejection}");
    }
}

#[test]
fn a_log_goes_offline_before_its_failed_sync_is_recorded_on_disk() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", small_segments());
    for _ in 0..RECORDS {
        commit(&dir, &partition, &send(&partition).unwrap());
    }
    fs.inject(fault(".log", Operation::Sync, Effect::DropsPages));
    std::thread::scope(|scope| {
        while_a_checkpoint_stalls(&fs, &dir, || {
            scope.spawn(|| dir.step_background());
            while !matches!(send(&partition), Err(Error::LogOffline { .. })) {
                settle(&dir, &[&partition]);
            }
        });
    });
}

#[test]
fn a_rejected_log_is_not_rewritten_on_each_attempt() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    for _ in 0..RECORDS {
        commit(&dir, &partition, &send(&partition).unwrap());
    }
    // The first batch now seems to have a later format.
    fs.flip_bit(Path::new("/log/t-0/00000000000000000000.log"), 16, 0)
        .unwrap();
    for _ in 0..2 {
        fs.restart(Crash::ProcessDies);
        let dir = open_dir(&fs);
        for _ in 0..3 {
            let rejection = try_open(&dir, "t", LogConfig::default()).unwrap_err();
            assert!(matches!(rejection, Error::Corrupt { .. }), "{rejection}");
            fs.inject(fault(".log", Operation::Write, Effect::Fails(libc::EIO)));
        }
        fs.heal();
    }
}

#[test]
fn a_segment_of_several_mib_is_written_again_whole_after_a_failed_sync() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    let expected: Vec<_> = (0..9).map(|offset| (offset, vec![offset as u8; 300_000])).collect();
    for (_, value) in &expected {
        commit(&dir, &partition, &append(&partition, &[value], WALL_MS));
    }
    fs.inject(fault(".log", Operation::Sync, Effect::Fails(libc::EIO)));
    partition.flush().unwrap_err();
    settle(&dir, &[&partition]);
    // The third write is the one of the last, partial piece.
    fs.inject(Fault {
        after: 2,
        ..fault(".log", Operation::Write, Effect::Fails(libc::EIO))
    });
    partition.reopen(true, WALL_MS).unwrap_err();
    partition.reopen(true, WALL_MS).unwrap();
    assert_eq!(partition.flush().unwrap(), 9);
    fs.restart(Crash::PowerFails);
    let dir = open_dir(&fs);
    let found = consume(&open(&dir, "t", LogConfig::default()), 0, 1 << 20);
    assert!(found == expected, "{} records", found.len());
}
