//! Data left by other programs: v0 and v1 messages, future batch formats, gaps, and directories with unknown names.
//! Unless a test says otherwise, the expected values are Apache Kafka 4.3.1's responses for the same segment.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_log::config::{CleanupPolicy, LogConfig};
use ottla_log::error::Result;
use ottla_log::fs::{LogFs, OpenMode};
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::SimFs;
use ottla_plane::log_cleaner::{DEDUPE_BUFFER_BYTES, LogCleaner};
use ottla_plane::partition::Partition;
use ottla_record::batch::Batches;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::compression::{Codec, Compression, compress};
use ottla_record::legacy::all_to_v2;
use ottla_record::records::Records;
use ottla_record::types::Isolation;

use super::support::{WALL_MS, append, batch, commit, consume, open, open_dir, settle, try_open};

const T: i64 = 1_500_000_000_000;
const LOG: &str = "/log/old-0/00000000000000000000.log";
const LOG_APPEND_TIME: u8 = 8;

/// Encodes one message. `timestamp` is used only in v1.
fn message(magic: u8, attributes: u8, offset: i64, timestamp: i64, key: Option<&[u8]>, value: &[u8]) -> Vec<u8> {
    let mut body = vec![magic, attributes];
    if magic == 1 {
        body.extend(timestamp.to_be_bytes());
    }
    for blob in [key, Some(value)] {
        body.extend(blob.map_or(-1, |blob| blob.len() as i32).to_be_bytes());
        body.extend(blob.unwrap_or_default());
    }
    let mut crc = flate2::Crc::new();
    crc.update(&body);
    let length = (body.len() + 4) as i32;
    [
        &offset.to_be_bytes()[..],
        &length.to_be_bytes(),
        &crc.sum().to_be_bytes(),
        &body,
    ]
    .concat()
}

/// Encodes (key, value, timestamp) records as a compressed message set that starts at `offset`.
fn wrapped(magic: u8, codec: Codec, offset: i64, records: &[(&str, String, i64)], append_time: Option<i64>) -> Vec<u8> {
    let inner: Vec<u8> = (0..)
        .zip(records)
        .flat_map(|(index, (key, value, timestamp))| {
            let offset = if magic == 0 { offset + index } else { index };
            message(magic, 0, offset, *timestamp, Some(key.as_bytes()), value.as_bytes())
        })
        .collect();
    let mut payload = compress(Compression { codec, level: None }, &inner, Vec::new()).unwrap();
    if codec == Codec::Lz4 && magic == 0 {
        // In v0, the frame header checksum also covered the frame's magic number (KIP-57).
        payload[6] = (twox_hash::XxHash32::oneshot(0, &payload[..6]) >> 8) as u8;
    }
    let newest = records.iter().map(|record| record.2).max().unwrap();
    message(
        magic,
        codec.id() | append_time.map_or(0, |_| LOG_APPEND_TIME),
        offset + records.len() as i64 - 1,
        append_time.unwrap_or(newest),
        None,
        &payload,
    )
}

/// 12 v0 records, then 14 v1 records. Each format has three uncompressed records and three per codec, and v1 has two
/// more with `LogAppendTime`.
fn segment() -> Vec<u8> {
    let (mut bytes, mut offset) = (Vec::new(), 0);
    for magic in [0, 1] {
        for index in 0..3 {
            let (key, value) = (format!("k{index}"), format!("single-{index}-v{magic}"));
            bytes.extend(message(
                magic,
                0,
                offset,
                T + 1000 * offset,
                Some(key.as_bytes()),
                value.as_bytes(),
            ));
            offset += 1;
        }
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4] {
            let name = codec.name();
            let record = |key: &'static str, index: i64| {
                let timestamp = if magic == 0 { -1 } else { T + 1000 * (offset + index) };
                (key, format!("{name}-{index}-v{magic}"), timestamp)
            };
            let records = [record("k0", 0), record("k1", 1), record("k2", 2)];
            bytes.extend(wrapped(magic, codec, offset, &records, None));
            offset += 3;
        }
    }
    let records = [("k0", "late-0".to_owned(), T), ("k1", "late-1".to_owned(), T)];
    bytes.extend(wrapped(1, Codec::Gzip, offset, &records, Some(T + 100_000)));
    bytes
}

