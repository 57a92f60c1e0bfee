//! What a follower rejects, and what it keeps of the records that it truncates.

use std::sync::Arc;

use bytes::Bytes;
use ottla_log::config::LogConfig;
use ottla_log::error::Error;
use ottla_log::fs::LogFs;
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::{Crash, SimFs};
use ottla_plane::partition::{EpochEndOffset, FollowerRole, Partition};
use ottla_record::batch::Batches;

use crate::support::{WALL_MS, append, batch, commit, consume, open, open_dir, topic_partition};

const EPOCH: i32 = 2;
const END_OFFSET: i64 = 20;

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 400,
        ..LogConfig::default()
    }
}

/// Returns a follower that has led, with committed records in several segments and two more that it has not committed.
fn former_leader(dir: &Arc<LogDir>) -> Arc<Partition> {
    let partition = open(dir, "t", config());
    for _ in 0..END_OFFSET - 2 {
        commit(dir, &partition, &append(&partition, &[b"committed"], WALL_MS));
    }
    append(&partition, &[b"late"], WALL_MS);
    append(&partition, &[b"late"], WALL_MS);
    let role = FollowerRole {
        leader_id: 2,
        leader_epoch: EPOCH,
        partition_epoch: 1,
    };
    partition.follow(role).unwrap();
    partition.flush().unwrap();
    partition.catch_up_with_writer();
    while dir.step_background() {}
    dir.write_checkpoints().unwrap();
    partition
}

fn truncate(partition: &Partition, end_offset: i64) -> Result<(), Error> {
    let diverging = EpochEndOffset {
        leader_epoch: 1,
        end_offset,
    };
    partition.truncate_as_follower(diverging, EPOCH, WALL_MS)
}

/// Returns the offsets of the whole batches in all set-aside files.
fn kept_offsets(fs: &SimFs, dir: &LogDir) -> Vec<i64> {
    let mut offsets = Vec::new();
    for (_, path, _) in dir.list_set_aside().unwrap() {
        let bytes = fs.read(&path).unwrap();
        let batches = Batches::new(&bytes).map_while(Result::ok);
        let intact = batches.filter(|batch| batch.verify_crc().is_ok());
        offsets.extend(intact.map(|batch| batch.base_offset()));
    }
    offsets.sort_unstable();
    offsets
}

#[test]
fn a_truncation_sets_exactly_its_records_aside() {
    for offset in 0..END_OFFSET {
        let fs = SimFs::new(1);
        let dir = open_dir(&fs);
        truncate(&former_leader(&dir), offset).unwrap();
        assert_eq!(kept_offsets(&fs, &dir), (offset..END_OFFSET).collect::<Vec<_>>());
        let files = dir.list_set_aside().unwrap();
        let is_committed = files.iter().any(|(file, ..)| file.is_committed);
        assert_eq!(is_committed, offset < END_OFFSET - 2, "truncated to {offset}");
    }
}

#[test]
fn a_crash_at_any_step_of_a_truncation_leaves_each_record_in_the_log_or_set_aside() {
    for crash in [Crash::ProcessDies, Crash::PowerFails] {
        for steps in 0.. {
            let fs = SimFs::new(steps);
            let partition = former_leader(&open_dir(&fs));
            fs.crash_after(fs.changes() + steps);
            let is_done = truncate(&partition, 7).is_ok() && !fs.is_down();
            drop(partition);
            fs.restart(crash);
            let dir = open_dir(&fs);
            let mut found = kept_offsets(&fs, &dir);
            let in_log = consume(&open(&dir, "t", config()), 0, 1000);
            found.extend(in_log.iter().map(|(offset, _)| *offset));
            let missing: Vec<i64> = (0..END_OFFSET).filter(|offset| !found.contains(offset)).collect();
            assert!(missing.is_empty(), "{crash:?} after {steps} lost {missing:?}");
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn records_that_the_leader_has_deleted_are_not_set_aside() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = former_leader(&dir);
    partition.truncate_fully_and_start_at(100, EPOCH, WALL_MS).unwrap();
    assert_eq!(dir.list_set_aside().unwrap(), []);
}

#[test]
fn a_follower_rejects_and_reports_a_batch_with_a_flipped_bit() {
    let dir = open_dir(&SimFs::new(1));
    let partition = former_leader(&dir);
    let mut fetched = batch(&[b"value"], WALL_MS, None);
    fetched.stamp(END_OFFSET, EPOCH);
    let mut bytes = fetched.into_bytes();
    bytes[65] ^= 1;
    let appended = partition.append_as_follower(&Bytes::from(bytes), END_OFFSET, EPOCH, WALL_MS);
    assert!(matches!(appended, Err(Error::CorruptBatch { .. })));
    let rejected = dir.take_rejected_fetches();
    assert_eq!(rejected.get(&topic_partition("t", 0)), Some(&END_OFFSET));
}
