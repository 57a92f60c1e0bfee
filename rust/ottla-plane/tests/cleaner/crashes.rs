//! Injects a crash (process crash or power failure) at every disk operation that cleaning makes. No key may lose its
//! value, no aborted record may reappear, and no swap files may remain.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ottla_log::config::{LogConfig, SyncConfig};
use ottla_log::error::Result;
use ottla_log::fs::LogFs;
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use ottla_plane::log_cleaner::{CleanProgress, LogCleaner};
use ottla_plane::partition::Partition;
use ottla_record::builder::BatchOptions;
use ottla_record::control::MarkerType;

use super::reader::{clean, committed_records, compacted, end, entry, final_state, plain, put};
use super::support::{WALL_MS, dir_options, open, settle, try_open};

/// Returns settings that sync every append, so that no append may be lost in a power failure.
fn config() -> LogConfig {
    LogConfig {
        flush_messages: 1,
        delete_retention_ms: 1_000,
        ..compacted()
    }
}

fn open_dir(fs: &SimFs) -> Result<Arc<LogDir>> {
    LogDir::open(&dir_options(Arc::new(fs.clone()), Path::new("/data/log")))
}

/// Writes overwritten keys, tombstones, and a committed and an aborted transaction across several segments.
fn fill(dir: &LogDir, partition: &Partition, round: usize) {
    for number in 0..4 {
        let value = format!("{round} {number} {}", "v".repeat(60));
        let entries = [
            entry(&format!("key {}", number % 3), Some(&value)),
            entry("often", Some(&value)),
        ];
        put(dir, partition, plain(), &entries);
    }
    put(
        dir,
        partition,
        plain(),
        &[entry("key 1", None), entry(&format!("only {round}"), Some("1"))],
    );
    let transactional = |sequence| BatchOptions {
        producer_id: 9,
        producer_epoch: 0,
        base_sequence: sequence,
        transactional: true,
        ..plain()
    };
    let sequence = 2 * round as i32;
    put(
        dir,
        partition,
        transactional(sequence),
        &[entry("key 2", Some(&"aborted".repeat(20)))],
    );
    end(dir, partition, (9, 0), MarkerType::Abort, WALL_MS);
    put(
        dir,
        partition,
        transactional(sequence + 1),
        &[entry("key 3", Some(&"committed".repeat(20)))],
    );
    end(dir, partition, (9, 0), MarkerType::Commit, WALL_MS);
    put(dir, partition, plain(), &[entry("filler", Some(&"x".repeat(420)))]);
}

/// Returns a disk with two rounds of writes, the first already compacted, and the final value of each key.
fn prepared() -> (SimFs, BTreeMap<Vec<u8>, Vec<u8>>) {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs).unwrap();
    let partition = open(&dir, "t", config());
    while dir.step_background() {}
    let mut cleaner = LogCleaner::open(&dir, 1 << 20);
    put(&dir, &partition, plain(), &[entry("written once", Some("1"))]);
    fill(&dir, &partition, 0);
    clean(&mut cleaner, &partition, WALL_MS).unwrap();
    fill(&dir, &partition, 1);
    partition.flush().unwrap();
    settle(&dir, &[&partition]);
    let state = final_state(&committed_records(&partition));
    (fs, state)
}

fn check(fs: &SimFs, expected: &BTreeMap<Vec<u8>, Vec<u8>>, what: &str) {
    let dir = open_dir(fs).unwrap();
    let partition = try_open(&dir, "t", config()).unwrap_or_else(|error| panic!("{what}: {error}; {:?}", fs.paths()));
    let temp_files: Vec<_> = fs
        .paths()
        .into_iter()
        .filter(|path| path.extension().is_some_and(|end| end == "cleaned" || end == "swap"))
        .collect();
    assert!(temp_files.is_empty(), "{what}: {temp_files:?}");
    assert_eq!(&final_state(&committed_records(&partition)), expected, "{what}");
    while dir.step_background() {}
    // Cleaning must resume correctly.
    let mut cleaner = LogCleaner::open(&dir, 1 << 20);
    clean(&mut cleaner, &partition, WALL_MS + 1);
    assert_eq!(
        &final_state(&committed_records(&partition)),
        expected,
        "{what}, cleaned again"
    );
}

