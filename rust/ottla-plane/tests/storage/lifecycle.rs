//! Directories and partitions that are created, deleted, owned by another broker, or recovered twice.

use std::path::Path;
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::error::Error;
use ottla_log::fs::{LogFs, OpenMode};
use ottla_log::log_dir::{LastShutdown, LogDir, PartitionId};
use ottla_log::real_fs::RealFs;
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use ottla_plane::partition::{Partition, PartitionOptions};
use ottla_record::types::TopicId;

use super::support::{
    Scratch, WALL_MS, append, batch, commit, consume, dir_options, meta, open, open_dir, settle, topic_partition,
    try_open,
};

#[test]
fn a_deleted_partition_leaves_no_files_and_can_be_recreated() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    for _ in 0..3 {
        let partition = open(&dir, "t", LogConfig::default());
        assert_eq!(partition.offsets().log_end_offset, 0);
        commit(&dir, &partition, &append(&partition, &[b"a", b"b"], WALL_MS));
        partition.flush().unwrap();
        dir.write_checkpoints().unwrap();
        partition.delete().unwrap();
        assert!(matches!(
            partition.append_as_leader(batch(&[b"x"], WALL_MS, None), None, WALL_MS),
            Err(Error::LogClosed { .. })
        ));
    }
    let left = |fs: &SimFs| {
        fs.paths()
            .into_iter()
            .filter(|path| path.to_string_lossy().contains("t-0"))
            .count()
    };
    assert!(left(&fs) > 0);
    // The next startup removes the files that were not removed in time.
    fs.restart(Crash::ProcessDies);
    let dir = open_dir(&fs);
    assert_eq!(dir.partitions(), []);
    while dir.step_background() {}
    assert_eq!(left(&fs), 0);
    assert_eq!(dir.last_shutdown(), LastShutdown::ProcessDied);
}

#[test]
fn a_partition_without_a_topic_is_discarded() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    commit(&dir, &partition, &append(&partition, &[b"a"], WALL_MS));
    fs.restart(Crash::ProcessDies);
    let dir = open_dir(&fs);
    dir.discard(&topic_partition("t", 0)).unwrap();
    dir.discard(&topic_partition("never", 0)).unwrap();
    while dir.step_background() {}
    assert!(
        fs.paths().iter().all(|path| !path.to_string_lossy().contains("t-0")),
        "{:?}",
        fs.paths()
    );
    assert_eq!(dir.partitions(), []);
}

#[test]
fn a_directory_of_another_node_is_rejected() {
    let fs = SimFs::new(1);
    open_dir(&fs).close().unwrap();
    let mut options = dir_options(Arc::new(fs.clone()), Path::new("/log"));
    options.meta.node_id = 2;
    assert!(matches!(LogDir::open(&options), Err(Error::DirectoryMismatch { .. })));
    assert_eq!(LogDir::read_meta(&fs, Path::new("/log")).unwrap(), Some(meta()));
    assert_eq!(LogDir::read_meta(&fs, Path::new("/other")).unwrap(), None);
}

#[test]
fn a_directory_of_an_earlier_topic_of_the_same_name_is_rejected() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    open(&dir, "t", LogConfig::default());
    fs.restart(Crash::ProcessDies);
    let dir = open_dir(&fs);
    let options = PartitionOptions {
        id: PartitionId(1),
        topic_partition: topic_partition("t", 0),
        topic_id: TopicId([8; 16]),
        config: LogConfig::default(),
    };
    let error = Partition::open(&dir, options, WALL_MS).unwrap_err();
    assert_eq!(error.kafka_code(), 103);
    assert!(error.to_string().contains("BwcHBwcHBwcHBwcHBwcHBw"), "{error}");
}

#[test]
fn a_crash_during_recovery_is_recovered_from() {
    for seed in 0..20 {
        let fs = SimFs::new(seed);
        let dir = open_dir(&fs);
        let config = LogConfig {
            segment_bytes: 600,
            index_interval_bytes: 100,
            ..LogConfig::default()
        };
        let partition = open(&dir, "t", config.clone());
        for number in 0..20 {
            append(&partition, &[format!("value {number}").as_bytes()], WALL_MS + number);
            if number == 9 {
                partition.flush().unwrap();
                dir.write_checkpoints().unwrap();
            }
        }
        settle(&dir, &[&partition]);
        fs.restart(Crash::PowerFails);
        let whole = fs.fork(seed);
        let start = whole.changes();
        let found = open(&open_dir(&whole), "t", config.clone()).offsets().log_end_offset;
        assert!(found >= 10);
        for at in start..whole.changes() {
            for crash in [Crash::ProcessDies, Crash::PowerFails] {
                let fs = fs.fork(at);
                fs.crash_after(at);
                let interrupted = LogDir::open(&dir_options(Arc::new(fs.clone()), Path::new("/log")))
                    .and_then(|dir| try_open(&dir, "t", config.clone()));
                assert!(interrupted.is_err() || fs.is_down());
                fs.restart(crash);
                let dir = open_dir(&fs);
                let partition = open(&dir, "t", config.clone());
                let end = partition.offsets().log_end_offset;
                assert!((10..=found).contains(&end), "{end} of {found} after {crash:?} in {at}");
                let expected: Vec<_> = (0..end)
                    .map(|offset| (offset, format!("value {offset}").into_bytes()))
                    .collect();
                assert_eq!(consume(&partition, 0, 300), expected);
            }
        }
    }
}

