//! Opens a partition's directory: temporary files, segments, the end of the log, producers and epochs.
//!
//! The extent of the scan depends on the last shutdown (see `log_dir`):
//!
//! - After a clean shutdown, only the batch headers at the end of the last segment are read.
//! - After a process crash, the last segment is verified with checksums from its last index entry on.
//! - After a power failure, everything from the recovery point on is verified.
//!
//! Invalid bytes at the very end, beyond the durable point, are a torn write, which is truncated and reported. Anything
//! else that is invalid or missing is corruption. Its segment is salvaged (see `comparison`), and loading starts again.

mod comparison;
mod end_of_log;
mod progress;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_record::batch::{BATCH_OVERHEAD, BatchHeader, MAGIC};
use ottla_record::types::{TopicId, TopicPartition};
use progress::Progress;
pub(crate) use progress::Recoveries;
pub use progress::Recovering;

use crate::config::LogConfig;
use crate::corruption::{self, Verdict};
use crate::epoch_cache::EpochCache;
use crate::error::{Error, Result};
use crate::index::IndexEntry;
use crate::integrity::Rules;
use crate::inventory::{CheckpointCell, Inventory, LastShutdown};
use crate::lazy_box::LazyBox;
use crate::log::{ActiveSegment, ClosedSegment, GAPS_FILE, LogParts};
use crate::offset_index::OffsetEntry;
use crate::segment::{Files, IndexBuilder, Segment, file_name, parse_file_name, remove_if_there};
use crate::temp_files;
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;
use crate::walk::{Walk, WalkError};
use crate::writer::is_no_space;

/// The inputs for opening a log.
pub struct LoadContext<'a> {
    /// The log directory's file system and caches.
    pub files: &'a Files,
    /// The log's directory.
    pub dir: &'a Arc<Path>,
    /// The partition that the log belongs to.
    pub topic_partition: &'a TopicPartition,
    /// The topic's id.
    pub topic_id: TopicId,
    /// Writes the log's entry in the manifest.
    pub inventory: &'a Inventory,
    /// The log's entry in the manifest.
    pub cell: &'a CheckpointCell,
    /// Segments that need more than the usual checks.
    pub doubt: Doubt,
    /// The topic's configuration.
    pub config: &'a LogConfig,
    /// How the previous run ended.
    pub last_shutdown: LastShutdown,
    /// The log start offset, from the checkpoints.
    pub log_start_offset: i64,
    /// The offset below which the log is durable, from the checkpoints.
    pub recovery_point: i64,
    /// Whether offset gaps above the recovery point are valid, because another program wrote the log. Apache Kafka also
    /// compacts segments that are not durable yet, and the topic's policy at that time is unknown.
    pub may_have_gaps: bool,
    /// The current time, in Unix ms.
    pub wall_ms: i64,
    /// The list of running recoveries, where this recovery reports its progress.
    pub recoveries: &'a Recoveries,
}

/// A reason to examine a part of a log that a recovery would otherwise trust.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// There is none.
    None,
    /// The files of the segment with this base offset may be corrupt.
    Segment(i64),
    /// The producer state and the transaction indexes from this offset on were computed without some batches.
    ProducersFrom(i64),
}

/// The findings and repairs of a recovery, for the broker's log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// Bytes that were read and verified against their checksums.
    pub scanned_bytes: u64,
    /// The torn writes that were truncated.
    pub cut: Vec<TruncatedTail>,
    /// Other messages to log.
    pub notes: Vec<String>,
}

impl RecoveryReport {
    /// Reports a legacy message format, once per file and format.
    fn report_old_format(&mut self, file: &str, magic: i8) {
        let note = format!(
            "{file} holds messages of format v{magic}, from before Kafka 0.11: they are served without conversion"
        );
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Returns one log line per finding.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let cut = self.cut.iter().map(|tail| {
            let TruncatedTail {
                file,
                position,
                size_bytes,
                reason,
            } = tail;
            format!("{size_bytes} bytes were truncated from {file} at {position}: {reason}")
        });
        cut.chain(self.notes.iter().cloned())
    }
}