fn plant(fs: &SimFs, bytes: &[u8]) {
    fs.create_dir_all(Path::new("/log/old-0")).unwrap();
    let file = fs.open(Path::new(LOG), OpenMode::Create).unwrap();
    file.write_all_at(&[IoSlice::new(bytes)], 0).unwrap();
}

fn planted(bytes: &[u8], config: LogConfig) -> (SimFs, Arc<LogDir>, Result<Arc<Partition>>) {
    let fs = SimFs::new(1);
    plant(&fs, bytes);
    let dir = open_dir(&fs);
    let partition = try_open(&dir, "old", config);
    (fs, dir, partition)
}

fn read(partition: &Partition, offset: i64, max_bytes: usize) -> Vec<u8> {
    let read = partition.read(offset, max_bytes, Isolation::ReadUncommitted, true, -1, -1);
    read.unwrap().to_bytes().unwrap()
}

/// `offset timestamp key value` of each record.
fn records(bytes: &[u8]) -> Vec<String> {
    let (bytes, failed) = all_to_v2(bytes, 1 << 20);
    assert_eq!(failed, None);
    let mut lines = Vec::new();
    for batch in Batches::new(&bytes) {
        let batch = batch.unwrap();
        batch.verify_crc().unwrap();
        let payload = batch.decompressed(1 << 20).unwrap();
        for record in Records::new(&payload, batch.record_count()) {
            let record = record.unwrap();
            let text = |blob: Option<&[u8]>| String::from_utf8(blob.unwrap_or(b"-").to_vec()).unwrap();
            let (offset, timestamp) = (record.offset(&batch), record.timestamp(&batch));
            lines.push(format!(
                "{offset} {timestamp} {} {}",
                text(record.key),
                text(record.value)
            ));
        }
    }
    lines
}

fn check_lookups(partition: &Partition) {
    for (timestamp, found_timestamp, offset) in [
        (0, T + 12_000, 12), // v0 has no timestamps
        (T + 12_000, T + 12_000, 12),
        (T + 13_500, T + 14_000, 14),
        (T + 16_500, T + 17_000, 17), // inside a compressed message set
        (T + 24_500, T + 100_000, 24),
        (T + 100_000, T + 100_000, 24),
    ] {
        let found = partition.list_offset(timestamp, Some(Isolation::ReadUncommitted), -1);
        let found = found.unwrap();
        assert_eq!(
            (found.timestamp, found.offset, found.leader_epoch),
            (found_timestamp, offset, -1),
            "{timestamp}"
        );
    }
}

#[test]
fn legacy_records_are_kept_and_found_by_time_and_appends_follow_them() {
    let bytes = segment();
    let small_index = LogConfig {
        index_interval_bytes: 100,
        ..LogConfig::default()
    };
    let (fs, dir, partition) = planted(&bytes, small_index.clone());
    let partition = partition.unwrap();
    let offsets = partition.offsets();
    assert_eq!((offsets.log_start_offset, offsets.log_end_offset), (0, 26));
    assert_eq!(read(&partition, 0, 1 << 20), bytes, "what is served is what is there");
    let lines = records(&bytes);
    assert_eq!(lines.len(), 26);
    for (offset, line) in [
        (0, "0 -1 k0 single-0-v0"),
        (5, "5 -1 k2 gzip-2-v0"),
        (6, "6 -1 k0 snappy-0-v0"),
        (11, "11 -1 k2 lz4-2-v0"),
        (14, "14 1500000014000 k2 single-2-v1"),
        (15, "15 1500000015000 k0 gzip-0-v1"),
        (23, "23 1500000023000 k2 lz4-2-v1"),
        (24, "24 1500000100000 k0 late-0"),
        (25, "25 1500000100000 k1 late-1"),
    ] {
        assert_eq!(lines[offset], line);
    }
    let warnings = dir.drain_warnings();
    for format in ["messages of format v0", "messages of format v1"] {
        let named = warnings.iter().filter(|warning| warning.contains(format));
        assert_eq!(named.count(), 1, "{warnings:?}");
    }
    check_lookups(&partition);
    // A read starts with the compressed message set that contains the offset.
    assert!(records(&read(&partition, 16, 1))[0].starts_with("15 "));

    let appended = append(&partition, &[b"new"], WALL_MS);
    commit(&dir, &partition, &appended);
    assert_eq!(appended.base_offset, 26);
    let found = partition.list_offset(T + 100_001, Some(Isolation::ReadUncommitted), -1);
    assert_eq!(found.unwrap().offset, 26);
    let all = read(&partition, 0, 1 << 20);
    assert_eq!(all[..bytes.len()], bytes);
    assert_eq!(records(&all).last().unwrap(), &format!("26 {WALL_MS} - new"));

    // Reopen after a clean shutdown, then after a process crash.
    partition.close().unwrap();
    dir.close().unwrap();
    drop((partition, dir));
    for _ in 0..2 {
        let dir = open_dir(&fs);
        let partition = open(&dir, "old", small_index.clone());
        settle(&dir, &[&partition]);
        assert_eq!(partition.offsets().log_end_offset, 27);
        assert_eq!(read(&partition, 0, 1 << 20), all);
        check_lookups(&partition);
    }
}

