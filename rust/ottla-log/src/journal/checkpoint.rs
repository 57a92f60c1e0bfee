//! Retiring a generation of the journal, by syncing the segments that it refers to.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use super::format::{Label, Redo, decode_frames};
use super::{Journal, Member};
use crate::cache::lock;
use crate::descriptor_retry::is_out_of_files;
use crate::segment::Segment;
use crate::writer::{LogIo, map_concurrently};

/// What a checkpoint needs from the directory's writer.
pub(crate) trait Checkpointer: Sync {
    /// Returns whether syncs may run on other threads.
    fn has_threads(&self) -> bool;
    /// Takes a log offline after a failed sync of one of its segments.
    fn on_sync_failed(&self, log: &LogIo, error: &io::Error);
}

impl Journal {
    /// Finishes an interrupted checkpoint, or else starts the next generation and retires the current one.
    pub fn checkpoint(&self, owner: &dyn Checkpointer) -> io::Result<()> {
        self.advance(&mut lock(&self.checkpointing), owner, None)
    }

    /// Removes a log's entries from the journal, so that its segments may be truncated, replaced or renamed. The log
    /// must have no sync in flight. With `is_deleted`, its records need not become durable.
    pub fn release(&self, partition: &str, is_deleted: bool, owner: &dyn Checkpointer) -> io::Result<()> {
        lock(&self.members).marks.remove(partition);
        let deleted = is_deleted.then_some(partition);
        self.retire_while(|members| members.contains_key(partition), owner, deleted)
    }

    /// Like `release`, for the segments whose base offset is below `offset`. Later segments may still receive appends.
    pub fn release_below(&self, partition: &str, offset: i64, owner: &dyn Checkpointer) -> io::Result<()> {
        let is_below = |member: &Member| member.segments.range(..offset).next().is_some();
        self.retire_while(|members| members.get(partition).is_some_and(is_below), owner, None)
    }

    fn retire_while(
        &self,
        is_in_the_way: impl Fn(&BTreeMap<String, Member>) -> bool,
        owner: &dyn Checkpointer,
        deleted: Option<&str>,
    ) -> io::Result<()> {
        let is_released = || {
            let members = lock(&self.members);
            !is_in_the_way(&members.current) && !is_in_the_way(&members.previous)
        };
        if is_released() {
            return Ok(());
        }
        let mut previous = lock(&self.checkpointing);
        for _generation in 0..2 {
            if !is_released() {
                self.advance(&mut previous, owner, deleted)?;
            }
        }
        if !is_released() {
            return Err(io::Error::other("its records in the journal cannot be written to it"));
        }
        Ok(())
    }

    fn advance(&self, previous: &mut Option<Label>, owner: &dyn Checkpointer, deleted: Option<&str>) -> io::Result<()> {
        if previous.is_none() {
            *previous = self.start_next_generation()?;
        }
        if let Some(label) = *previous {
            self.retire(label, owner, deleted)?;
            *previous = None;
        }
        Ok(())
    }

    /// Directs commits to the other file. Returns the label of the generation that has ended, if there was one.
    fn start_next_generation(&self) -> io::Result<Option<Label>> {
        let head = lock(&self.head);
        let Some(ended) = head.current.as_ref().map(|current| current.label) else {
            lock(&self.members).current.clear(); // the files could not be created, so nothing was written
            return Ok(None);
        };
        drop(head);
        let next = self.begin_generation(ended.generation + 1)?;
        let mut head = lock(&self.head);
        head.last_generation = next.label.generation;
        head.current = Some(next);
        let mut members = lock(&self.members);
        members.previous = std::mem::take(&mut members.current);
        Ok(Some(ended))
    }

    fn retire(&self, label: Label, owner: &dyn Checkpointer, deleted: Option<&str>) -> io::Result<()> {
        let members = lock(&self.members).previous.clone();
        let kept = members.iter().filter(|(name, _)| Some(name.as_str()) != deleted);
        let kept: Vec<_> = kept.collect();
        let results = map_concurrently(&kept, owner.has_threads(), |(name, member)| {
            self.sync_member(name, member, owner)
        });
        for ((name, member), is_synced) in kept.into_iter().zip(results) {
            if !is_synced? {
                self.rescue(label, name, member)?;
            }
        }
        // The journal is also the record of how far each log is durable. A full disk must not keep the journal from
        // releasing a deleted log, though, and the periodic checkpoint reports such an error.
        let _ = self.inventory.write_checkpoints();
        self.write_state(label.generation + 1, true)?;
        self.write_label(label.generation, Label::UNUSED)?;
        lock(&self.members).previous.clear();
        Ok(())
    }

    /// Syncs a log's journaled segments. Returns `false` if this or an earlier sync of the log has failed.
    fn sync_member(&self, name: &str, member: &Member, owner: &dyn Checkpointer) -> io::Result<bool> {
        for (base_offset, segment) in &member.segments {
            if member.log.cell.has_sync_failed() {
                break;
            }
            let reopened = || Segment::new(Arc::from(self.dir.join(name)), *base_offset);
            match Weak::upgrade(segment).unwrap_or_else(reopened).sync(&self.files) {
                Ok(()) => {}
                Err(error) if is_out_of_files(&error) => return Err(error),
                Err(error) => owner.on_sync_failed(&member.log, &error),
            }
        }
        Ok(member.segments.is_empty() || !member.log.cell.has_sync_failed())
    }

    /// Saves the entries of a log whose sync has failed. The kernel may have dropped its pages, so the journal may have
    /// the only copy. If the segments cannot be written, the entries move to the current generation.
    fn rescue(&self, label: Label, name: &str, member: &Member) -> io::Result<()> {
        let content = self.files.fs.read(&self.path_of(label.generation))?;
        let mut entries: Vec<Redo<'_>> = decode_frames(&content, label).entries;
        entries.retain(|entry| entry.partition == name);
        if self.redo(name, &entries).is_ok() {
            return Ok(());
        }
        let mut head = lock(&self.head);
        {
            let mut members = lock(&self.members);
            let moved = members.current.entry(name.to_owned()).or_insert_with(|| member.clone());
            moved.segments.extend(member.segments.clone());
        }
        self.write(&mut head, &entries).map(drop)
    }
}