/// A torn write at the end of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TruncatedTail {
    /// The file, without its directory.
    pub file: String,
    /// The byte position at which the file was truncated.
    pub position: u64,
    /// The number of bytes removed.
    pub size_bytes: u64,
    /// Why the bytes were invalid.
    pub reason: String,
}

/// Opens the log in a directory that exists.
pub fn load(context: &LoadContext<'_>) -> Result<(LogParts, RecoveryReport)> {
    let mut loader = Loader {
        context,
        report: RecoveryReport::default(),
        has_removed: false,
        has_copied_gaps: false,
        is_after_power_failure: false,
        progress: None,
        is_recorded: context.cell.contents().is_some(),
        log_start_offset: context.log_start_offset,
        suspects: BTreeSet::new(),
        salvaged: BTreeSet::new(),
    };
    if let Doubt::Segment(base_offset) = context.doubt {
        loader.suspects.insert(base_offset);
    }
    let parts = loop {
        match loader.load() {
            Err(Error::Corrupt { .. }) if loader.salvage_suspects()? => {}
            result => break result?,
        }
    };
    loader.accept_irregularities(parts.next_offset);
    // Data that reappeared after another power failure would be mixed with new appends. Sync even if this recovery
    // changed nothing: an earlier, interrupted one may have truncated or removed files without syncing.
    if loader.is_after_power_failure {
        match parts.active.segment.file(context.files, false) {
            Ok(file) => file.sync_data().map_err(reading)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(reading(error)),
        }
    }
    if loader.has_removed || loader.is_after_power_failure {
        context.files.fs.sync_dir(context.dir).map_err(reading)?;
    }
    Ok((parts, loader.report))
}

/// Returns the state of an empty log, for a newly created directory.
pub fn empty(context: &LoadContext<'_>) -> (LogParts, RecoveryReport) {
    let base_offset = context.log_start_offset;
    let segment = Segment::new(Arc::clone(context.dir), base_offset);
    let parts = LogParts {
        topic_id: context.topic_id,
        closed: Vec::new(),
        active: ActiveSegment::new(segment, context.wall_ms),
        next_offset: base_offset,
        log_start_offset: base_offset,
        producers: LazyBox::default(),
        epochs: EpochCache::default(),
        last_snapshot: None,
    };
    (parts, RecoveryReport::default())
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent findings")]
struct Loader<'a> {
    context: &'a LoadContext<'a>,
    report: RecoveryReport,
    /// Files were removed since the directory was listed.
    has_removed: bool,
    /// Whether the directory contains `GAPS_FILE`, which means that offset gaps in the log are valid.
    has_copied_gaps: bool,
    /// Unsynced data may be missing, so everything from the recovery point on was checked.
    is_after_power_failure: bool,
    /// The progress counters of this recovery; `None` until a scan starts.
    progress: Option<Arc<Progress>>,
    /// Whether the log had an entry in the manifest. If not, its offsets are from Kafka's checkpoints.
    is_recorded: bool,
    log_start_offset: i64,
    /// The base offsets of the segments to salvage.
    suspects: BTreeSet<i64>,
    /// The segments that were salvaged, each with the base offset of the segment after it at that time.
    salvaged: BTreeSet<(i64, Option<i64>)>,
}

/// Segments, each with the size of its `.log` file.
type Segments = Vec<(Arc<Segment>, u64)>;

/// The end of the last segment.
struct Tail {
    active: ActiveSegment,
    next_offset: i64,
}

