//! Compares a log's files with its record in the manifest, and salvages the segments that differ.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Loader, reading};
use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::integrity::Rules;
use crate::manifest::{Contents, CorruptRange, SegmentEntry};
use crate::repair::base_offsets;
use crate::salvage::{self, CORRUPT_DIR, Inspection, SALVAGED};
use crate::segment::{file_name, parse_file_name};
use crate::unreadable::Masked;

impl Loader<'_> {
    /// Returns the rules for the batches of this log, as far as they are known now.
    pub(super) fn rules(&self) -> Rules {
        let context = self.context;
        let may_have_gaps = context.config.cleanup_policy.compact || context.may_have_gaps || self.has_copied_gaps;
        let mut rules = context.cell.rules();
        rules.log_start_offset = self.log_start_offset;
        rules.may_have_later_gaps = may_have_gaps;
        if !self.is_recorded {
            // The topic may have been compacted in the past.
            Arc::make_mut(&mut rules.contents).allow_gaps_below(context.recovery_point);
            rules.recorded_below = 0;
        }
        rules
    }

    /// Completes the record of a log that was loaded: what was accepted now must be accepted from now on.
    pub(super) fn accept_irregularities(&self, end_offset: i64) {
        let (context, rules) = (self.context, self.rules());
        if end_offset <= rules.recorded_below {
            return;
        }
        context.cell.update_contents(context.topic_id, |contents| {
            if rules.may_have_later_gaps {
                contents.allow_gaps_below(end_offset);
            }
            if !self.is_recorded {
                let foreign_below = if context.may_have_gaps {
                    end_offset
                } else {
                    context.recovery_point
                };
                contents.allow_foreign_below(foreign_below.min(end_offset));
            }
        });
    }

    /// Changes the log's record, durably.
    pub(super) fn record(&self, change: impl FnOnce(&mut Contents)) -> Result<()> {
        let context = self.context;
        context.cell.update_contents(context.topic_id, change);
        context.inventory.write_manifest_of(Some(context.topic_partition))
    }

    /// Advances the log start offset past the segments that retention had renamed for deletion. The manifest learns of
    /// a deletion only after that rename, but before the files are removed.
    pub(super) fn adopt_deletions(&mut self, names: &BTreeSet<String>) {
        let bases = |wanted: &'static str| {
            let files = names.iter().filter_map(|name| parse_file_name(name));
            files.filter_map(move |(base_offset, suffix)| (suffix == wanted).then_some(base_offset))
        };
        let Some(deleted) = bases("log.deleted").max().filter(|_| self.is_recorded) else {
            return;
        };
        let start_offset = bases("log").find(|base_offset| *base_offset > deleted).unwrap_or(0);
        if start_offset > self.log_start_offset {
            self.log_start_offset = start_offset;
            self.context
                .cell
                .log_start_offset
                .store(start_offset, Ordering::Relaxed);
            // On a full disk, the removal of the files must not wait for this write.
            if let Err(error) = self.record(|_| ()) {
                self.report.notes.push(error.to_string());
            }
        }
    }

    /// Creates the durable segments that are missing as empty files, and sets aside those that compaction has replaced.
    /// Returns whether it changed anything.
    pub(super) fn restore_segment_files(&mut self, names: &[String]) -> io::Result<bool> {
        let (fs, dir) = (&*self.context.files.fs, self.context.dir);
        let files = names.iter().filter_map(|name| parse_file_name(name));
        let found: BTreeSet<i64> = files
            .filter(|(_, suffix)| *suffix == "log")
            .map(|(base, _)| base)
            .collect();
        let durable_offset = self.durable_offset();
        let Some(contents) = self.context.cell.contents().filter(|_| self.is_recorded) else {
            // The journal knows the end of a log that is too young to be in the manifest.
            let is_missing = found.is_empty() && self.log_start_offset < durable_offset;
            if is_missing {
                fs.open(&dir.join(file_name(self.log_start_offset, "log")), OpenMode::Create)?;
                self.suspects.insert(self.log_start_offset);
            }
            return Ok(is_missing);
        };
        let recorded_below = durable_offset.min(self.context.cell.recorded_below());
        let (mut missing, mut obsolete) = (BTreeSet::new(), Vec::new());
        // The active segment has grown since its entry was made.
        let active = contents.active.map(|entry| SegmentEntry {
            end_offset: i64::MAX,
            ..entry
        });
        for entry in contents.closed.iter().chain(&active) {
            let is_needed = entry.base_offset.max(self.log_start_offset) < entry.end_offset.min(recorded_below);
            if is_needed && !found.contains(&entry.base_offset) {
                missing.insert(entry.base_offset);
            }
            if is_needed && self.recorded_size(entry.base_offset).is_some() {
                obsolete.extend(found.range(entry.base_offset + 1..entry.end_offset));
            }
        }
        let first_base = found.union(&missing).next().copied().unwrap_or(i64::MAX);
        if self.log_start_offset < first_base.min(durable_offset) {
            missing.insert(self.log_start_offset);
        }
        for &base_offset in &obsolete {
            salvage::keep_original(fs, dir, base_offset)?;
            let name = file_name(base_offset, "log");
            self.report.notes.push(format!(
                "{name} is not a part of the log, and was moved to {CORRUPT_DIR}/"
            ));
        }
        for &base_offset in &missing {
            fs.open(&dir.join(file_name(base_offset, "log")), OpenMode::Create)?;
        }
        let has_changed = !missing.is_empty() || !obsolete.is_empty();
        self.suspects.append(&mut missing);
        Ok(has_changed)
    }

    /// Returns the offset below which nothing may be missing.
    pub(super) fn durable_offset(&self) -> i64 {
        self.context.cell.durable_offset(self.is_recorded)
    }

    /// Returns the size that a closed, durable segment must have.
    pub(super) fn recorded_size(&self, base_offset: i64) -> Option<u64> {
        let contents = self.context.cell.contents()?;
        let number = contents
            .closed
            .binary_search_by_key(&base_offset, |entry| entry.base_offset);
        let entry = contents.closed[number.ok()?];
        let limit = self.durable_offset().min(self.context.cell.recorded_below());
        (self.log_start_offset < entry.end_offset && entry.end_offset <= limit).then_some(entry.size_bytes)
    }

    /// Notes that a segment must be salvaged, and returns the error that ends this attempt to load the log.
    pub(super) fn suspect(&mut self, base_offset: i64, position: u64, reason: String) -> Error {
        self.suspects.insert(base_offset);
        Error::Corrupt {
            file: format!("{}/{}", self.context.topic_partition, file_name(base_offset, "log")),
            position,
            reason,
        }
    }

    /// Salvages the suspects. Returns `false` if there are none, or if salvaging them has not helped before.
    pub(super) fn salvage_suspects(&mut self) -> Result<bool> {
        let mut has_salvaged = false;
        while let Some(base_offset) = self.suspects.pop_first() {
            let bases = base_offsets(self.context.files, self.context.dir).map_err(reading)?;
            let next_base = bases.iter().copied().find(|base| *base > base_offset);
            if bases.contains(&base_offset) && self.salvaged.insert((base_offset, next_base)) {
                self.salvage(base_offset, next_base)?;
                has_salvaged = true;
            }
        }
        Ok(has_salvaged)
    }

    /// Records which offsets a segment has lost, and only then reduces its file to the sound batches.
    fn salvage(&mut self, base_offset: i64, next_base: Option<i64>) -> Result<()> {
        let (fs, dir) = (&*self.context.files.fs, self.context.dir);
        let name = file_name(base_offset, "log");
        let file = fs.open(&dir.join(&name), OpenMode::Read).map_err(reading)?;
        let limit = next_base.unwrap_or(base_offset.saturating_add(1 << 31));
        let mut inspection = Inspection::of(&Masked(&*file), &(base_offset..limit), &self.rules()).map_err(reading)?;
        // Below the durable offset, this broker wrote the batch, so its magic byte is merely wrong.
        if let Some((position, offset, magic)) = inspection.later_format
            && offset >= self.durable_offset()
        {
            return Err(Error::Corrupt {
                file: format!("{}/{name}", self.context.topic_partition),
                position,
                reason: format!("this looks like format v{magic}, which a later version writes, and is left unchanged"),
            });
        }
        let size_bytes = file.size_bytes().map_err(reading)?;
        let lost = self.lost_ranges(&mut inspection, base_offset, next_base, size_bytes);
        let known = self.rules().contents;
        for range in lost
            .iter()
            .filter_map(|range| range.within(self.log_start_offset..i64::MAX))
        {
            let (from, to, reason) = (range.first_offset, range.end_offset - 1, &range.reason);
            if !known.is_corrupt(from..range.end_offset) {
                self.report
                    .notes
                    .push(format!("offsets {from} to {to} are corrupt: {reason}"));
            }
        }
        let end_offset = inspection.runs.last().map_or(base_offset, |run| run.offsets.end);
        let lost_end = lost.last().map_or(end_offset, |range| range.end_offset);
        let has_lost = !lost.is_empty();
        let is_recorded = self.is_recorded;
        let recovery_point = self.context.recovery_point;
        self.record(|contents| {
            if !is_recorded {
                contents.allow_foreign_below(recovery_point.max(end_offset));
            }
            // An operator may have restored the file from a backup.
            for run in inspection.runs.iter().filter(|_| !known.corrupt.is_empty()) {
                contents.remove_corrupt(run.offsets.clone());
            }
            for range in lost {
                contents.add_corrupt(range);
            }
        })?;
        let changing = Error::storage("salvaging a segment");
        let change = || {
            if inspection.is_whole() {
                salvage::remove_indexes(fs, dir, base_offset)?;
            } else {
                let parts = inspection.runs.iter().map(|run| (&*file, run.bytes.clone()));
                salvage::replace(fs, dir, base_offset, SALVAGED, parts)?;
            }
            if next_base.is_none() && has_lost {
                // The name of an empty segment keeps the log end offset, so that no offset is used twice. New records
                // must go there in any case, because an operator may replace the salvaged file with its backup.
                fs.open(&dir.join(file_name(lost_end.max(end_offset), "log")), OpenMode::Create)?;
                fs.sync_dir(dir)?;
            }
            Ok(())
        };
        change().map_err(changing)?;
        self.report.notes.push(if inspection.is_whole() {
            format!("the indexes of {name} were rebuilt")
        } else {
            format!("{name} was moved to {CORRUPT_DIR}/, and replaced by its sound batches")
        });
        let size_bytes = inspection.runs.iter().map(|run| run.bytes.end - run.bytes.start).sum();
        self.record(|contents| {
            let entries = contents.closed.iter_mut().chain(&mut contents.active);
            for entry in entries.filter(|entry| entry.base_offset == base_offset) {
                (entry.size_bytes, entry.max_timestamp) = (size_bytes, None);
            }
        })
    }

    /// Returns what a segment has lost. Drops the runs that cannot be trusted, although their batches are valid.
    fn lost_ranges(
        &self,
        inspection: &mut Inspection,
        base_offset: i64,
        next_base: Option<i64>,
        size_bytes: u64,
    ) -> Vec<CorruptRange> {
        let mut durable_offset = self.durable_offset();
        if inspection.has_bad_end() {
            // Kafka's checkpoint alone proves no loss, because it has no checksum.
            durable_offset = durable_offset.max(self.context.recovery_point);
        }
        let end_offset = match next_base {
            Some(next_base) if self.may_have_lost_unsynced() => next_base.min(durable_offset),
            Some(next_base) => next_base,
            None => durable_offset,
        };
        let recorded_bytes = self.recorded_size(base_offset).unwrap_or(size_bytes);
        let is_compacted = self
            .context
            .cell
            .clean_offset()
            .is_some_and(|offset| offset > base_offset);
        let is_cut_in_a_batch = size_bytes < recorded_bytes && inspection.has_bad_end();
        if is_compacted && size_bytes != recorded_bytes && size_bytes > 0 && !is_cut_in_a_batch {
            // A version from before a compaction may hold values whose tombstones are gone.
            inspection.runs.clear();
            let name = file_name(base_offset, "log");
            return vec![CorruptRange {
                first_offset: base_offset,
                end_offset,
                reason: format!("{name} has {size_bytes} bytes instead of {recorded_bytes}"),
            }];
        }
        let is_short = size_bytes < recorded_bytes || next_base.is_none();
        inspection.lost(base_offset..end_offset, is_short, &self.rules())
    }
}
