//! Synced topics: the high watermark, followers and transactions wait for a sync, and unsynced topics do not.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::config::{LogConfig, SyncConfig};
use ottla_log::log_dir::{LogDir, LogDirOptions};
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use ottla_plane::partition::{AppendState, FollowerRole, Partition};
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::validate::Origin;

use super::support::{WALL_MS, append, batch, commit, consume, dir_options, open, open_dir, settle, validated};

pub fn synced() -> LogConfig {
    with_sync(true, true)
}

fn with_sync(is_enabled: bool, covers_transactions: bool) -> LogConfig {
    LogConfig {
        sync: SyncConfig {
            is_enabled,
            covers_transactions,
        },
        ..LogConfig::default()
    }
}

pub fn fault(operation: Operation, path_suffix: &str, effect: Effect, times: u32) -> Fault {
    Fault {
        operation,
        path_suffix: path_suffix.to_owned(),
        effect,
        after: 0,
        times,
    }
}

/// Writes the queued appends, but does not sync them.
fn write(dir: &LogDir, partition: &Partition) {
    dir.step_writer();
    for completion in dir.drain_completions() {
        partition.on_completion(&completion);
    }
}

fn follow(partition: &Partition) {
    let role = FollowerRole {
        leader_id: 2,
        leader_epoch: 5,
        partition_epoch: 5,
    };
    partition.follow(role).unwrap();
}

fn replicate(partition: &Partition, offset: i64) {
    let mut records = batch(&[b"copy"], WALL_MS, None);
    records.stamp(offset, 5);
    let records = Bytes::from(records.into_bytes());
    let end_offset = partition.offsets().log_end_offset;
    partition.append_as_follower(&records, end_offset, 5, WALL_MS).unwrap();
}

/// Returns the least log end offset that a power failure leaves, over several outcomes.
fn surviving_end(fs: &SimFs) -> i64 {
    let end_after = |seed| {
        let fs = fs.fork(seed);
        fs.restart(Crash::PowerFails);
        open(&open_dir(&fs), "t", synced()).offsets().log_end_offset
    };
    (0..20).map(end_after).min().unwrap()
}

#[test]
fn a_record_is_written_for_acks_1_before_it_is_synced_and_committed() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", synced());
    for offset in 0..3 {
        let appended = append(&partition, &[b"a"], WALL_MS);
        write(&dir, &partition);
        assert_eq!(partition.append_state(&appended), AppendState::Written);
        assert_eq!(consume(&partition, 0, 1000).len() as i64, offset);
        commit(&dir, &partition, &appended);
        assert_eq!(surviving_end(&fs), offset + 1);
    }
}

#[test]
fn the_high_watermark_stops_between_a_synced_and_a_written_append() {
    let dir = open_dir(&SimFs::new(1));
    let partition = open(&dir, "t", synced());
    for _ in 0..2 {
        append(&partition, &[b"a"], WALL_MS);
        write(&dir, &partition);
    }
    assert_eq!(partition.offsets().written_offset, 2);
    assert_eq!(consume(&partition, 0, 1000), [(0, b"a".to_vec())]);
}

#[test]
fn a_follower_reports_only_synced_records() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", synced());
    follow(&partition);
    replicate(&partition, 0);
    write(&dir, &partition);
    assert_eq!(partition.follower_position(5).unwrap(), None);
    partition.wait_committable();
    assert_eq!(partition.follower_position(5).unwrap().unwrap().fetch_offset, 1);
    assert_eq!(surviving_end(&fs), 1);
}

#[test]
fn a_replicated_gap_survives_a_power_failure() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", synced());
    follow(&partition);
    for offset in [0, 1, 7] {
        replicate(&partition, offset);
        partition.wait_committable();
    }
    assert_eq!(surviving_end(&fs), 8);
}