#[test]
fn every_crash_leaves_a_log_with_the_same_values() {
    let (prepared, expected) = prepared();
    // Count the disk changes that one round of cleaning makes.
    let dry = prepared.fork(2);
    dry.restart(Crash::ProcessDies);
    let before = dry.changes();
    let dir = open_dir(&dry).unwrap();
    let partition = open(&dir, "t", config());
    while dir.step_background() {}
    let opened = dry.changes() - before;
    let mut cleaner = LogCleaner::open(&dir, 1 << 20);
    let stats = clean(&mut cleaner, &partition, WALL_MS).unwrap();
    assert!(stats.segments_before > 4 && stats.segments_after > 1, "{stats:?}");
    let changes = dry.changes() - before;
    drop((cleaner, partition, dir));
    for at in opened..=changes {
        for crash in [Crash::ProcessDies, Crash::PowerFails] {
            let fs = prepared.fork(at * 2 + u64::from(crash == Crash::PowerFails));
            fs.restart(Crash::ProcessDies);
            fs.crash_after(before + at);
            // This fails at the injected crash.
            let _ = one_round(&fs);
            fs.restart(crash);
            check(&fs, &expected, &format!("{crash:?} in change {at} of {changes}"));
        }
    }
}

#[test]
fn the_journal_is_not_replayed_into_compacted_segments() {
    let synced = LogConfig {
        flush_messages: i64::MAX,
        sync: SyncConfig {
            is_enabled: true,
            covers_transactions: true,
        },
        ..config()
    };
    let fs = SimFs::new(1);
    let dir = open_dir(&fs).unwrap();
    let partition = open(&dir, "t", synced);
    fill(&dir, &partition, 0);
    fill(&dir, &partition, 1);
    while dir.step_background() {}
    let expected = final_state(&committed_records(&partition));
    let names = [".journal-0", ".journal-1", ".journal-state"].map(|name| dir.path().join(name));
    let before = names.each_ref().map(|name| fs.read(name).unwrap());
    clean(&mut LogCleaner::open(&dir, 1 << 20), &partition, WALL_MS).unwrap();
    // A backup of a running broker may have the journal from before the compaction.
    let backup = fs.fork(2);
    backup.restart(Crash::ProcessDies);
    for (name, content) in names.iter().zip(&before) {
        backup.replace(name, content, true).unwrap();
    }
    check(&backup, &expected, "a backup");
    fs.restart(Crash::PowerFails);
    check(&fs, &expected, "a power failure");
}

fn one_round(fs: &SimFs) -> Result<()> {
    let dir = open_dir(fs)?;
    let partition = try_open(&dir, "t", config())?;
    while dir.step_background() {}
    let mut cleaner = LogCleaner::open(&dir, 1 << 20);
    cleaner.pick(std::slice::from_ref(&partition), WALL_MS)?;
    while let CleanProgress::Working { .. } = cleaner.step(400)? {}
    Ok(())
}

#[test]
fn an_io_error_fails_the_round_but_loses_no_record() {
    let (prepared, expected) = prepared();
    let operations = [
        Operation::Write,
        Operation::Sync,
        Operation::Truncate,
        Operation::Rename,
        Operation::Create,
        Operation::Read,
        Operation::Remove,
    ];
    for operation in operations {
        for after in 0..12 {
            let fs = prepared.fork(after);
            fs.restart(Crash::ProcessDies);
            let dir = open_dir(&fs).unwrap();
            let partition = open(&dir, "t", config());
            while dir.step_background() {}
            let mut cleaner = LogCleaner::open(&dir, 1 << 20);
            cleaner
                .pick(std::slice::from_ref(&partition), WALL_MS)
                .unwrap()
                .unwrap();
            fs.inject(Fault {
                path_suffix: String::new(),
                operation,
                effect: Effect::Fails(libc::EIO),
                after: after as u32,
                times: 1,
            });
            let result = loop {
                match cleaner.step(400) {
                    Ok(CleanProgress::Working { .. }) => {}
                    result => break result,
                }
            };
            fs.heal();
            let what = format!("{operation:?} after {after}: {result:?}");
            assert_eq!(final_state(&committed_records(&partition)), expected, "{what}");
            // The next round of cleaning completes an interrupted segment swap.
            if result.is_err() {
                clean(&mut cleaner, &partition, WALL_MS).unwrap_or_else(|| panic!("{what}: nothing to clean"));
            }
            assert_eq!(
                final_state(&committed_records(&partition)),
                expected,
                "{what}, cleaned again"
            );
            partition.delete_old_segments(WALL_MS).unwrap();
            drop((cleaner, partition, dir));
            fs.restart(Crash::PowerFails);
            check(&fs, &expected, &what);
        }
    }
}

