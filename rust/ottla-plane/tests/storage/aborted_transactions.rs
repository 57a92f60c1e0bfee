//! The aborted transactions returned to `read_committed` consumers, from index rows in memory and in files.

use std::ops::Range;

use ottla_log::error::Error;
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation};
use ottla_plane::partition::Partition;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::control::MarkerType;
use ottla_record::validate::Origin;

use super::support::{WALL_MS, append, validated};
use super::transactions::{Fixture, derived_from_markers};

/// Writes enough index rows that the older ones are evicted from memory and exist only in the file.
#[test]
fn a_read_reports_overlapping_aborted_transactions_from_memory_and_files() {
    for segment_bytes in [1 << 20, 60_000] {
        let log = Fixture::new(segment_bytes);
        let mut expected = Vec::new();
        for round in 0..2500_i32 {
            let producer_id = i64::from(round % 3);
            let first = log.write(producer_id, round / 3);
            append(&log.partition, &[b"plain"], WALL_MS);
            log.end(producer_id, MarkerType::Abort);
            expected.push((producer_id, first));
        }
        log.partition.flush().unwrap();
        log.settle();
        log.write(7, 0); // keeps the last stable offset below the high watermark
        log.settle();
        let overlapping = |from: i64, to: i64| -> Vec<_> {
            let wanted = expected
                .iter()
                .filter(|(_, first)| first + 2 >= from && *first < to)
                .copied();
            wanted.collect()
        };
        let end = log.last_stable_offset();
        for offset in (0..end).step_by(997).chain(end - 9..end) {
            for max_bytes in [1, 500, 5_000, 1 << 20] {
                let (next, reported) = log.read_committed(offset, max_bytes);
                assert_eq!(reported, overlapping(offset, next), "{offset} to {next}");
            }
            assert_eq!(log.aborted(offset), overlapping(offset, end), "from {offset}");
        }
    }
}

/// The reported aborted transactions must match the markers after a transient disk-full error at any write, with or
/// without a later crash.
#[test]
fn aborted_transactions_match_the_markers_after_a_full_disk_at_any_write() {
    for (number, suffix) in ["log", "txnindex", "timeindex", ".index", ""].into_iter().enumerate() {
        let mut hit = 0;
        for after in 0..60 {
            for times in [1, 3] {
                for crash in [None, Some(Crash::ProcessDies), Some(Crash::PowerFails)] {
                    let context = format!("{suffix} after {after}, {times} times, {crash:?}");
                    let mut log = Fixture::new(if (after + times) % 2 == 0 { 500 } else { 700 });
                    let errno = libc::ENOSPC;
                    log.fs.inject(Fault {
                        path_suffix: suffix.to_owned(),
                        operation: Operation::Write,
                        effect: Effect::Fails(errno),
                        after,
                        times,
                    });
                    hit += run_transactions(&log, 0..14);
                    log.fs.heal();
                    log.settle();
                    run_transactions(&log, 14..14 + i64::from(after) % 4);
                    let (aborted, last_stable_offset) = derived_from_markers(&log.partition);
                    assert_eq!(log.last_stable_offset(), last_stable_offset, "{context}");
                    assert_eq!(log.aborted(0), aborted, "{context}");
                    log.restart(crash);
                    assert_eq!(derived_from_markers(&log.partition).0, aborted, "{context}, restarted");
                    assert_eq!(log.aborted(0), aborted, "{context}, restarted");
                    run_transactions(&log, 20..24);
                    log.restart(Some(Crash::ProcessDies));
                    assert_eq!(
                        log.aborted(0),
                        derived_from_markers(&log.partition).0,
                        "{context}, later"
                    );
                }
            }
        }
        assert!(hit > 3 * 2, "faults of kind {number} hit something");
    }
}

/// Runs one transaction per producer, most of them aborted, with other records in between. Returns the number of
/// transactions in which an append was rejected or lost.
fn run_transactions(log: &Fixture, producers: Range<i64>) -> usize {
    let mut lost = 0;
    for producer_id in producers {
        log.settle(); // settle again, so that the writer detects that the disk has free space
        let end = log.partition.offsets().log_end_offset;
        let plain = |()| append_plain(&log.partition);
        let _ = log
            .try_write(producer_id, 0, 0, true)
            .map(|_| log.settle())
            .and_then(plain);
        let marker_type = if producer_id % 3 == 1 {
            MarkerType::Commit
        } else {
            MarkerType::Abort
        };
        let _ = log.try_end(producer_id, 0, marker_type, 1);
        log.settle();
        lost += usize::from(log.partition.offsets().log_end_offset != end + 3);
        if producer_id % 5 == 0 {
            while log.dir.step_background() {}
        }
    }
    lost
}

fn append_plain(partition: &Partition) -> Result<(), Error> {
    let record = NewRecord {
        timestamp_ms: WALL_MS,
        value: Some(b"plain"),
        ..NewRecord::default()
    };
    let bytes = build_batch(BatchOptions::default(), [record]).unwrap();
    partition.append_as_leader(validated(&bytes, Origin::Client), None, WALL_MS)?;
    Ok(())
}