#[test]
fn an_error_in_the_background_takes_the_log_offline_too() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(
        &dir,
        "t",
        LogConfig {
            segment_bytes: 400,
            ..LogConfig::default()
        },
    );
    fs.inject(Fault {
        path_suffix: "t-0/00000000000000000000.log".to_owned(),
        operation: Operation::Sync,
        effect: Effect::Fails(libc::EIO),
        after: 0,
        times: 1,
    });
    for number in 0..10 {
        append(&partition, &[b"some value"], WALL_MS + number);
    }
    settle(&dir, &[&partition]);
    while dir.step_background() {}
    settle(&dir, &[&partition]);
    assert!(partition.offline_reason().is_some());
    partition.reopen(true, WALL_MS).unwrap();
    assert_eq!(consume(&partition, 0, 300).len(), 10);
    while dir.step_background() {}
    assert_eq!(partition.flush().unwrap(), 10);
    dir.write_checkpoints().unwrap();
    assert_eq!(
        fs.read(Path::new("/log/recovery-point-offset-checkpoint")).unwrap(),
        b"0\n1\nt 0 10\n"
    );
    assert_eq!(dir.partitions(), [topic_partition("t", 0)]);
}

const FIRST_SEGMENT: &str = "/log/t-0/00000000000000000000.log";
/// Size of a batch with a single one-byte record.
const BATCH_BYTES: usize = 69;

/// Writes `batches` one-byte batches, shuts down cleanly, and power-cycles the host.
fn stopped_before_a_boot(batches: i64) -> SimFs {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    for number in 0..batches {
        append(&partition, &[b"v"], WALL_MS + number);
    }
    settle(&dir, &[&partition]);
    partition.close().unwrap();
    dir.close().unwrap();
    fs.restart(Crash::PowerFails);
    fs
}

fn cut_file(fs: &SimFs, size_bytes: usize) {
    let file = fs.open(Path::new(FIRST_SEGMENT), OpenMode::ReadWrite).unwrap();
    file.truncate(size_bytes as u64).unwrap();
    file.sync_data().unwrap();
}

#[test]
fn a_clean_shutdown_in_an_earlier_boot_counts_only_if_the_log_ends_at_its_recovery_point() {
    let fs = stopped_before_a_boot(3);
    let dir = open_dir(&fs);
    assert_eq!(dir.last_shutdown(), LastShutdown::CleanEarlierBoot);
    assert!(dir.was_clean() && !dir.has_lost_power());
    let partition = open(&dir, "t", LogConfig::default());
    assert_eq!(partition.recovery_report().scanned_bytes, 0, "nothing is missing");
    // If the disk has lost the end of the log, the rest is validated too.
    let fs = stopped_before_a_boot(3);
    cut_file(&fs, 2 * BATCH_BYTES);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    let report = partition.recovery_report();
    assert!(report.scanned_bytes > 0);
    assert!(report.notes[0].contains("offsets 2 to 2 are corrupt"), "{report:?}");
    let fs = stopped_before_a_boot(3);
    cut_file(&fs, 2 * BATCH_BYTES);
    fs.flip_bit(Path::new(FIRST_SEGMENT), BATCH_BYTES - 1, 0).unwrap();
    let partition = open(&open_dir(&fs), "t", LogConfig::default());
    let first_offsets: Vec<_> = partition
        .corrupt_ranges()
        .iter()
        .map(|range| range.first_offset)
        .collect();
    assert_eq!(first_offsets, [0, 2]);
}

