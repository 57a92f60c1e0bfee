//! Moving a partition to another log directory, with crashes and disk failures.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::fs::{LogFs, OpenMode};
use ottla_log::log_dir::LogDir;
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use ottla_plane::partition::{LogMove, MOVED_IN, Partition};

use crate::support::{WALL_MS, append, commit, consume, dir_options, open, settle, topic_partition};

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 400,
        ..LogConfig::default()
    }
}

fn dirs(fs: &SimFs) -> [Arc<LogDir>; 2] {
    ["/a", "/b"].map(|path| LogDir::open(&dir_options(Arc::new(fs.clone()), Path::new(path))).unwrap())
}

fn write(partition: &Partition, value: &[u8], count: usize) {
    for _ in 0..count {
        commit(partition.log_dir(), partition, &append(partition, &[value], WALL_MS));
    }
}

/// Returns a move whose copy is stale: the log has since been truncated, rewritten, and had its first records deleted.
fn half_moved(fs: &SimFs) -> (Arc<Partition>, LogMove) {
    let [source, target] = dirs(fs);
    let partition = open(&source, "t", config());
    write(&partition, b"old", 12);
    let mut moving = LogMove::new(Arc::clone(&partition), target, "t-0.0-future");
    while moving.copy(100).unwrap() >= 100 {}
    partition.truncate_to(7, WALL_MS).unwrap();
    write(&partition, b"new", 6);
    moving.copy(500).unwrap();
    write(&partition, b"end", 3);
    partition.delete_records(2).unwrap();
    partition.flush().unwrap();
    settle(&source, &[&partition]);
    while source.step_background() {}
    source.write_checkpoints().unwrap();
    (partition, moving)
}

#[test]
fn a_crash_at_any_step_of_a_move_loses_nothing() {
    for crash in [Crash::ProcessDies, Crash::PowerFails] {
        for steps in 0.. {
            let fs = SimFs::new(steps);
            let (partition, mut moving) = half_moved(&fs);
            let expected = consume(&partition, 2, 1000);
            fs.crash_after(fs.changes() + steps);
            let is_done = moving.finish(WALL_MS).is_ok() && !fs.is_down();
            drop((partition, moving));
            fs.restart(crash);
            let holders: Vec<_> = dirs(&fs)
                .into_iter()
                .filter(|dir| dir.contains(&topic_partition("t", 0)))
                .collect();
            let is_marked = fs.paths().contains(&Path::new("/b/t-0").join(MOVED_IN));
            assert!(
                holders.len() == 1 || (holders.len() == 2 && is_marked),
                "{crash:?} after {steps}"
            );
            for dir in &holders {
                let partition = open(dir, "t", config());
                assert_eq!(partition.offsets().log_start_offset, 2, "{crash:?} after {steps}");
                assert_eq!(consume(&partition, 2, 1000), expected, "{crash:?} after {steps}");
            }
            if is_done {
                assert!(holders[0].path() == Path::new("/b") && !is_marked && steps > 20);
                break;
            }
        }
    }
}

#[test]
fn a_log_with_a_hole_is_not_moved() {
    for hole in ["missing segment", "short segment", "zeros"] {
        let fs = SimFs::new(1);
        let [source, target] = dirs(&fs);
        let partition = open(&source, "t", config());
        write(&partition, b"value", 20);
        let mut segments = fs.paths();
        segments.retain(|path| path.extension() == Some("log".as_ref()));
        segments.sort();
        let file = fs.open(&segments[1], OpenMode::ReadWrite).unwrap();
        match hole {
            "missing segment" => fs.remove_file(&segments[1]),
            "short segment" => file.truncate(100),
            _ => file.write_all_at(&[IoSlice::new(&[0; 40])], 100),
        }
        .unwrap();
        let mut moving = LogMove::new(Arc::clone(&partition), target, "t-0.0-future");
        let moved = moving.copy(u64::MAX).and_then(|_| moving.finish(WALL_MS));
        assert!(moved.is_err(), "{hole}");
        assert_eq!(partition.log_dir().path(), Path::new("/a"), "{hole}");
    }
}

fn fail_once(fs: &SimFs, operation: Operation, after: u32) {
    fs.inject(Fault {
        path_suffix: String::new(),
        operation,
        effect: Effect::Fails(5),
        after,
        times: 1,
    });
}

#[test]
fn a_partition_is_still_served_after_any_failure_of_its_move() {
    for operation in [
        Operation::Write,
        Operation::Sync,
        Operation::Rename,
        Operation::Create,
        Operation::Remove,
    ] {
        for after in 0..25 {
            let fs = SimFs::new(1);
            let (partition, mut moving) = half_moved(&fs);
            let mut expected = consume(&partition, 2, 1000);
            fail_once(&fs, operation, after);
            let moved = moving.finish(WALL_MS);
            fs.heal();
            partition.reopen(true, WALL_MS).unwrap();
            write(&partition, b"later", 1);
            expected.push((16, b"later".to_vec()));
            assert_eq!(
                consume(&partition, 2, 1000),
                expected,
                "{operation:?} after {after}: {moved:?}"
            );
            let holds = |dir: &str| fs.paths().iter().any(|path| path.starts_with(dir));
            assert_ne!(
                holds("/a/t-0"),
                holds("/b/t-0"),
                "{operation:?} after {after}: {moved:?}"
            );
        }
    }
}

#[test]
fn a_failed_truncation_requests_recovery() {
    let fs = SimFs::new(1);
    let [dir, _] = dirs(&fs);
    let partition = open(&dir, "t", config());
    write(&partition, b"x", 4);
    let (path_suffix, operation) = (".log".to_owned(), Operation::Truncate);
    fs.inject(Fault {
        path_suffix,
        operation,
        effect: Effect::Fails(5),
        after: 0,
        times: 1,
    });
    partition.truncate_to(2, WALL_MS).unwrap_err();
    assert!(
        dir.drain_completions()
            .iter()
            .any(|completion| partition.on_completion(completion).went_offline)
    );
    partition.reopen(true, WALL_MS).unwrap();
    partition.truncate_to(2, WALL_MS).unwrap();
    assert_eq!(consume(&partition, 0, 1000).len(), 2);
}