#[test]
fn a_follower_that_becomes_the_leader_commits_only_synced_records() {
    let dir = open_dir(&SimFs::new(1));
    let partition = open(&dir, "t", synced());
    follow(&partition);
    replicate(&partition, 0);
    write(&dir, &partition);
    partition.set_leadership(6).unwrap();
    assert_eq!(partition.offsets().high_watermark, 0);
    settle(&dir, &[&partition]);
    assert_eq!(partition.offsets().high_watermark, 1);
}

#[test]
fn records_that_a_killed_process_left_in_the_page_cache_are_synced_at_startup() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", synced());
    append(&partition, &[b"a"], WALL_MS);
    write(&dir, &partition);
    assert_eq!(surviving_end(&fs), 0);
    fs.restart(Crash::ProcessDies);
    assert_eq!(open(&open_dir(&fs), "t", synced()).offsets().high_watermark, 1);
    assert_eq!(surviving_end(&fs), 1);
}

#[test]
fn enabling_the_setting_syncs_the_earlier_records() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", with_sync(false, false));
    commit(&dir, &partition, &append(&partition, &[b"a"], WALL_MS));
    assert_eq!(surviving_end(&fs), 0);
    partition.configure(synced());
    settle(&dir, &[&partition]);
    assert_eq!(surviving_end(&fs), 1);
}

#[test]
fn disabling_the_setting_commits_the_waiting_records() {
    let dir = open_dir(&SimFs::new(1));
    let partition = open(&dir, "t", synced());
    let appended = append(&partition, &[b"a"], WALL_MS);
    partition.configure(with_sync(false, false));
    commit(&dir, &partition, &appended);
}

#[test]
fn an_unsynced_topic_syncs_a_transactional_batch_and_what_precedes_it() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", with_sync(false, true));
    for sequence in 0..3 {
        let plain = append(&partition, &[b"plain"], WALL_MS);
        write(&dir, &partition);
        assert_eq!(partition.append_state(&plain), AppendState::Committed);
        let options = BatchOptions {
            producer_id: 1,
            producer_epoch: 0,
            base_sequence: sequence,
            transactional: true,
            ..BatchOptions::default()
        };
        let record = NewRecord {
            timestamp_ms: WALL_MS,
            ..NewRecord::default()
        };
        let records = validated(&build_batch(options, [record]).unwrap(), Origin::Client);
        let appended = partition.append_as_leader(records, None, WALL_MS).unwrap();
        write(&dir, &partition);
        assert_eq!(partition.append_state(&appended), AppendState::Written);
        commit(&dir, &partition, &appended);
        assert_eq!(surviving_end(&fs), appended.last_offset + 1);
    }
}

#[test]
fn records_before_a_rolled_back_append_are_still_synced() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", synced());
    let kept = append(&partition, &[b"a"], WALL_MS);
    dir.step_writer();
    fs.inject(fault(Operation::Write, ".log", Effect::Fails(libc::ENOSPC), 1));
    let lost = append(&partition, &[b"b"], WALL_MS);
    settle(&dir, &[&partition]);
    commit(&dir, &partition, &kept);
    assert_eq!(partition.append_state(&lost), AppendState::Failed);
    assert_eq!(surviving_end(&fs), 1);
}

#[test]
fn an_unsynced_topic_does_not_wait_behind_a_stalled_sync() {
    for stalled in [".log", ".journal-1"] {
        let fs = SimFs::new(1);
        let options = LogDirOptions {
            threads: true,
            ..dir_options(Arc::new(fs.clone()), Path::new("/log"))
        };
        let dir = LogDir::open(&options).unwrap();
        let (slow, fast) = (open(&dir, "t", synced()), open(&dir, "u", LogConfig::default()));
        fs.inject(fault(Operation::Sync, stalled, Effect::Stalls, 1));
        append(&slow, &[b"a"], WALL_MS);
        while fs.stalled() == 0 {
            std::thread::yield_now();
        }
        append(&slow, &[b"b"], WALL_MS);
        append(&fast, &[b"a"], WALL_MS);
        fast.wait_committable();
        assert_eq!(fast.offsets().written_offset, 1);
        fs.release_stalled();
        slow.wait_committable();
        assert_eq!(surviving_end(&fs), 2);
    }
}