#[test]
fn records_that_replace_lost_ones_do_not_count_as_synced() {
    let fs = stopped_before_a_boot(3);
    // Without a manifest, as in a directory of Apache Kafka, the log continues at its actual end.
    for name in ["/log/log-manifest", "/log/log-manifest.copy"] {
        fs.corrupt(Path::new(name), None);
    }
    cut_file(&fs, 2 * BATCH_BYTES);
    let dir = open_dir(&fs);
    let partition = open(&dir, "t", LogConfig::default());
    commit(&dir, &partition, &append(&partition, &[b"w"], WALL_MS));
    assert_eq!(partition.offsets().log_end_offset, 3);
    // Only part of the new record reaches the disk.
    fs.sync_all(Path::new("/log")).unwrap();
    cut_file(&fs, 3 * BATCH_BYTES - 9);
    fs.restart(Crash::PowerFails);
    let partition = open(&open_dir(&fs), "t", LogConfig::default());
    assert_eq!(partition.offsets().log_end_offset, 2, "a torn write, no corruption");
}

#[test]
fn every_startup_rejects_a_partition_of_a_later_format_until_it_is_replaced() {
    let fs = SimFs::new(1);
    let config = LogConfig {
        segment_bytes: 4 * BATCH_BYTES as u32,
        ..LogConfig::default()
    };
    let dir = open_dir(&fs);
    let (corrupt, whole) = (open(&dir, "t", config.clone()), open(&dir, "u", config.clone()));
    for number in 0..10 {
        append(&corrupt, &[b"v"], WALL_MS + number);
        append(&whole, &[b"v"], WALL_MS + number);
    }
    settle(&dir, &[&corrupt, &whole]);
    fs.sync_all(Path::new("/log")).unwrap();
    fs.restart(Crash::PowerFails);
    let magic_at = BATCH_BYTES + 16;
    fs.flip_bit(Path::new(FIRST_SEGMENT), magic_at, 0).unwrap();
    let mut scanned = Vec::new();
    for _ in 0..3 {
        let dir = open_dir(&fs);
        let error = try_open(&dir, "t", config.clone()).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
        scanned.push(open(&dir, "u", config.clone()).recovery_report().scanned_bytes);
        fs.restart(Crash::ProcessDies);
    }
    let all = 10 * BATCH_BYTES as u64;
    assert!(scanned[0] >= all, "{scanned:?}");
    assert!(
        scanned[1..].iter().all(|bytes| *bytes < all),
        "the other is scanned in full once: {scanned:?}"
    );
    fs.flip_bit(Path::new(FIRST_SEGMENT), magic_at, 0).unwrap();
    for is_suspect in [true, false] {
        let dir = open_dir(&fs);
        let partition = open(&dir, "t", config.clone());
        let report = partition.recovery_report();
        assert_eq!(report.scanned_bytes >= all, is_suspect, "{report:?}");
        open(&dir, "u", config.clone());
        fs.restart(Crash::ProcessDies);
    }
}

#[test]
fn concurrent_checkpoints_are_complete_and_never_regress() {
    let scratch = Scratch::new("checkpoints-together");
    let dir = LogDir::open(&dir_options(Arc::new(RealFs), &scratch.0)).unwrap();
    let partitions: Vec<_> = (0..4)
        .map(|number| open(&dir, &format!("t{number}"), LogConfig::default()))
        .collect();
    for partition in &partitions {
        commit(&dir, partition, &append(partition, &[b"a".as_slice(); 50], WALL_MS));
    }
    std::thread::scope(|scope| {
        for (number, partition) in partitions.iter().enumerate() {
            let (dir, path) = (&dir, scratch.0.join("log-start-offset-checkpoint"));
            scope.spawn(move || {
                for offset in 1..50 {
                    assert_eq!(partition.delete_records(offset).unwrap(), offset);
                    dir.write_checkpoints().unwrap();
                    let written = std::fs::read_to_string(&path).unwrap();
                    let row = format!("t{number} 0 {offset}");
                    assert!(written.lines().any(|line| line == row), "no {row} in {written}");
                }
            });
        }
    });
}

#[test]
fn a_sync_queued_before_a_truncation_does_not_cover_later_appends() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let config = LogConfig {
        segment_bytes: 200,
        ..LogConfig::default()
    };
    let partition = open(&dir, "t", config);
    for _ in 0..6 {
        append(&partition, &[b"record".as_slice()], WALL_MS);
    }
    settle(&dir, &[&partition]);
    partition.truncate_to(1, WALL_MS).unwrap();
    while dir.step_background() {}
    dir.write_checkpoints().unwrap();
    let path = dir.path().join("recovery-point-offset-checkpoint");
    let checkpoint = String::from_utf8(fs.read(&path).unwrap()).unwrap();
    assert!(checkpoint.ends_with("t 0 0\n"), "{checkpoint}");
}