#[test]
fn indexes_of_a_closed_segment_are_built_from_legacy_messages() {
    let fs = SimFs::new(1);
    let bytes = segment();
    plant(&fs, &bytes);
    let next = Path::new("/log/old-0/00000000000000000026.log");
    let file = fs.open(next, OpenMode::Create).unwrap();
    let newer = message(1, 0, 26, T + 200_000, None, b"newer");
    file.write_all_at(&[IoSlice::new(&newer)], 0).unwrap();
    let dir = open_dir(&fs);
    let partition = open(&dir, "old", LogConfig::default());
    for suffix in ["index", "timeindex"] {
        fs.remove_file(&PathBuf::from(LOG).with_extension(suffix)).unwrap();
    }
    check_lookups(&partition);
    assert!(records(&read(&partition, 22, 1))[0].starts_with("21 "));
    let found = partition.list_offset(T + 100_001, Some(Isolation::ReadUncommitted), -1);
    assert_eq!(found.unwrap().offset, 26);
}

#[test]
fn only_the_torn_legacy_message_is_truncated() {
    let bytes = segment();
    let torn = message(1, 0, 26, T, Some(b"k"), &[b'v'; 50]);
    for cut in [1, 16, 17, 25, 40, torn.len() - 1] {
        let (_fs, _dir, partition) = planted(&[&bytes[..], &torn[..cut]].concat(), LogConfig::default());
        assert_eq!(read(&partition.unwrap(), 0, 1 << 20), bytes, "{cut} bytes of it");
    }
}

#[test]
fn corruption_followed_by_legacy_messages_is_not_a_torn_write() {
    let mut bytes = segment();
    bytes[20] ^= 1;
    let (fs, _dir, partition) = planted(&bytes, LogConfig::default());
    let partition = partition.unwrap();
    let ranges = partition.corrupt_ranges();
    assert_eq!((ranges.len(), ranges[0].first_offset), (1, 0));
    let served = read(&partition, ranges[0].end_offset, 1 << 20);
    assert!(served.len() > bytes.len() / 2 && bytes.ends_with(&served));
    let kept = Path::new(LOG).with_file_name("corrupt/00000000000000000000.0.log");
    assert_eq!(fs.read(&kept).unwrap(), bytes);
}

/// Apache Kafka 4.3.1 differs here: it truncates a batch in an unknown format.
#[test]
fn a_future_format_is_reported_and_left_unchanged() {
    let later = [
        &26_i64.to_be_bytes()[..],
        &60_i32.to_be_bytes(),
        &[0, 0, 0, 1, 3],
        &[7; 55],
    ]
    .concat();
    let old = segment();
    for (before, cut) in [(&old[..], 0), (&old, 30), (&[], 0)] {
        let bytes = [before, &later[..later.len() - cut]].concat();
        let (fs, _dir, partition) = planted(&bytes, LogConfig::default());
        let error = partition.unwrap_err().to_string();
        assert!(error.contains("format v3"), "{error}");
        assert!(error.contains(&format!("at byte {}", before.len())), "{error}");
        assert_eq!(fs.read(Path::new(LOG)).unwrap(), bytes);
    }
}

