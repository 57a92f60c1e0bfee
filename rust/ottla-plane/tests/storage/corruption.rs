//! Silent corruption: the position of a corrupt batch is logged once, and every read of that batch fails.

use std::path::Path;
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::error::{Error, Result};
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::SimFs;
use ottla_plane::partition::{Partition, ReadResult};
use ottla_record::types::Isolation;

use super::support::{WALL_MS, append, open, open_dir, records_of, settle};

const RECORDS: i64 = 40;
/// Size of a batch with a single one-byte record.
const BATCH_BYTES: usize = 69;
const FIRST_SEGMENT: &str = "/log/t-0/00000000000000000000.log";

/// Creates a log of several segments whose first batches are not in memory, and flips a bit in the first segment.
fn corrupt(position: usize, bit: u8) -> (Arc<LogDir>, Arc<Partition>) {
    let fs = SimFs::new(1);
    let config = LogConfig {
        segment_bytes: 20 * BATCH_BYTES as u32,
        index_interval_bytes: 4 * BATCH_BYTES as u32,
        ..LogConfig::default()
    };
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", config.clone());
    for number in 0..RECORDS {
        append(&partition, &[b"v"], WALL_MS + number);
        settle(&dir, &[&partition]);
    }
    partition.close().unwrap();
    dir.close().unwrap();
    fs.flip_bit(Path::new(FIRST_SEGMENT), position, bit).unwrap();
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", config);
    settle(&dir, &[&partition]);
    assert_eq!(dir.drain_warnings(), Vec::<String>::new());
    (dir, partition)
}

fn read(partition: &Partition, offset: i64) -> Result<ReadResult> {
    partition.read(offset, 1 << 20, Isolation::ReadUncommitted, true, -1, -1)
}

#[track_caller]
fn assert_corrupt_at<T: std::fmt::Debug>(found: Result<T>, batch: usize) {
    match found {
        Err(Error::CorruptBatch { file, position, .. }) => {
            assert_eq!(
                (file.as_str(), position),
                ("t-0/00000000000000000000.log", (batch * BATCH_BYTES) as u64)
            );
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn reading_a_batch_with_a_corrupt_length_reports_corruption() {
    for batch in [0, 1, 7] {
        // Flip the lowest bit, then the sign bit, in the most significant byte of the batch's length field.
        for bit in [0, 7] {
            let (dir, partition) = corrupt(batch * BATCH_BYTES + 8, bit);
            for _ in 0..3 {
                assert_corrupt_at(read(&partition, batch as i64), batch);
            }
            let warnings = dir.drain_warnings();
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            assert!(warnings[0].contains(&format!("t-0/00000000000000000000.log at byte {}", batch * BATCH_BYTES)));
            assert_eq!(
                records_of(&read(&partition, 20).unwrap()).first(),
                Some(&(20, b"v".to_vec()))
            );
        }
    }
}

#[test]
fn a_read_after_corruption_is_served_if_an_index_entry_leads_past_it() {
    let (_dir, partition) = corrupt(BATCH_BYTES + 8, 0);
    assert_corrupt_at(read(&partition, 2), 1);
    let found = records_of(&read(&partition, 15).unwrap());
    assert!(found.contains(&(15, b"v".to_vec())), "{found:?}");
}

#[test]
fn a_lookup_by_time_reports_corrupt_bytes() {
    let (_dir, partition) = corrupt(BATCH_BYTES + 8, 0);
    assert_corrupt_at(
        partition.list_offset(WALL_MS + 2, Some(Isolation::ReadUncommitted), -1),
        1,
    );
    let later = partition.list_offset(WALL_MS + 25, Some(Isolation::ReadUncommitted), -1);
    assert_eq!(later.unwrap().offset, 25);
}

#[test]
fn intact_batches_before_corruption_are_served() {
    let (_dir, partition) = corrupt(2 * BATCH_BYTES + 8, 0);
    let found = partition.read(0, 4 * BATCH_BYTES, Isolation::ReadUncommitted, true, -1, -1);
    assert!(found.unwrap().slices[0].len >= 2 * BATCH_BYTES);
    let bytes_max = 2 * BATCH_BYTES + 10;
    let found = partition.read(0, bytes_max, Isolation::ReadUncommitted, true, -1, -1);
    assert_eq!(records_of(&found.unwrap()), [(0, b"v".to_vec()), (1, b"v".to_vec())]);
}
