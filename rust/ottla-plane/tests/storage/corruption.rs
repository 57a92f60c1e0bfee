//! Corruption of any file of a log directory: the log knows what it has lost, serves the rest, and can be filled again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_log::config::LogConfig;
use ottla_log::error::Error;
use ottla_log::fs::LogFs;
use ottla_log::log_dir::{LogDir, PartitionId};
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use ottla_plane::partition::{Partition, PartitionOptions};
use ottla_plane::scrub::Scrubber;
use ottla_record::batch::Batches;
use ottla_record::control::{MarkerType, TransactionMarker};
use ottla_record::types::{Isolation, TopicId};

use super::history::History;
use super::support::{WALL_MS, append, open_as_leader, open_dir, settle, topic_partition, try_open};

const START_OFFSET: i64 = 7;
const EPOCH: i32 = 9;

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 700,
        index_interval_bytes: 150,
        ..LogConfig::default()
    }
}

/// A stopped log of several segments and epochs, with transactions and a log start offset.
struct Sample {
    fs: SimFs,
    history: History,
    /// The files as they were after the first run.
    older: BTreeMap<PathBuf, Vec<u8>>,
    /// The bytes of each batch, by its offsets.
    batches: Vec<(Range<i64>, Vec<u8>)>,
}

impl Sample {
    fn new() -> Self {
        let (fs, mut history, mut older) = (SimFs::new(1), History::default(), BTreeMap::new());
        let mut batches = Vec::new();
        for epoch in [2, 5] {
            older = fs
                .paths()
                .into_iter()
                .map(|path| (path.clone(), fs.read(&path).unwrap()))
                .collect();
            let dir = open_dir(&fs);
            let partition = open_as_leader(&dir, "t", config(), epoch).unwrap();
            for marker in [
                MarkerType::Abort,
                MarkerType::Commit,
                MarkerType::Abort,
                MarkerType::Commit,
            ] {
                history.append(&partition, 1, true, "a").unwrap();
                history.append(&partition, 2, false, "a").unwrap();
                history.append(&partition, 1, true, "a").unwrap();
                history.end_transaction(&partition, 1, marker).unwrap();
                settle(&dir, &[&partition]);
            }
            if epoch == 5 {
                partition.delete_records(START_OFFSET).unwrap();
                batches = read_around_corruption(&partition);
            }
            stop(&dir, &partition);
        }
        Self {
            fs,
            history,
            older,
            batches,
        }
    }

    /// Starts a copy in which one file has this content, or is missing.
    fn start_with(&self, path: &Path, content: Option<&[u8]>) -> (SimFs, Arc<LogDir>, Arc<Partition>) {
        let fs = self.fs.fork(1);
        fs.corrupt(path, content);
        let (dir, partition) = start(&fs);
        (fs, dir, partition)
    }

