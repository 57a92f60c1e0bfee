//! The records that a coordinator reads from its log when it loads (`read_latest`).

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::sim_fs::SimFs;
use ottla_plane::partition::Partition;
use ottla_record::batch::Batches;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::records::Records;
use ottla_record::validate::Origin;
use proptest::prelude::*;

use super::support::{WALL_MS, open, open_dir, settle, validated};

/// Key and value of each record.
type Rows = Vec<(u8, u32)>;

/// Appends batches, given as (rows, is transactional), and makes them visible.
fn log_of(batches: &[(Rows, bool)]) -> Arc<Partition> {
    let dir = open_dir(&SimFs::new(1));
    let config = LogConfig {
        segment_bytes: 1000,
        ..LogConfig::default()
    };
    let partition = open(&dir, "log", config);
    for (number, (rows, transactional)) in batches.iter().enumerate() {
        let options = BatchOptions {
            producer_id: if *transactional { number as i64 } else { -1 },
            producer_epoch: if *transactional { 0 } else { -1 },
            base_sequence: if *transactional { 0 } else { -1 },
            transactional: *transactional,
            ..BatchOptions::default()
        };
        let rows: Vec<_> = rows.iter().map(|(key, value)| ([*key], value.to_be_bytes())).collect();
        let records = rows.iter().map(|(key, value)| NewRecord {
            timestamp_ms: WALL_MS,
            key: Some(key),
            value: Some(value),
            ..NewRecord::default()
        });
        let batch = validated(&build_batch(options, records).unwrap(), Origin::Coordinator);
        partition.append_as_leader(batch, None, WALL_MS).unwrap();
    }
    settle(&dir, &[&partition]);
    partition
}

/// Returns the (offset, key, value, is transactional) of each record read, and the number of reads.
fn shown(partition: &Partition, max_bytes: usize) -> (Vec<(i64, u8, u32, bool)>, usize) {
    let (mut found, mut reads, mut offset) = (Vec::new(), 0, 0);
    while offset < partition.offsets().high_watermark {
        let bytes = partition.read_latest(offset, max_bytes).unwrap();
        reads += 1;
        for batch in Batches::new(&bytes) {
            let batch = batch.unwrap();
            assert!(
                batch.last_offset() >= offset,
                "they come in their order, and the reader gets on"
            );
            offset = batch.last_offset() + 1;
            for record in Records::new(batch.payload(), batch.record_count()) {
                let record = record.unwrap();
                let value = u32::from_be_bytes(record.value.unwrap().try_into().unwrap());
                found.push((
                    record.offset(&batch),
                    record.key.unwrap()[0],
                    value,
                    batch.is_transactional(),
                ));
            }
        }
    }
    (found, reads)
}

#[test]
fn a_long_log_of_few_keys_takes_one_short_read() {
    let batches: Vec<_> = (0..2000)
        .map(|number| (vec![(number as u8 % 4, number)], false))
        .collect();
    let (found, reads) = shown(&log_of(&batches), 1000);
    assert_eq!(reads, 1);
    assert_eq!(
        found.iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(),
        [1996, 1997, 1998, 1999]
    );
}

#[test]
fn a_batch_is_kept_until_all_its_keys_are_superseded() {
    let batches = [vec![(1, 1), (2, 2), (1, 3)], vec![(1, 4)], vec![(3, 5), (2, 6)]].map(|rows| (rows, false));
    let keys_left = |count: usize| {
        let (found, _) = shown(&log_of(&batches[..count]), 1000);
        found.iter().map(|(offset, ..)| *offset).collect::<Vec<_>>()
    };
    assert_eq!(keys_left(2), [0, 1, 2, 3]);
    assert_eq!(keys_left(3), [3, 4, 5]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// The final state must equal that of a full read, and every transactional record must be included.
    #[test]
    fn latest_values_and_transactional_records_are_never_skipped(
        batches in prop::collection::vec((prop::collection::vec((0_u8..6, any::<u32>()), 1..4), prop::bool::weighted(0.2)), 1..60),
        max_bytes in 1_usize..2000,
    ) {
        let (found, _) = shown(&log_of(&batches), max_bytes);
        let all = batches.iter().flat_map(|(rows, transactional)| rows.iter().map(move |row| (row, transactional)));
        let all: Vec<_> = all.zip(0_i64..).map(|(((key, value), transactional), offset)| (offset, *key, *value, *transactional)).collect();
        let last = |records: &[(i64, u8, u32, bool)]| -> BTreeMap<u8, u32> {
            records.iter().filter(|record| !record.3).map(|(_, key, value, _)| (*key, *value)).collect()
        };
        prop_assert_eq!(last(&found), last(&all));
        let of_transactions = |records: &[(i64, u8, u32, bool)]| -> Vec<_> { records.iter().filter(|record| record.3).copied().collect() };
        prop_assert_eq!(of_transactions(&found), of_transactions(&all));
        prop_assert!(found.iter().all(|record| all.contains(record)));
    }
}
