//! Rebuilds the producer state, transactions and leader epochs of a log that is being opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use super::{LoadContext, Loader, Tail, reading};
use crate::epoch_cache::{self, EpochCache};
use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::index::IndexEntry;
use crate::index::{IndexEntries, IndexTail};
use crate::integrity::Fault;
use crate::log::{ActiveSegment, ClosedSegment, LogParts, read_batch_info};
use crate::manifest::CorruptRange;
use crate::producer_state::{BatchInfo, CompletedTxn, EndTxnMarker, ProducerState};
use crate::segment::{Segment, file_name, overwrite, parse_file_name, remove_if_there};
use crate::txn_index::{self, AbortedTxnRow};
use crate::walk::Walk;

/// What the transaction indexes of a log hold.
#[derive(Default)]
struct TransactionIndexes {
    /// The base offsets of the segments whose index is invalid.
    unsound: BTreeSet<i64>,
    /// The digests of the valid indexes that have rows, by base offset.
    digests: BTreeMap<i64, u32>,
    /// The rows whose abort markers lie in corrupt ranges, in descending order.
    lost_markers: Vec<AbortedTxnRow>,
}

/// The state that a replay builds.
struct Replay {
    producers: ProducerState,
    epochs: EpochCache,
    /// Epochs start no earlier than this offset.
    epochs_start_offset: i64,
    /// The aborted transactions, by the base offset of the segment of their marker.
    aborted: BTreeMap<i64, Vec<CompletedTxn>>,
    lost_markers: Vec<AbortedTxnRow>,
}

impl Replay {
    fn apply(&mut self, base_offset: i64, info: &BatchInfo) {
        let (completed, _) = self.producers.apply(info);
        if let Some(completed) = completed.filter(|completed| completed.aborted) {
            self.aborted.entry(base_offset).or_default().push(completed);
        }
    }

    /// Aborts the transactions whose markers were lost before `offset`. They would otherwise commit with the next
    /// transactions of their producers.
    fn apply_lost_markers(&mut self, base_offset: i64, offset: i64) {
        while let Some(row) = self.lost_markers.pop_if(|row| row.last_offset < offset) {
            let Some(entry) = self.producers.get(row.producer_id) else {
                continue;
            };
            let marker = BatchInfo {
                producer_id: row.producer_id,
                producer_epoch: entry.epoch,
                base_sequence: -1,
                last_sequence: -1,
                base_offset: row.last_offset,
                last_offset: row.last_offset,
                timestamp: entry.last_timestamp,
                is_transactional: true,
                marker: Some(EndTxnMarker {
                    commit: false,
                    coordinator_epoch: entry.coordinator_epoch,
                }),
            };
            self.apply(base_offset, &marker);
        }
    }
}