    fn files(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<(PathBuf, Vec<u8>)> {
        let paths = self.fs.paths().into_iter();
        let wanted = paths.filter(|path| is_wanted(path.file_name().unwrap().to_str().unwrap()));
        wanted
            .map(|path| (path.clone(), self.fs.read(&path).unwrap()))
            .collect()
    }

    /// Returns what can happen to a file as a whole.
    fn replacements(&self, path: &Path, content: &[u8]) -> Vec<Option<Vec<u8>>> {
        let mut zeroed = content.to_vec();
        zeroed[content.len() / 3..content.len() * 2 / 3].fill(0);
        let halved = content[..content.len() / 2].to_vec();
        vec![
            None,
            Some(Vec::new()),
            Some(halved),
            Some(zeroed),
            self.older.get(path).cloned(),
        ]
    }

    /// Checks that exactly the batches outside the corrupt ranges are served, and that the offsets have not moved.
    fn check_sound_part(&self, partition: &Partition, context: &str) {
        let served = read_around_corruption(partition);
        let ranges = partition.corrupt_ranges();
        let is_sound = |offsets: &Range<i64>| ranges.iter().all(|range| range.within(offsets.clone()).is_none());
        let expected: Vec<_> = self
            .batches
            .iter()
            .filter(|(offsets, _)| is_sound(offsets))
            .cloned()
            .collect();
        assert!(served == expected, "{context}: {ranges:?}");
        let offsets = partition.offsets();
        let found = (offsets.log_start_offset, offsets.log_end_offset);
        assert_eq!(found, (START_OFFSET, self.history.end()), "{context}");
    }

    fn copy_of(&self, offsets: Range<i64>) -> Vec<u8> {
        let copied = self
            .batches
            .iter()
            .filter(|(of_batch, _)| offsets.contains(&(of_batch.end - 1)));
        copied.flat_map(|(_, bytes)| bytes.clone()).collect()
    }

    fn repair(&self, dir: &LogDir, partition: &Partition) {
        for range in partition.corrupt_ranges() {
            let offsets = range.first_offset..range.end_offset;
            assert!(
                partition
                    .fill(offsets.clone(), &self.copy_of(offsets), WALL_MS)
                    .unwrap()
            );
            settle(dir, &[partition]);
        }
        assert_eq!(partition.corrupt_ranges(), []);
    }

    /// Checks a log with corrupt records, also after a restart, and then after its repair.
    fn check_loss(&self, path: &Path, bytes: Option<&[u8]>, context: &str) -> i64 {
        let (fs, dir, partition) = self.start_with(path, bytes);
        self.check_sound_part(&partition, context);
        let ranges = partition.corrupt_ranges();
        drop((dir, partition));
        fs.restart(Crash::PowerFails);
        let (dir, partition) = start(&fs);
        assert_eq!(partition.corrupt_ranges(), ranges, "{context}");
        self.check_sound_part(&partition, context);
        self.repair(&dir, &partition);
        self.history.check_served(&partition, &|| context.to_owned());
        scrub(&dir, &partition);
        assert_eq!(partition.corrupt_ranges(), [], "{context}");
        ranges.iter().map(|range| range.end_offset - range.first_offset).sum()
    }
}

fn start(fs: &SimFs) -> (Arc<LogDir>, Arc<Partition>) {
    let dir = open_dir(fs);
    let partition = open_as_leader(&dir, "t", config(), EPOCH).unwrap();
    settle(&dir, &[&partition]);
    (dir, partition)
}

fn stop(dir: &LogDir, partition: &Partition) {
    partition.close().unwrap();
    dir.close().unwrap();
}

/// Runs one pass of the scrub, and returns its warnings.
fn scrub(dir: &Arc<LogDir>, partition: &Arc<Partition>) -> Vec<String> {
    dir.drain_warnings();
    let mut scrubber = Scrubber::new(dir);
    scrubber.begin(vec![Arc::clone(partition)]);
    while !scrubber.step(300).is_finished {}
    dir.drain_warnings()
}

/// Reads like a client that verifies nothing, and that skips the offsets which an error names.
fn read_around_corruption(partition: &Partition) -> Vec<(Range<i64>, Vec<u8>)> {
    let (mut offset, mut found) = (partition.offsets().log_start_offset, Vec::new());
    while offset < partition.offsets().log_end_offset {
        match partition.read(offset, 250, Isolation::ReadUncommitted, true, -1, -1) {
            Err(Error::CorruptRecords { last_offset, .. }) => offset = last_offset + 1,
            read => {
                let bytes = read.unwrap().to_bytes().unwrap();
                assert!(!bytes.is_empty(), "nothing at {offset}");
                for batch in Batches::new(&bytes).map(Result::unwrap) {
                    found.push((batch.base_offset()..batch.next_offset(), batch.bytes().to_vec()));
                    offset = batch.next_offset();
                }
            }
        }
    }
    found
}

fn flipped(content: &[u8], position: usize, bit: usize) -> Vec<u8> {
    let mut changed = content.to_vec();
    changed[position] ^= 1 << bit;
    changed
}

fn is_segment(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|suffix| suffix == "log")
}