#[test]
fn compaction_keeps_the_newest_of_each_key_whatever_its_format() {
    let config = LogConfig {
        cleanup_policy: CleanupPolicy {
            delete: false,
            compact: true,
        },
        segment_ms: 1000,
        min_cleanable_dirty_ratio: 0.01,
        ..LogConfig::default()
    };
    let (_fs, dir, partition) = planted(&segment(), config);
    let partition = partition.unwrap();
    partition
        .append_as_leader(batch(&[b"rolls"], WALL_MS, None), None, WALL_MS + 1001)
        .unwrap();
    settle(&dir, &[&partition]);
    partition.flush().unwrap();
    settle(&dir, &[&partition]);
    while dir.step_background() {}
    let mut cleaner = LogCleaner::open(&dir, DEDUPE_BUFFER_BYTES);
    cleaner
        .pick(&[Arc::clone(&partition)], WALL_MS)
        .unwrap()
        .expect("it is dirty");
    while !matches!(
        cleaner.step(1 << 20).unwrap(),
        ottla_plane::log_cleaner::CleanProgress::Finished { .. }
    ) {}
    let kept = records(&read(&partition, 0, 1 << 20));
    assert_eq!(
        kept,
        [
            "23 1500000023000 k2 lz4-2-v1",
            "24 1500000100000 k0 late-0",
            "25 1500000100000 k1 late-1",
        ]
    );
}

#[test]
fn retention_and_record_deletion_apply_to_legacy_messages() {
    let config = LogConfig {
        retention_ms: 1000,
        ..LogConfig::default()
    };
    let (_fs, dir, partition) = planted(&segment(), config);
    let partition = partition.unwrap();
    settle(&dir, &[&partition]);
    partition.delete_records(16).unwrap();
    assert_eq!(partition.offsets().log_start_offset, 16);
    assert!(records(&read(&partition, 16, 1))[0].starts_with("15 "));
    assert_eq!(partition.delete_old_segments(T + 101_000).unwrap(), 0);
    assert_eq!(partition.delete_old_segments(T + 101_001).unwrap(), 1);
    assert_eq!(partition.offsets().log_start_offset, 26);
}

#[test]
fn a_tail_of_zeros_is_truncated() {
    let bytes = segment();
    let (_fs, _dir, partition) = planted(&[&bytes[..], &vec![0; 9 << 20]].concat(), LogConfig::default());
    assert_eq!(read(&partition.unwrap(), 0, 1 << 20), bytes);
}

/// Apache Kafka also accepts such gaps, because it does not check that offsets are contiguous.
#[test]
fn gaps_in_a_formerly_compacted_topic_are_not_data_loss() {
    let batch_at = |base_offset| {
        let options = BatchOptions {
            base_offset,
            ..BatchOptions::default()
        };
        let record = NewRecord {
            value: Some(b"v"),
            ..NewRecord::default()
        };
        build_batch(options, [record]).unwrap()
    };
    let fs = SimFs::new(1);
    plant(&fs, &[batch_at(0), batch_at(5)].concat());
    let next = Path::new("/log/old-0/00000000000000000010.log");
    let file = fs.open(next, OpenMode::Create).unwrap();
    file.write_all_at(&[IoSlice::new(&[batch_at(12), batch_at(20)].concat())], 0)
        .unwrap();
    let dir = open_dir(&fs);
    let partition = open(&dir, "old", LogConfig::default());
    let found = consume(&partition, 0, 1 << 20);
    assert_eq!(
        found.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(),
        [0, 5, 12, 20]
    );
    assert_eq!(partition.offsets().log_end_offset, 21);
}

#[test]
fn only_directories_of_deleted_partitions_are_removed() {
    let fs = SimFs::new(1);
    let unique = "0123456789abcdef0123456789abcdef";
    for name in ["do-not-delete", &format!("t-0.{unique}-delete"), "t-0.backup-delete"] {
        let dir = Path::new("/log").join(name);
        fs.create_dir_all(&dir).unwrap();
        fs.open(&dir.join("file"), OpenMode::Create).unwrap();
    }
    let dir = open_dir(&fs);
    while dir.step_background() {}
    let kept = fs.paths().into_iter().filter(|path| path.ends_with("file"));
    let mut kept: Vec<_> = kept.collect();
    kept.sort();
    assert_eq!(
        kept,
        [
            Path::new("/log/do-not-delete/file"),
            Path::new("/log/t-0.backup-delete/file")
        ]
    );
}