impl Loader<'_> {
    /// Loads producers, transactions and epochs from their files, then replays the batches after the snapshot.
    pub(super) fn replay(
        &mut self,
        names: &[String],
        mut closed: Vec<ClosedSegment>,
        tail: Tail,
        log_start_offset: i64,
        checked_from: i64,
    ) -> Result<LogParts> {
        let Tail {
            mut active,
            next_offset,
        } = tail;
        let files = self.context.files;
        let read_epochs = self.read_epochs(names);
        let (mut epochs, recorded_below) = self.with_recorded_epochs(read_epochs.as_ref());
        let is_complete = read_epochs.is_some() || next_offset <= log_start_offset.max(recorded_below);
        let is_remote = self.context.config.remote.is_enabled();
        let epochs_start_offset = if is_remote { 0 } else { log_start_offset };
        // Batches below the log start offset are also replayed if they are still in a segment file. Otherwise a
        // producer would keep the stale state of an older snapshot.
        let segments: Vec<(Arc<Segment>, u64)> = closed
            .iter()
            .map(|closed| (Arc::clone(&closed.segment), closed.size_bytes))
            .chain([(Arc::clone(&active.segment), u64::from(active.size_bytes))])
            .collect();
        let first_base = segments[0].0.base_offset();
        let mut snapshot_limit = next_offset.min(checked_from);
        if !is_complete {
            if recorded_below <= first_base {
                self.report
                    .notes
                    .push("leader epochs were rebuilt from the whole log".to_owned());
            }
            snapshot_limit = snapshot_limit.min(first_base.max(recorded_below));
        }
        let TransactionIndexes {
            unsound,
            mut digests,
            mut lost_markers,
        } = self
            .read_transaction_indexes(names, &segments, checked_from)
            .map_err(reading)?;
        snapshot_limit = unsound.first().map_or(snapshot_limit, |base| snapshot_limit.min(*base));
        let (producers, snapshot) = self
            .read_snapshot(names, &segments, first_base..=snapshot_limit, next_offset)
            .map_err(reading)?;
        epochs.truncate_from_end(next_offset);
        let from = snapshot.unwrap_or(first_base);
        lost_markers.retain(|row| row.last_offset >= from);
        let mut replay = Replay {
            producers,
            epochs,
            epochs_start_offset,
            aborted: BTreeMap::new(),
            lost_markers,
        };
        self.replay_batches(&segments, &active, from..next_offset, &unsound, &mut replay)?;
        let Replay {
            producers,
            mut epochs,
            mut aborted,
            ..
        } = replay;
        for (segment, _) in &segments {
            let base_offset = segment.base_offset();
            let rows = aborted.remove(&base_offset).unwrap_or_default();
            let is_active = base_offset == active.base_offset();
            let rebuild_all = base_offset >= checked_from || unsound.contains(&base_offset);
            if is_active || rebuild_all || !rows.is_empty() {
                let rows = self.restore_aborted(segment, &rows, rebuild_all).map_err(reading)?;
                let digest = txn_index::digest(0, rows.iter());
                digests.remove(&base_offset);
                digests.extend((!rows.is_empty()).then_some((base_offset, digest)));
                if is_active {
                    active.aborted = IndexTail::of_file(rows.len(), rows.last()).into();
                    active.aborted_digest = digest;
                }
            }
        }
        for closed in &mut closed {
            let digest = digests.get(&closed.segment.base_offset());
            (closed.has_aborted, closed.aborted_digest) = (digest.is_some(), digest.copied().unwrap_or(0));
        }
        epochs.truncate_from_start(epochs_start_offset);
        if epochs != read_epochs.unwrap_or_default() || !is_complete {
            let path = self.context.dir.join(epoch_cache::FILE_NAME);
            overwrite(&*files.fs, &path, epochs.encode().as_bytes()).map_err(Error::storage("writing epochs"))?;
        }
        let last_snapshot = snapshot.filter(|&offset| offset == next_offset);
        active.inner_snapshot =
            snapshot.filter(|&offset| !segments.iter().any(|(segment, _)| segment.base_offset() == offset));
        Ok(LogParts {
            topic_id: self.context.topic_id,
            closed,
            active,
            next_offset,
            log_start_offset,
            producers: producers.into(),
            epochs,
            last_snapshot,
        })
    }

    /// Returns the epochs of the manifest, continued by those of the checkpoint file, which has no checksum. Also
    /// returns the offset below which they are from the manifest.
    fn with_recorded_epochs(&self, read: Option<&EpochCache>) -> (EpochCache, i64) {
        let rules = self.rules();
        let mut epochs = rules.contents.epochs.clone();
        epochs.truncate_from_end(rules.recorded_below);
        let Some(latest_epoch) = epochs.latest_epoch() else {
            return (read.cloned().unwrap_or_default(), 0);
        };
        for entry in read.iter().flat_map(|read| read.entries()) {
            if entry.start_offset >= rules.recorded_below && entry.epoch > latest_epoch {
                epochs.assign(entry.epoch, entry.start_offset);
            }
        }
        (epochs, rules.recorded_below)
    }

    /// Applies the batches in `offsets`. `unsound` are the segments whose transaction index is invalid.
    fn replay_batches(
        &mut self,
        segments: &[(Arc<Segment>, u64)],
        active: &ActiveSegment,
        offsets: Range<i64>,
        unsound: &BTreeSet<i64>,
        replay: &mut Replay,
    ) -> Result<()> {
        let first = segments
            .partition_point(|(segment, _)| segment.base_offset() <= offsets.start)
            .saturating_sub(1);
        for (number, (segment, size_bytes)) in segments.iter().enumerate().skip(first) {
            let base_offset = segment.base_offset();
            let end_offset = segments
                .get(number + 1)
                .map_or(offsets.end, |(next, _)| next.base_offset());
            if unsound.contains(&base_offset) {
                self.distrust_open_transactions(base_offset..end_offset, &replay.producers)?;
            }
            if *size_bytes > 0 && !offsets.is_empty() {
                let position = self.replay_position(segment, *size_bytes, active, offsets.start);
                let replayed =
                    position.and_then(|at| self.replay_segment(segment, at..*size_bytes, offsets.start, replay));
                match replayed {
                    Err(error) if Fault::suspect(&error, base_offset).is_some() => {
                        return Err(self.suspect(base_offset, 0, error.to_string()));
                    }
                    replayed => replayed.map_err(reading)?,
                }
            }
            replay.apply_lost_markers(base_offset, end_offset);
        }
        Ok(())
    }

    /// If a segment has lost both records and its transaction index, nothing shows which of the transactions that were
    /// open at its start were aborted. Their records then count as corrupt too.
    fn distrust_open_transactions(&mut self, offsets: Range<i64>, producers: &ProducerState) -> Result<()> {
        let contents = self.rules().contents;
        let range = contents.corrupt_from(offsets.start).first();
        let first_offset = producers.iter().filter_map(|(_, entry)| entry.txn_first_offset).min();
        let Some((range, first_offset)) = range.and_then(|range| range.within(offsets)).zip(first_offset) else {
            return Ok(());
        };
        self.record(|contents| contents.add_corrupt(CorruptRange { first_offset, ..range }))
    }

    /// Returns a position at or before the batch that contains `offset`.
    fn replay_position(
        &self,
        segment: &Arc<Segment>,
        size_bytes: u64,
        active: &ActiveSegment,
        offset: i64,
    ) -> io::Result<u64> {
        let LoadContext { files, config, .. } = *self.context;
        let relative_offset = offset - segment.base_offset();
        let in_memory = active.offsets.in_memory().position_for(relative_offset);
        let index = if relative_offset <= 0 {
            return Ok(0);
        } else if !Arc::ptr_eq(segment, &active.segment) {
            segment.offset_index(files, size_bytes, config.index_interval_bytes)?
        } else if in_memory > 0 || active.offsets.dropped_len() == 0 {
            return Ok(in_memory.into());
        } else {
            segment.flushed_offset_index(files, active.offsets.dropped_len())?
        };
        Ok(index.position_for(relative_offset).into())
    }

    /// Applies the batches in `bytes` that end at or after `offset`.
    fn replay_segment(
        &self,
        segment: &Arc<Segment>,
        bytes: Range<u64>,
        offset: i64,
        replay: &mut Replay,
    ) -> io::Result<()> {
        let (base_offset, rules) = (segment.base_offset(), self.rules());
        let file = segment.file(self.context.files, false)?;
        let mut walk = Walk::new(&*file, bytes.start, bytes.end);
        let mut next_offset = (bytes.start == 0).then_some(base_offset);
        while let Some((position, header)) = walk.next_header()? {
            let expected = next_offset.unwrap_or(offset.min(header.base_offset()));
            if let Some(reason) = rules.fault(header, expected).filter(|_| self.is_recorded) {
                return Err(Fault::error(base_offset, "log", &reason));
            }
            next_offset = Some(header.next_offset());
            if header.last_offset() < offset {
                continue;
            }
            // The checkpoint is trusted until a batch contradicts it: an epoch may have started before the first
            // replayed batch.
            let (epoch, epoch_offset) = (header.partition_leader_epoch(), header.base_offset());
            let epoch_offset = epoch_offset.max(replay.epochs_start_offset);
            let is_recorded =
                header.last_offset() < rules.recorded_below && rules.contents.epochs.latest_epoch().is_some();
            if !is_recorded && replay.epochs.epoch_of(epoch_offset) != Some(epoch) {
                replay.epochs.assign(epoch, epoch_offset);
            }
            replay.apply_lost_markers(base_offset, header.base_offset());
            if header.producer_id() >= 0 {
                replay.apply(base_offset, &read_batch_info(&*file, position, header)?);
            }
        }
        Ok(())
    }

    /// Reads the transaction indexes, and compares them with the manifest (Kafka: `TransactionIndex.sanityCheck`).
    fn read_transaction_indexes(
        &mut self,
        names: &[String],
        segments: &[(Arc<Segment>, u64)],
        checked_from: i64,
    ) -> io::Result<TransactionIndexes> {
        let (files, contents) = (self.context.files, self.rules().contents);
        let mut indexes = TransactionIndexes::default();
        for (number, (segment, _)) in segments.iter().enumerate() {
            let base_offset = segment.base_offset();
            let name = file_name(base_offset, AbortedTxnRow::SUFFIX);
            let mut rows = Some(Vec::new());
            if names.contains(&name) {
                // Only the last segment may have a partially written last row.
                let size_bytes = files.fs.file_size_bytes(&segment.path(AbortedTxnRow::SUFFIX))?;
                let is_whole =
                    number + 1 == segments.len() || size_bytes.is_multiple_of(AbortedTxnRow::SIZE_BYTES as u64);
                rows = match segment.aborted_rows(files) {
                    Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                    read => read.ok().filter(|_| is_whole),
                };
            }
            let is_as_recorded = |rows: &Vec<AbortedTxnRow>| {
                contents.segment(base_offset).is_none_or(|entry| {
                    let recorded = rows.iter().copied().filter(|row| row.last_offset < entry.end_offset);
                    txn_index::digest(0, recorded) == entry.aborted_digest
                })
            };
            let Some(rows) = rows.filter(is_as_recorded) else {
                // After a power failure, the index is rebuilt in any case.
                if base_offset < checked_from {
                    self.report.notes.push(format!("{name} is corrupt and was rebuilt"));
                }
                indexes.unsound.insert(base_offset);
                continue;
            };
            let is_lost = |row: &&AbortedTxnRow| contents.is_corrupt(row.last_offset..row.last_offset + 1);
            indexes.lost_markers.extend(rows.iter().filter(is_lost));
            if !rows.is_empty() {
                indexes.digests.insert(base_offset, txn_index::digest(0, rows));
            }
        }
        indexes.lost_markers.reverse();
        Ok(indexes)
    }

    /// Restores a segment's transaction index: rebuilds all rows with `rebuild_all`, otherwise appends the missing ones.
    fn restore_aborted(
        &self,
        segment: &Arc<Segment>,
        found: &[CompletedTxn],
        rebuild_all: bool,
    ) -> io::Result<IndexEntries<AbortedTxnRow>> {
        let files = self.context.files;
        let path = segment.path(AbortedTxnRow::SUFFIX);
        let mut rows = IndexEntries::<AbortedTxnRow>::default();
        let mut in_file = 0;
        if !rebuild_all {
            segment.aborted_rows(files)?.into_iter().for_each(|row| rows.push(row));
            in_file = rows.len();
        }
        for txn in found {
            if rows.last().is_none_or(|last| last.last_offset < txn.last_offset) {
                rows.push(AbortedTxnRow {
                    producer_id: txn.producer_id,
                    first_offset: txn.first_offset,
                    last_offset: txn.last_offset,
                    last_stable_offset: txn.last_stable_offset,
                });
            }
        }
        if in_file < rows.len() {
            // Append to the file rather than rewrite it. The existing rows precede the producer snapshot, where replay
            // starts, so a later startup could not rebuild them after a crash during a rewrite.
            let file = files.fs.open(&path, OpenMode::Create)?;
            file.write_all_at(
                &[IoSlice::new(rows.bytes_from(in_file))],
                (in_file * AbortedTxnRow::SIZE_BYTES) as u64,
            )?;
            file.truncate((rows.len() * AbortedTxnRow::SIZE_BYTES) as u64)?;
        } else if rows.is_empty() && rebuild_all {
            remove_if_there(&*files.fs, &path)?;
        }
        Ok(rows)
    }

    fn read_epochs(&mut self, names: &[String]) -> Option<EpochCache> {
        if !names.iter().any(|name| name == epoch_cache::FILE_NAME) {
            return None;
        }
        let content = self
            .context
            .files
            .fs
            .read(&self.context.dir.join(epoch_cache::FILE_NAME))
            .ok()?;
        match EpochCache::decode(&String::from_utf8_lossy(&content)) {
            Ok(epochs) => Some(epochs),
            Err(reason) => {
                self.report
                    .notes
                    .push(format!("{} is malformed: {reason}", epoch_cache::FILE_NAME));
                None
            }
        }
    }

    /// Loads the newest valid snapshot whose offset is within `limits`, and returns it with its offset.
    ///
    /// Removes snapshots that are invalid or above the log end offset, and older snapshots that are not at a segment's
    /// base offset.
    fn read_snapshot(
        &mut self,
        names: &[String],
        segments: &[(Arc<Segment>, u64)],
        limits: RangeInclusive<i64>,
        next_offset: i64,
    ) -> io::Result<(ProducerState, Option<i64>)> {
        let LoadContext {
            files,
            dir,
            config,
            wall_ms,
            ..
        } = *self.context;
        let mut offsets: Vec<i64> = names
            .iter()
            .filter_map(|name| parse_file_name(name).filter(|(_, suffix)| *suffix == "snapshot"))
            .map(|(offset, _)| offset)
            .collect();
        offsets.sort_unstable();
        let mut newest = None;
        for offset in offsets.into_iter().rev() {
            let path = dir.join(file_name(offset, "snapshot"));
            let is_of_segment = segments.iter().any(|(segment, _)| segment.base_offset() == offset);
            let is_stray = !is_of_segment && newest.is_some();
            if offset > next_offset || is_stray {
                files.fs.remove_file(&path)?;
                self.has_removed = true;
            } else if limits.contains(&offset) && newest.is_none() {
                let content = files.fs.read(&path)?;
                match ProducerState::decode_snapshot(&content, wall_ms, config.producer_id_expiration_ms) {
                    Ok(state) => newest = Some((state, offset)),
                    Err(reason) => {
                        self.report
                            .notes
                            .push(format!("snapshot at {offset} was removed: {reason}"));
                        files.fs.remove_file(&path)?;
                        self.has_removed = true;
                    }
                }
            }
        }
        Ok(newest.map_or_else(Default::default, |(state, offset)| (state, Some(offset))))
    }
}