#[test]
fn a_flipped_bit_in_a_segment_costs_only_its_batch() {
    let sample = Sample::new();
    for (path, content) in sample.files(is_segment) {
        let mut batches = Batches::new(&content);
        let mut start = 0;
        while let Some(batch) = batches.next() {
            let is_deleted = batch.unwrap().next_offset() <= START_OFFSET;
            // The base offset, the length, the leader epoch, the magic byte, the attributes and a record.
            for (at, bit) in [
                (0, 7),
                (5, 1),
                (7, 0),
                (7, 2),
                (8, 0),
                (11, 3),
                (15, 0),
                (16, 0),
                (22, 4),
                (66, 1),
            ] {
                let context = format!("{} at {start} + {at}, bit {bit}", path.display());
                let lost = sample.check_loss(&path, Some(&flipped(&content, start + at, bit)), &context);
                assert!(
                    if is_deleted { lost == 0 } else { (1..=2).contains(&lost) },
                    "{context}: {lost}"
                );
            }
            start = batches.position();
        }
    }
}

#[test]
fn a_segment_that_is_missing_short_zeroed_or_outdated_is_corrupt() {
    let sample = Sample::new();
    for (path, content) in sample.files(is_segment) {
        for (number, replacement) in sample.replacements(&path, &content).into_iter().enumerate() {
            let context = format!("{}, change {number}", path.display());
            let lost = sample.check_loss(&path, replacement.as_deref(), &context);
            assert_eq!(lost == 0, replacement.as_ref() == Some(&content), "{context}");
        }
    }
}

#[test]
fn corruption_of_any_other_file_changes_nothing_for_readers() {
    let sample = Sample::new();
    for (path, content) in sample.files(|name| !is_segment(name) && name != "meta.properties") {
        let step = content.len() / 48 + 1;
        let flips = (0..content.len())
            .step_by(step)
            .map(|at| Some(flipped(&content, at, at % 3)));
        for (number, changed) in sample
            .replacements(&path, &content)
            .into_iter()
            .chain(flips)
            .enumerate()
        {
            let context = || format!("{}, change {number}", path.display());
            let (_, dir, partition) = sample.start_with(&path, changed.as_deref());
            sample.history.check_served(&partition, &context);
            sample.check_sound_part(&partition, &context());
            scrub(&dir, &partition);
            assert_eq!(partition.corrupt_ranges(), [], "{}", context());
            assert_eq!(scrub(&dir, &partition), Vec::<String>::new(), "{}", context());
        }
    }
}

#[test]
fn a_removed_directory_keeps_its_offsets_and_can_be_filled() {
    let sample = Sample::new();
    sample.fs.remove_dir_all(Path::new("/log/t-0")).unwrap();
    let (dir, partition) = start(&sample.fs);
    let ranges: Vec<_> = partition
        .corrupt_ranges()
        .iter()
        .map(|r| (r.first_offset, r.end_offset))
        .collect();
    assert_eq!(ranges, [(START_OFFSET, sample.history.end())]);
    sample.repair(&dir, &partition);
    sample.history.check_served(&partition, &String::new);
}

#[test]
fn a_log_whose_place_another_topic_has_taken_is_corrupt() {
    let sample = Sample::new();
    let other = b"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAKg";
    sample.fs.corrupt(Path::new("/log/t-0/partition.metadata"), Some(other));
    let dir = open_dir(&sample.fs);
    let rejected = try_open(&dir, "t", config());
    assert!(matches!(rejected, Err(Error::InconsistentTopicId { .. })));
    dir.set_aside(&topic_partition("t", 0)).unwrap();
    let partition = open_as_leader(&dir, "t", config(), EPOCH).unwrap();
    assert_eq!(partition.corrupt_ranges()[0].end_offset, sample.history.end());
}