impl Loader<'_> {
    /// Lists the files, after salvaging the segments that are known to differ from the manifest.
    fn list(&mut self) -> Result<(Vec<String>, Segments)> {
        let LoadContext { files, dir, .. } = *self.context;
        loop {
            let names = temp_files::list(files, dir).map_err(reading)?;
            self.adopt_deletions(&names);
            let names = temp_files::clear(files, dir, names, &mut self.report.notes).map_err(reading)?;
            self.has_copied_gaps = names.iter().any(|name| name == GAPS_FILE);
            if self.restore_segment_files(&names).map_err(reading)? {
                continue;
            }
            let segments = self.list_segments(&names).map_err(reading)?;
            for (segment, size_bytes) in &segments {
                if self
                    .recorded_size(segment.base_offset())
                    .is_some_and(|recorded| recorded != *size_bytes)
                {
                    self.suspects.insert(segment.base_offset());
                }
            }
            if !self.salvage_suspects()? {
                return Ok((names, segments));
            }
        }
    }

    fn may_have_lost_unsynced(&self) -> bool {
        matches!(
            self.context.last_shutdown,
            LastShutdown::PowerFailed | LastShutdown::CleanEarlierBoot
        )
    }

    fn load(&mut self) -> Result<LogParts> {
        let LoadContext { files, dir, .. } = *self.context;
        let (names, mut segments) = self.list()?;
        let log_start_offset = self.log_start_offset;
        let mut is_unsure = self.context.last_shutdown != LastShutdown::Clean;
        let mut tail = None;
        if self.context.last_shutdown == LastShutdown::CleanEarlierBoot {
            // A clean shutdown syncs everything and sets the recovery point to the log end offset. If the log still
            // ends at the recovery point, it needs no scan despite the reboot. If it is longer, it has unsynced data;
            // if it is shorter, it has lost data.
            tail = self
                .open_last(&segments, false)?
                .filter(|tail| tail.next_offset == self.context.recovery_point);
            is_unsure = tail.is_none();
        }
        // Batches from this offset on are replayed to rebuild producer and transaction state.
        let mut checked_from = i64::MAX;
        self.is_after_power_failure = is_unsure && self.context.last_shutdown != LastShutdown::ProcessDied;
        if self.is_after_power_failure {
            checked_from = self.check_from_recovery_point(&mut segments)?;
        }
        let mut tail = match tail {
            Some(tail) => tail,
            None => match self.open_last(&segments, is_unsure)? {
                Some(tail) if is_unsure || !self.is_recorded || tail.next_offset == self.durable_offset() => tail,
                // The end of the log is inconsistent with a clean shutdown, so check it as after a crash.
                _ => self
                    .open_last(&segments, true)?
                    .ok_or_else(|| reading(io::ErrorKind::InvalidData.into()))?,
            },
        };
        segments.pop();
        self.check_tail(&tail)?;
        if let Doubt::ProducersFrom(offset) = self.context.doubt {
            let bases = segments.iter().map(|(segment, _)| segment.base_offset());
            let bases = bases.chain([tail.active.base_offset()]);
            checked_from = checked_from.min(bases.filter(|base| *base <= offset).max().unwrap_or(0));
        }
        if tail.next_offset < log_start_offset {
            // Like Kafka, restart the log at the log start offset: everything below it is already deleted.
            self.report.notes.push(format!(
                "the log ends at {}, below its start offset {log_start_offset}, and restarts at that offset",
                tail.next_offset
            ));
            for (segment, _) in &segments {
                self.remove_segment(segment).map_err(reading)?;
            }
            self.remove_segment(&tail.active.segment).map_err(reading)?;
            segments.clear();
            for name in names
                .iter()
                .filter(|name| matches!(parse_file_name(name), Some((_, "snapshot"))))
            {
                remove_if_there(&*files.fs, &dir.join(name)).map_err(reading)?;
            }
            let segment = Segment::new(Arc::clone(dir), log_start_offset);
            tail = Tail {
                active: ActiveSegment::new(segment, self.context.wall_ms),
                next_offset: log_start_offset,
            };
        }
        if tail.next_offset < self.context.recovery_point {
            // The log has no entry in the manifest, so the checkpoint itself may be what is wrong.
            self.report.notes.push(format!(
                "the log ends at {}, but everything below {} had been synced: the disk has lost it",
                tail.next_offset, self.context.recovery_point
            ));
        }
        let names: Vec<String> = if self.has_removed {
            let entries = files.fs.read_dir(dir).map_err(reading)?;
            entries.into_iter().map(|entry| entry.name).collect()
        } else {
            names
        };
        let contents = self.rules().contents;
        self.mark_unverified(&segments, &tail);
        let closed: Vec<ClosedSegment> = segments
            .into_iter()
            .map(|(segment, size_bytes)| {
                let entry = contents
                    .closed
                    .binary_search_by_key(&segment.base_offset(), |entry| entry.base_offset);
                let entry = entry.ok().map(|number| contents.closed[number]);
                if let Some(max) = entry
                    .filter(|entry| entry.size_bytes == size_bytes)
                    .and_then(|entry| entry.max_timestamp)
                {
                    segment.set_max_timestamp(max);
                }
                ClosedSegment {
                    has_aborted: false,
                    aborted_digest: 0,
                    segment,
                    size_bytes,
                    unsettled: None,
                }
            })
            .collect();
        let first_base = closed
            .first()
            .map_or(tail.active.base_offset(), |closed| closed.segment.base_offset());
        let log_start_offset = log_start_offset.max(first_base);
        self.replay(&names, closed, tail, log_start_offset, checked_from)
    }

    /// Has the segments verified before they are served, except those that a salvage has just read.
    fn mark_unverified(&self, closed: &Segments, tail: &Tail) {
        let active = (Arc::clone(&tail.active.segment), u64::from(tail.active.size_bytes));
        for (segment, size_bytes) in closed.iter().chain([&active]) {
            let is_salvaged = self.salvaged.iter().any(|(base, _)| *base == segment.base_offset());
            if !is_salvaged {
                segment.set_unverified(*size_bytes);
            }
        }
    }

    /// Checks that the log reaches its durable offset, and that the time index has not hidden the newest timestamp.
    fn check_tail(&mut self, tail: &Tail) -> Result<()> {
        let (base_offset, size_bytes) = (tail.active.base_offset(), u64::from(tail.active.size_bytes));
        let durable_offset = self.durable_offset();
        if tail.next_offset.max(self.log_start_offset) < durable_offset {
            let reason = format!("it ends at offset {}, not at {durable_offset}", tail.next_offset);
            return Err(self.suspect(base_offset, size_bytes, reason));
        }
        let entry = self.rules().contents.segment(base_offset);
        let recorded = entry.filter(|entry| entry.end_offset <= tail.next_offset);
        let max = recorded.and_then(|entry| entry.max_timestamp);
        if max.is_some_and(|max| max.timestamp > tail.active.max_timestamp.timestamp) {
            return Err(self.suspect(base_offset, size_bytes, "its time index is incomplete".to_owned()));
        }
        Ok(())
    }

    /// Returns the segments (at least one) and the sizes of their `.log` files. Removes indexes that have no log file.
    fn list_segments(&mut self, names: &[String]) -> io::Result<Segments> {
        let LoadContext { files, dir, .. } = *self.context;
        let mut segments = BTreeMap::new();
        for name in names {
            if let Some((base_offset, "log")) = parse_file_name(name) {
                let segment = Segment::new(Arc::clone(dir), base_offset);
                let size_bytes = files.fs.file_size_bytes(&segment.path("log"))?;
                segments.insert(base_offset, (segment, size_bytes));
            }
        }
        for name in names {
            if let Some((base_offset, suffix)) = parse_file_name(name)
                && [OffsetEntry::SUFFIX, TimeEntry::SUFFIX, AbortedTxnRow::SUFFIX].contains(&suffix)
                && !segments.contains_key(&base_offset)
            {
                self.report.notes.push(format!("{name} has no log and was removed"));
                files.fs.remove_file(&dir.join(name))?;
            }
        }
        if segments.is_empty() {
            let base_offset = self.log_start_offset;
            segments.insert(base_offset, (Segment::new(Arc::clone(dir), base_offset), 0));
        }
        Ok(segments.into_values().collect())
    }

    /// Verifies every segment that ends above the recovery point and rebuilds its indexes. Removes everything after a
    /// torn write. Returns the base offset of the first segment checked.
    fn check_from_recovery_point(&mut self, segments: &mut Vec<(Arc<Segment>, u64)>) -> Result<i64> {
        let recovery_point = self.context.recovery_point;
        let first = segments
            .partition_point(|(segment, _)| segment.base_offset() <= recovery_point)
            .saturating_sub(1);
        self.expect(segments[first..].iter().map(|(_, size_bytes)| size_bytes).sum());
        let checked_from = segments[first].0.base_offset();
        let mut kept = first;
        let mut next_offset = checked_from;
        // Segments above the recovery point have no offset gaps, because this broker compacts only durable segments. A
        // gap means that the previous segment lost its last records.
        let may_have_gaps = self.context.may_have_gaps;
        let (durable_offset, rules) = (self.durable_offset(), self.rules());
        while let Some((segment, size_bytes)) = segments.get(kept).cloned() {
            let gap = next_offset..segment.base_offset();
            let is_known_gap = gap.end <= durable_offset && rules.allows_gap(gap.clone());
            if gap.start != gap.end && !may_have_gaps && !is_known_gap {
                if next_offset >= durable_offset {
                    break;
                }
                let (previous, size_bytes) = &segments[kept - 1];
                let reason = format!("it ends at offset {next_offset}, not at {}", gap.end);
                return Err(self.suspect(previous.base_offset(), *size_bytes, reason));
            }
            kept += 1;
            next_offset = next_offset.max(segment.base_offset());
            if size_bytes == 0 {
                // The segment is empty. Remove its indexes, or their entries for lost records would be applied to new
                // records.
                for suffix in [TimeEntry::SUFFIX, OffsetEntry::SUFFIX] {
                    remove_if_there(&*self.context.files.fs, &segment.path(suffix)).map_err(reading)?;
                }
                continue;
            }
            let mut builder = IndexBuilder::new(segment.base_offset(), self.context.config.index_interval_bytes);
            let end = self.check(&segment, size_bytes, 0, next_offset, &mut builder)?;
            next_offset = builder.next_offset.unwrap_or(next_offset);
            builder
                .finish()
                .write(&*self.context.files.fs, &segment)
                .map_err(reading)?;
            segments[kept - 1].1 = end;
            if end < size_bytes {
                break;
            }
        }
        for (lost, size_bytes) in segments.drain(kept..) {
            self.report.notes.push(format!(
                "{} ({size_bytes} bytes) follows records that were lost and was removed",
                file_name(lost.base_offset(), "log")
            ));
            self.remove_segment(&lost).map_err(reading)?;
        }
        Ok(checked_from)
    }

    /// Adds `bytes` to the total that the progress report expects to be scanned.
    fn expect(&mut self, bytes: u64) {
        let context = self.context;
        let begin = || context.recoveries.begin(context.topic_partition);
        self.progress.get_or_insert_with(begin).expect(bytes);
    }

    /// Verifies the batches from `position` on and adds them to the index. Truncates a torn write after them. Returns
    /// the position at which the valid bytes end.
    fn check(
        &mut self,
        segment: &Arc<Segment>,
        size_bytes: u64,
        position: u64,
        next_offset: i64,
        builder: &mut IndexBuilder,
    ) -> Result<u64> {
        let files = self.context.files;
        let file = segment.file(files, false).map_err(reading)?;
        let name = file_name(segment.base_offset(), "log");
        let (mut next_offset, mut old_magic) = (next_offset, None);
        let progress = self.progress.clone();
        let done_before = progress.as_ref().map_or(0, |progress| progress.done_bytes());
        let on_reached = |reached: u64| {
            if let Some(progress) = &progress {
                progress.reach(done_before + reached - position);
            }
        };
        let mut walk = Walk::new(&*file, position, size_bytes);
        let rules = self.rules();
        let (bad_at, reason, is_whole) = loop {
            match walk.next_batch() {
                Ok(None) => {
                    on_reached(size_bytes);
                    self.report.scanned_bytes += size_bytes - position;
                    return Ok(size_bytes);
                }
                Ok(Some((position, batch))) => {
                    on_reached(position);
                    if let Some(reason) = misplaced(*batch, segment.base_offset(), next_offset, &rules) {
                        break (position, reason, true);
                    }
                    if batch.magic() < MAGIC && old_magic != Some(batch.magic()) {
                        old_magic = Some(batch.magic());
                        self.report.report_old_format(&name, batch.magic());
                    }
                    builder.add(position as u32, *batch);
                    next_offset = batch.next_offset();
                }
                Err(WalkError::Bad { position, error }) => break (position, error.to_string(), false),
                Err(WalkError::Io(error)) => return Err(reading(error)),
            }
        };
        self.report.scanned_bytes += size_bytes - position;
        let after_power_failure = self.context.last_shutdown != LastShutdown::ProcessDied;
        let durable_offset = self.durable_offset().max(self.context.recovery_point);
        let verdict = if next_offset < self.durable_offset() || (after_power_failure && next_offset < durable_offset) {
            Verdict::Corrupt(format!("everything below offset {durable_offset} had been synced"))
        } else if is_whole && !after_power_failure {
            // An interrupted write cannot leave a batch with a valid checksum and a wrong offset.
            Verdict::Corrupt("its checksum is good".to_owned())
        } else {
            corruption::classify(
                &*file,
                bad_at,
                size_bytes,
                next_offset,
                after_power_failure,
                &on_reached,
            )
            .map_err(reading)?
        };
        if let Verdict::Corrupt(evidence) = verdict {
            return Err(self.suspect(segment.base_offset(), bad_at, format!("{reason}; {evidence}")));
        }
        if !self.is_after_power_failure {
            // Invalidate the torn batch's header before truncating. If this startup is interrupted before the
            // truncation is durable, the next startup finds nothing to truncate. A power failure could then restore the
            // torn bytes and pad them with zeros, which would make the batch valid if it lacked only trailing zeros.
            let spoilt = [0xff; BATCH_OVERHEAD];
            let spoilt = &spoilt[..spoilt.len().min((size_bytes - bad_at) as usize)];
            let written = file.write_all_at(&[io::IoSlice::new(spoilt)], bad_at);
            match written.and_then(|()| file.sync_data()) {
                // On some file systems even overwriting needs free space. Continue, because the truncation frees space.
                Err(error) if is_no_space(&error) => {}
                written => written.map_err(Error::storage("invalidating a torn write"))?,
            }
        }
        // Sync the truncation. Otherwise complete batches from the torn write could reappear after a power failure, at
        // the end of newly appended records, and be mistaken for part of the log.
        file.truncate(bad_at)
            .and_then(|()| file.sync_data())
            .map_err(Error::storage("truncating a torn write"))?;
        self.report.cut.push(TruncatedTail {
            file: name,
            position: bad_at,
            size_bytes: size_bytes - bad_at,
            reason,
        });
        Ok(bad_at)
    }

    fn remove_segment(&mut self, segment: &Segment) -> io::Result<()> {
        self.has_removed = true;
        for suffix in [
            "log",
            OffsetEntry::SUFFIX,
            TimeEntry::SUFFIX,
            AbortedTxnRow::SUFFIX,
            "snapshot",
        ] {
            remove_if_there(&*self.context.files.fs, &segment.path(suffix))?;
        }
        Ok(())
    }
}

fn reading(source: io::Error) -> Error {
    Error::Storage {
        doing: "opening a log",
        source,
    }
}

/// Returns why a batch with a valid checksum cannot be at this position, or `None` if it can.
fn misplaced(batch: BatchHeader<'_>, base_offset: i64, next_offset: i64, rules: &Rules) -> Option<String> {
    if let Some(reason) = rules.fault(batch, next_offset) {
        return Some(reason);
    }
    if batch.last_offset_delta() < 0 || batch.last_offset() - base_offset > i64::from(i32::MAX) {
        return Some(format!(
            "last offset {} does not fit a segment that begins at {base_offset}",
            batch.last_offset()
        ));
    }
    None
}
