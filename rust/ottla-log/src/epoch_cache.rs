//! Where each leader epoch starts in the log: `leader-epoch-checkpoint` (Kafka: `LeaderEpochFileCache`).

use std::fmt::Write;

use crate::checkpoint::decode_rows;

/// Name of the file, in the partition's directory.
pub const FILE_NAME: &str = "leader-epoch-checkpoint";
const VERSION: &str = "0";

/// A leader epoch and its first offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEntry {
    /// The leader epoch.
    pub epoch: i32,
    /// The first offset written in this epoch.
    pub start_offset: i64,
}

/// The epochs of a log, both epochs and start offsets strictly ascending.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EpochCache {
    entries: Vec<EpochEntry>,
}

impl EpochCache {
    /// Parses the text of the checkpoint file.
    ///
    /// # Errors
    /// A message that describes the malformed content.
    pub fn decode(text: &str) -> Result<Self, String> {
        let mut cache = Self::default();
        for row in decode_rows(text, VERSION)? {
            let entry = row
                .split_once(' ')
                .and_then(|(epoch, offset)| {
                    Some(EpochEntry {
                        epoch: epoch.parse().ok()?,
                        start_offset: offset.trim().parse().ok()?,
                    })
                })
                .ok_or_else(|| format!("row {row:?}, expected `epoch start_offset`"))?;
            if !cache.assign(entry.epoch, entry.start_offset) {
                return Err(format!("row {row:?} is out of order"));
            }
        }
        Ok(cache)
    }

    /// Encodes the cache as the text of the checkpoint file.
    pub fn encode(&self) -> String {
        let mut text = format!("{VERSION}\n{}\n", self.entries.len());
        for entry in &self.entries {
            writeln!(text, "{} {}", entry.epoch, entry.start_offset).expect("writes to memory");
        }
        text
    }

    /// Records that a batch of `epoch` was appended at `start_offset`. Returns whether the cache changed.
    ///
    /// Later entries that conflict with it are dropped, as after a truncation.
    pub fn assign(&mut self, epoch: i32, start_offset: i64) -> bool {
        if epoch < 0 {
            return false;
        }
        // A broker that was leader but appended nothing has an entry for a higher epoch at or after `start_offset`.
        // Drop that entry first, so that an existing entry for `epoch` keeps its start offset. Otherwise a replica that
        // diverged within `epoch` would appear to have the same log.
        let count = self.entries.len();
        while self
            .entries
            .last()
            .is_some_and(|last| last.epoch > epoch && last.start_offset >= start_offset)
        {
            self.entries.pop();
        }
        if self
            .entries
            .last()
            .is_some_and(|last| last.epoch == epoch && last.start_offset <= start_offset)
        {
            return self.entries.len() != count;
        }
        while self
            .entries
            .last()
            .is_some_and(|last| last.epoch >= epoch || last.start_offset >= start_offset)
        {
            self.entries.pop();
        }
        self.entries.push(EpochEntry { epoch, start_offset });
        true
    }

    /// Returns the epochs in order.
    pub fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    /// Returns the newest epoch.
    pub fn latest_epoch(&self) -> Option<i32> {
        self.entries.last().map(|entry| entry.epoch)
    }

    /// Returns the epoch that contains an offset.
    pub fn epoch_of(&self, offset: i64) -> Option<i32> {
        let after = self.entries.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|number| self.entries[number].epoch)
    }

    /// Returns the greatest epoch at or below `epoch` and its end offset (KIP-320), or `None` if unknown.
    ///
    /// The newest epoch ends at the log end offset. An epoch older than all cached ones ends where the first cached one
    /// starts. An epoch newer than all cached ones is unknown.
    pub fn end_offset_for(&self, epoch: i32, log_end_offset: i64) -> Option<(i32, i64)> {
        if epoch == -1 {
            return None;
        }
        let last = self.entries.last()?;
        if epoch == last.epoch {
            return Some((epoch, log_end_offset));
        }
        if epoch > last.epoch {
            return None;
        }
        let after = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let end_offset = self.entries[after].start_offset;
        Some(match after.checked_sub(1) {
            None => (epoch, end_offset),
            Some(floor) => (self.entries[floor].epoch, end_offset),
        })
    }

    /// Removes the epochs that start at or after `end_offset`. Returns whether there were any.
    pub fn truncate_from_end(&mut self, end_offset: i64) -> bool {
        let len = self.entries.len();
        self.entries.retain(|entry| entry.start_offset < end_offset);
        self.entries.len() != len
    }

    /// Removes the epochs that end at or before `start_offset`. The epoch that contains `start_offset` then starts at
    /// that offset. Returns whether the cache changed.
    pub fn truncate_from_start(&mut self, start_offset: i64) -> bool {
        let after = self.entries.partition_point(|entry| entry.start_offset <= start_offset);
        let Some(floor) = after.checked_sub(1) else {
            return false;
        };
        let changed = floor > 0 || self.entries[0].start_offset != start_offset;
        self.entries.drain(..floor);
        self.entries[0].start_offset = start_offset;
        changed
    }
}