#[test]
fn a_lower_leader_epoch_does_not_make_older_batches_corrupt() {
    let sample = Sample::new();
    let dir = open_dir(&sample.fs);
    let partition = open_as_leader(&dir, "t", config(), 3).unwrap();
    append(&partition, &[b"new"], WALL_MS);
    settle(&dir, &[&partition]);
    assert_eq!(scrub(&dir, &partition), Vec::<String>::new());
}

#[test]
fn a_log_whose_end_is_lost_reuses_no_offset() {
    let sample = Sample::new();
    let (path, _) = sample.files(is_segment).pop().unwrap();
    let (_, _dir, partition) = sample.start_with(&path, Some(&[]));
    assert_eq!(append(&partition, &[b"new"], WALL_MS).base_offset, sample.history.end());
}

#[test]
fn the_scrub_finds_corruption_in_a_running_log_and_keeps_the_old_bytes() {
    let sample = Sample::new();
    let (dir, partition) = start(&sample.fs);
    assert_eq!(scrub(&dir, &partition), Vec::<String>::new());
    let (path, content) = sample.files(is_segment).swap_remove(1);
    let changed = flipped(&content, 70, 0);
    sample.fs.corrupt(&path, Some(&changed));
    scrub(&dir, &partition);
    assert_eq!(partition.corrupt_ranges().len(), 1);
    sample.check_sound_part(&partition, "");
    let kept = sample
        .fs
        .paths()
        .into_iter()
        .filter(|path| path.starts_with("/log/t-0/corrupt"));
    assert_eq!(
        kept.map(|path| sample.fs.read(&path).unwrap()).collect::<Vec<_>>(),
        [changed]
    );
}

fn originals(fs: &SimFs) -> usize {
    fs.paths()
        .iter()
        .filter(|path| path.starts_with("/log/t-0/corrupt"))
        .count()
}

/// Opens the log without leading it, so that it counts as one of several replicas.
fn follow(fs: &SimFs) -> (Arc<LogDir>, Arc<Partition>) {
    let dir = open_dir(fs);
    let options = PartitionOptions {
        id: PartitionId(1),
        topic_partition: topic_partition("t", 0),
        topic_id: TopicId([7; 16]),
        config: config(),
    };
    let partition = Partition::open(&dir, options, WALL_MS).unwrap();
    settle(&dir, &[&partition]);
    (dir, partition)
}

fn fail_reads(fs: &SimFs, path: &Path, times: u32) {
    fs.inject(Fault {
        path_suffix: path.to_str().unwrap().to_owned(),
        operation: Operation::Read,
        effect: Effect::Fails(libc::EIO),
        after: 0,
        times,
    });
}

#[test]
fn the_original_of_a_segment_is_removed_after_its_repair_but_not_after_an_accepted_loss() {
    let sample = Sample::new();
    let (path, content) = sample.files(is_segment).swap_remove(1);
    let (fs, dir, partition) = sample.start_with(&path, Some(&content[..100]));
    assert_eq!(originals(&fs), 1);
    sample.repair(&dir, &partition);
    assert_eq!(originals(&fs), 0);

    let (fs, _dir, partition) = sample.start_with(&path, Some(&content[..100]));
    let range = partition.corrupt_ranges().remove(0);
    partition
        .accept_loss(range.first_offset..range.end_offset, WALL_MS)
        .unwrap();
    assert_eq!(originals(&fs), 1);
}

#[test]
fn an_unreadable_block_of_a_replica_is_corrupt_and_can_be_filled() {
    let sample = Sample::new();
    let (dir, partition) = follow(&sample.fs);
    let (path, _) = sample.files(is_segment).swap_remove(1);
    fail_reads(&sample.fs, &path, u32::MAX);
    scrub(&dir, &partition);
    assert_eq!((partition.corrupt_ranges().len(), originals(&sample.fs)), (1, 1));
    sample.fs.heal();
    sample.repair(&dir, &partition);
    partition.set_leadership(EPOCH).unwrap();
    settle(&dir, &[&partition]);
    sample.history.check_served(&partition, &String::new);
}