#[test]
fn a_full_disk_stops_the_cleaner_and_nothing_else() {
    let (prepared, expected) = prepared();
    let fs = prepared.fork(1);
    fs.restart(Crash::ProcessDies);
    let dir = open_dir(&fs).unwrap();
    let partition = open(&dir, "t", config());
    while dir.step_background() {}
    let mut cleaner = LogCleaner::open(&dir, 1 << 20);
    cleaner
        .pick(std::slice::from_ref(&partition), WALL_MS)
        .unwrap()
        .unwrap();
    fs.set_capacity(Some(fs.used_bytes()));
    let error = loop {
        match cleaner.step(400) {
            Ok(CleanProgress::Working { .. }) => {}
            Ok(other) => panic!("{other:?}"),
            Err(error) => break error,
        }
    };
    assert!(error.to_string().contains("writing a cleaned segment"), "{error}");
    assert!(partition.is_online());
    assert_eq!(final_state(&committed_records(&partition)), expected);
    assert!(
        !fs.paths()
            .iter()
            .any(|path| path.extension().is_some_and(|end| end == "cleaned"))
    );
    fs.set_capacity(None);
    clean(&mut cleaner, &partition, WALL_MS).unwrap();
    assert_eq!(final_state(&committed_records(&partition)), expected);
}

#[test]
fn deleting_truncating_or_trimming_a_log_during_cleaning_is_harmless() {
    let (prepared, _) = prepared();
    for interference in ["delete", "truncate", "trim"] {
        for steps in 0..40 {
            let fs = prepared.fork(steps);
            fs.restart(Crash::ProcessDies);
            let dir = open_dir(&fs).unwrap();
            let partition = open(
                &dir,
                "t",
                LogConfig {
                    cleanup_policy: LogConfig::default().cleanup_policy,
                    ..config()
                },
            );
            partition.configure(config());
            while dir.step_background() {}
            let mut cleaner = LogCleaner::open(&dir, 1 << 20);
            cleaner
                .pick(std::slice::from_ref(&partition), WALL_MS)
                .unwrap()
                .unwrap();
            for _ in 0..steps {
                cleaner.step(400).unwrap();
            }
            match interference {
                "delete" => partition.delete().unwrap(),
                "truncate" => partition.truncate_to(9, WALL_MS).unwrap(),
                _ => {
                    partition.configure(LogConfig {
                        cleanup_policy: LogConfig::default().cleanup_policy,
                        ..config()
                    });
                    partition.delete_records(12).unwrap();
                    dir.write_checkpoints().unwrap();
                    partition.configure(config());
                }
            }
            let result = loop {
                match cleaner.step(400) {
                    Ok(CleanProgress::Working { .. }) => {}
                    result => break result,
                }
            };
            settle(&dir, &[&partition]);
            while dir.step_background() {}
            if interference == "delete" {
                assert!(
                    fs.paths().iter().all(|path| !path.to_string_lossy().contains("t-0")),
                    "{:?}",
                    fs.paths()
                );
                continue;
            }
            let state = final_state(&committed_records(&partition));
            let what = format!("{interference} after {steps} steps: {result:?}");
            drop((cleaner, partition, dir));
            fs.restart(Crash::ProcessDies);
            check(&fs, &state, &what);
        }
    }
}
