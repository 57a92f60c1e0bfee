//! Writing the journal's entries to their segments at startup, before any log is opened.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};

use super::format::{JOURNAL_MAGIC, Label, Redo, STATE_MAGIC, decode_frames};
use super::{JOURNAL_FILES, Journal, STATE_FILE};
use crate::cache::lock;
use crate::fs::OpenMode;
use crate::inventory::parse_dir_name;
use crate::segment::{file_name, parse_file_name};
use crate::writer::map_concurrently;

/// The journal's files as the last run left them.
struct Found {
    state: Option<Label>,
    contents: [Vec<u8>; 2],
    labels: [Option<Label>; 2],
}

impl Found {
    fn first_generation(&self) -> i64 {
        self.state.map_or(1, |state| state.generation)
    }

    fn last_generation(&self) -> i64 {
        let generations = self.labels.iter().flatten().map(|label| label.generation);
        // A file that is missing or outdated may have had the generation after the first.
        generations.fold(self.state.map_or(0, |state| state.generation + 1), i64::max)
    }

    /// Returns the entries that are not retired, and a description of each fault that may have lost others.
    fn entries(&self) -> (Vec<Redo<'_>>, Vec<String>) {
        let (mut entries, mut faults) = (Vec::new(), Vec::new());
        let first = self.first_generation();
        let expects_files = self.state.is_some_and(|state| state.value == 1);
        for (slot, name) in JOURNAL_FILES.into_iter().enumerate() {
            match self.labels[slot] {
                Some(label) if label.generation >= first => {
                    let frames = decode_frames(&self.contents[slot], label);
                    faults.extend(frames.corrupt_at.map(|at| format!("{name} is corrupt at byte {at}")));
                    if frames.is_shortened {
                        faults.push(format!("{name} has lost its end"));
                    }
                    entries.extend(frames.entries);
                }
                Some(_) if expects_files && first.rem_euclid(2) as usize == slot => {
                    faults.push(format!(
                        "{name} does not have generation {first}, which {STATE_FILE} names"
                    ));
                }
                None if expects_files => faults.push(format!("{name} is missing or has a corrupt label")),
                _ => {}
            }
        }
        if !expects_files && !entries.is_empty() {
            faults.push(format!("{STATE_FILE} is missing, corrupt or outdated"));
        }
        (entries, faults)
    }
}

impl Journal {
    fn find(&self) -> io::Result<Found> {
        let read = |name| self.read_if_there(name).map(Option::unwrap_or_default);
        let contents = [read(JOURNAL_FILES[0])?, read(JOURNAL_FILES[1])?];
        Ok(Found {
            state: Label::decode(&read(STATE_FILE)?, STATE_MAGIC),
            labels: contents.each_ref().map(|content| Label::decode(content, JOURNAL_MAGIC)),
            contents,
        })
    }

    /// Writes the last run's entries to their segments, syncs those, and raises each log's synced offset. Then removes
    /// the journal files. Returns the faults of the journal itself. The checkpoints must be loaded.
    pub fn replay(&self, has_threads: bool) -> io::Result<Vec<String>> {
        let found = self.find()?;
        let (entries, faults) = found.entries();
        let mut by_log: BTreeMap<&str, Vec<Redo<'_>>> = BTreeMap::new();
        for entry in entries {
            by_log.entry(entry.partition).or_default().push(entry);
        }
        let by_log: Vec<_> = by_log.into_iter().collect();
        let results = map_concurrently(&by_log, has_threads, |(name, entries)| self.replay_log(name, entries));
        results.into_iter().collect::<io::Result<()>>()?;
        if !by_log.is_empty() {
            // A startup on a full disk must succeed, and the periodic checkpoint reports such an error.
            let _ = self.inventory.write_checkpoints();
        }
        self.finish(&found)?;
        Ok(faults)
    }

    /// Removes the journal without replaying it. Returns whether it had entries.
    pub fn discard(&self) -> io::Result<bool> {
        let found = self.find()?;
        self.finish(&found)?;
        Ok(!found.entries().0.is_empty())
    }

    fn finish(&self, found: &Found) -> io::Result<()> {
        lock(&self.head).last_generation = found.last_generation();
        self.close()
    }

    fn replay_log(&self, name: &str, entries: &[Redo<'_>]) -> io::Result<()> {
        let is_known = |named: &_| {
            let state = lock(&self.inventory.state);
            state.found.contains(named) || state.cells.contains_key(named)
        };
        let synced_offset = entries.iter().map(|entry| entry.next_offset).max().unwrap_or(0);
        let Some(topic_partition) = parse_dir_name(name) else {
            return Ok(());
        };
        if !is_known(&topic_partition) {
            // A log whose directory is lost still learns where it ended.
            if let Some(entry) = lock(&self.inventory.state).missing.get_mut(&topic_partition) {
                entry.offsets.synced_offset = entry.offsets.synced_offset.max(synced_offset);
            }
            return Ok(());
        }
        let cell = self.inventory.cell(&topic_partition);
        // A backup of a running broker may combine the journal with segments that were compacted later. Only a closed
        // segment below the recovery point is compacted, and such a segment needs no replay.
        let first_needed = self.segment_of(name, cell.recovery_point())?;
        let needed = entries.iter().filter(|entry| entry.segment >= first_needed);
        self.redo(name, &needed.copied().collect::<Vec<_>>())?;
        cell.advance_synced_offset(synced_offset);
        Ok(())
    }

    /// Returns the base offset of the log's last segment that starts at or below `offset`; 0 if there is none.
    fn segment_of(&self, name: &str, offset: i64) -> io::Result<i64> {
        let files = match self.files.fs.read_dir(&self.dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed?,
        };
        let segments = files.iter().filter_map(|file| parse_file_name(&file.name));
        let below = segments.filter(|(base_offset, suffix)| *suffix == "log" && *base_offset <= offset);
        Ok(below.map(|(base_offset, _)| base_offset).max().unwrap_or(0))
    }

    /// Writes one log's entries to its segments, and syncs those. The order of the entries does not matter.
    ///
    /// Bytes that look right are written too: after a failed sync, the page cache has bytes that the disk lacks.
    pub(super) fn redo(&self, name: &str, entries: &[Redo<'_>]) -> io::Result<()> {
        let mut entries: Vec<_> = entries.iter().filter(|entry| !entry.bytes.is_empty()).collect();
        entries.sort_by_key(|entry| (entry.segment, entry.position));
        for of_segment in entries.chunk_by(|a, b| a.segment == b.segment) {
            let path = self.dir.join(name).join(file_name(of_segment[0].segment, "log"));
            let file = match self.files.fs.open(&path, OpenMode::ReadWrite) {
                // A segment's name is durable before it has entries. So retention has removed it, or it is lost, which
                // recovery then reports.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let is_adjacent = |a: &&Redo<'_>, b: &&Redo<'_>| a.position as usize + a.bytes.len() == b.position as usize;
            for run in of_segment.chunk_by(is_adjacent) {
                let slices: Vec<_> = run.iter().map(|entry| IoSlice::new(entry.bytes)).collect();
                file.write_all_at(&slices, u64::from(run[0].position))?;
            }
            file.sync_data()?;
        }
        Ok(())
    }
}