#[test]
fn a_read_error_that_passes_costs_a_replica_nothing() {
    let sample = Sample::new();
    let (dir, partition) = follow(&sample.fs);
    fail_reads(&sample.fs, &sample.files(is_segment)[1].0, 2);
    scrub(&dir, &partition);
    assert_eq!((partition.corrupt_ranges(), originals(&sample.fs)), (vec![], 0));
}

#[test]
fn an_only_replica_keeps_a_segment_that_it_cannot_read() {
    let sample = Sample::new();
    let (dir, partition) = start(&sample.fs);
    fail_reads(&sample.fs, &sample.files(is_segment)[1].0, u32::MAX);
    scrub(&dir, &partition);
    sample.fs.heal();
    sample.history.check_served(&partition, &String::new);
}

#[test]
fn a_replica_without_space_for_a_salvage_goes_offline() {
    let sample = Sample::new();
    let (dir, partition) = follow(&sample.fs);
    let (path, content) = sample.files(is_segment).swap_remove(1);
    sample.fs.corrupt(&path, Some(&flipped(&content, 70, 0)));
    sample.fs.set_capacity(Some(sample.fs.used_bytes() + 100));
    scrub(&dir, &partition);
    assert!(matches!(partition.log_tail(1), Err(Error::LogOffline { .. })));
}

#[test]
fn a_segment_from_a_backup_ends_the_corruption() {
    let sample = Sample::new();
    let (path, content) = sample.files(is_segment).swap_remove(1);
    let (fs, dir, partition) = sample.start_with(&path, Some(&content[..100]));
    stop(&dir, &partition);
    fs.corrupt(&path, Some(&content));
    let (_dir, partition) = start(&fs);
    assert_eq!(partition.corrupt_ranges(), []);
    sample.history.check_served(&partition, &String::new);
}

#[test]
fn a_copy_that_is_invalid_or_of_another_epoch_is_rejected() {
    let sample = Sample::new();
    let (path, _) = sample.files(is_segment).swap_remove(1);
    let (_, _dir, partition) = sample.start_with(&path, None);
    let range = partition.corrupt_ranges().remove(0);
    let offsets = range.first_offset..range.end_offset;
    for at in [3, 15, 70] {
        let copy = flipped(&sample.copy_of(offsets.clone()), at, 0);
        let filled = partition.fill(offsets.clone(), &copy, WALL_MS);
        assert!(matches!(filled, Err(Error::CorruptBatch { .. })), "{filled:?}");
    }
    assert_eq!(partition.corrupt_ranges(), [range]);
}

#[test]
fn an_accepted_loss_stays_accepted() {
    let sample = Sample::new();
    let (path, _) = sample.files(is_segment).swap_remove(1);
    let (fs, dir, partition) = sample.start_with(&path, None);
    let range = partition.corrupt_ranges().remove(0);
    assert!(
        partition
            .fill(range.first_offset..range.end_offset, &[], WALL_MS)
            .unwrap()
    );
    stop(&dir, &partition);
    let (dir, partition) = start(&fs);
    assert_eq!(scrub(&dir, &partition), Vec::<String>::new());
    let lost = sample.copy_of(range.first_offset..range.end_offset).len();
    let served: usize = read_around_corruption(&partition)
        .iter()
        .map(|(_, bytes)| bytes.len())
        .sum();
    assert_eq!(served, sample.copy_of(0..i64::MAX).len() - lost);
}

#[test]
fn an_accepted_loss_leaves_no_gap_and_keeps_its_abort_markers() {
    let sample = Sample::new();
    let abort_markers = |batches: &[(Range<i64>, Vec<u8>)]| -> Vec<(i64, i64)> {
        let views = batches
            .iter()
            .map(|(_, bytes)| Batches::new(bytes).next().unwrap().unwrap());
        let markers = views.filter(|batch| batch.is_control()).filter_map(|batch| {
            let marker = TransactionMarker::parse(&batch).unwrap()?;
            (marker.marker_type == MarkerType::Abort).then_some((batch.base_offset(), marker.producer_id))
        });
        markers.collect()
    };
    for (path, _) in sample.files(is_segment).into_iter().skip(1) {
        let (fs, dir, partition) = sample.start_with(&path, Some(&[]));
        let range = partition.corrupt_ranges().remove(0);
        assert!(
            partition
                .accept_loss(range.first_offset..range.end_offset, WALL_MS)
                .unwrap()
        );
        drop((dir, partition));
        fs.restart(Crash::PowerFails);
        let (dir, partition) = start(&fs);
        assert_eq!(scrub(&dir, &partition), Vec::<String>::new());
        let served = read_around_corruption(&partition);
        assert!(served.windows(2).all(|pair| pair[0].0.end == pair[1].0.start));
        assert_eq!(served.last().unwrap().0.end, sample.history.end());
        assert_eq!(abort_markers(&served), abort_markers(&sample.batches));
    }
}

#[test]
fn the_backup_of_a_salvaged_active_segment_replaces_no_later_record() {
    let sample = Sample::new();
    let (path, content) = sample.files(is_segment).pop().unwrap();
    let (fs, dir, partition) = sample.start_with(&path, Some(&flipped(&content, 66, 0)));
    partition.verify(sample.history.end() - 1).unwrap();
    partition.configure(LogConfig::default());
    append(&partition, &[b"new"], WALL_MS);
    settle(&dir, &[&partition]);
    stop(&dir, &partition);
    fs.corrupt(&path, Some(&content));
    let (_dir, partition) = start(&fs);
    assert_eq!(partition.corrupt_ranges(), []);
    assert_eq!(read_around_corruption(&partition).len(), sample.batches.len() + 1);
}

#[test]
fn a_truncation_into_a_corrupt_range_shortens_it() {
    let sample = Sample::new();
    let (path, _) = sample.files(is_segment).swap_remove(1);
    let (_, _dir, partition) = sample.start_with(&path, None);
    let range = partition.corrupt_ranges().remove(0);
    let offset = range.end_offset - 2;
    partition.truncate_to(offset, WALL_MS).unwrap();
    assert_eq!(partition.corrupt_ranges(), [range.within(0..offset).unwrap()]);
    assert_eq!(partition.offsets().log_end_offset, offset);
}

#[test]
fn a_power_failure_during_a_salvage_or_a_repair_hides_no_loss() {
    let sample = Sample::new();
    for (path, content) in sample.files(is_segment).into_iter().skip(1).step_by(2) {
        let changed = flipped(&content, content.len() - 3, 0);
        for changes in 0.. {
            let fs = sample.fs.fork(changes);
            fs.corrupt(&path, Some(&changed));
            let dir = open_dir(&fs);
            fs.crash_after(changes);
            let _ = try_open(&dir, "t", config()).and_then(|partition| {
                partition.verify(path.file_stem().unwrap().to_str().unwrap().parse().unwrap())?;
                let Some(range) = partition.corrupt_ranges().pop() else {
                    unreachable!()
                };
                let offsets = range.first_offset..range.end_offset;
                partition.fill(offsets.clone(), &sample.copy_of(offsets), WALL_MS)
            });
            if !fs.is_down() {
                break;
            }
            drop(dir);
            fs.restart(Crash::PowerFails);
            let context = format!("{} after {changes} changes", path.display());
            let (dir, partition) = start(&fs);
            sample.check_sound_part(&partition, &context);
            let is_kept = |path: &PathBuf| fs.read(path).unwrap() == changed;
            assert!(
                fs.paths().iter().any(is_kept) || partition.corrupt_ranges().is_empty(),
                "{context}"
            );
            sample.repair(&dir, &partition);
            sample.history.check_served(&partition, &|| context.clone());
        }
    }
}

#[test]
fn unsynced_records_below_the_high_watermark_are_reported_as_lost() {
    let sample = Sample::new();
    let (dir, partition) = start(&sample.fs);
    let (path, content) = sample.files(is_segment).pop().unwrap();
    partition.configure(LogConfig::default());
    append(&partition, &[b"a", b"b"], WALL_MS);
    settle(&dir, &[&partition]);
    dir.write_checkpoints().unwrap();
    drop((dir, partition));
    sample.fs.restart(Crash::PowerFails);
    sample.fs.corrupt(&path, Some(&content));
    let (_dir, partition) = start(&sample.fs);
    let end = sample.history.end();
    assert_eq!(
        (partition.lost_range(), partition.corrupt_ranges()),
        (Some(end..end + 2), vec![])
    );
}

#[test]
fn the_manifest_is_ignored_after_kafka_has_used_the_directory() {
    let sample = Sample::new();
    let (path, _) = sample.files(is_segment).swap_remove(0);
    let marker = br#"{"version":0,"brokerEpoch":17}"#;
    sample.fs.corrupt(Path::new("/log/.kafka_cleanshutdown"), Some(marker));
    let (_, _dir, partition) = sample.start_with(&path, None);
    assert_eq!(partition.corrupt_ranges(), []);
    assert!(partition.offsets().log_start_offset > START_OFFSET);
}

#[test]
fn the_manifest_costs_what_has_changed_and_stays_small() {
    let fs = SimFs::new(1);
    let dir = open_dir(&fs);
    let open = |number| try_open(&dir, &format!("t{number}"), LogConfig::default()).unwrap();
    let partitions: Vec<_> = (0..50).map(open).collect();
    let write = |partition: &Partition| {
        append(partition, &[b"v"], WALL_MS);
        settle(&dir, &[partition]);
        dir.inventory.write_manifest().unwrap();
        fs.file_size_bytes(Path::new("/log/log-manifest")).unwrap()
    };
    let mut before = 0;
    for partition in &partitions {
        before = write(partition);
    }
    let mut rewrites = 0;
    for _ in 0..5000 {
        let size_bytes = write(&partitions[0]);
        assert!(size_bytes < before + 100);
        rewrites += usize::from(size_bytes < before);
        before = size_bytes;
    }
    assert_eq!(rewrites, 1);
    drop((dir, partitions));
    fs.restart(Crash::ProcessDies);
    fs.corrupt(Path::new("/log/t0-0/00000000000000000000.log"), None);
    let partition = try_open(&open_dir(&fs), "t0", LogConfig::default()).unwrap();
    assert_eq!(partition.lost_range(), Some(0..5001));
}

#[test]
fn the_scrub_resumes_after_a_restart() {
    let fs = SimFs::new(1);
    let open = |dir: &Arc<LogDir>| ["a", "b"].map(|topic| try_open(dir, topic, config()).unwrap());
    let dir = open_dir(&fs);
    let partitions = open(&dir);
    for partition in &partitions {
        append(partition, &[b"v"], WALL_MS);
        settle(&dir, &[partition]);
    }
    // The scrub stops at the end of the first log.
    let mut scrubber = Scrubber::new(&dir);
    while fs.read(Path::new("/log/scrub-offset-checkpoint")).is_err() {
        scrubber.begin(partitions[..1].to_vec());
        while !scrubber.step(1).is_finished {}
    }
    for partition in &partitions {
        partition.close().unwrap();
    }
    dir.close().unwrap();
    let dir = open_dir(&fs);
    let partitions = open(&dir);
    for topic in ["a", "b"] {
        let path = format!("/log/{topic}-0/00000000000000000000.log");
        fs.flip_bit(Path::new(&path), 66, 0).unwrap();
    }
    let mut scrubber = Scrubber::new(&dir);
    scrubber.begin(partitions.to_vec());
    let corrupt = || partitions.each_ref().map(|partition| partition.corrupt_ranges().len());
    scrubber.step(1);
    assert_eq!(corrupt(), [0, 1]);
    while !scrubber.step(1).is_finished {}
    assert_eq!(corrupt(), [1, 1]);
}
