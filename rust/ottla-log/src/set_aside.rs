//! Keeps the records that a replica truncates, so that an operator can still read them.
//!
//! They become files in the log directory itself, in the format of a segment. Apache Kafka ignores unknown files there,
//! but does not start with an unknown directory. A file's name says all that is known about it:
//! `set-aside.<Unix ms>.<committed|unconfirmed>.<first offset>-<end offset>.<topic>-<partition>.log`.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_record::types::TopicPartition;

use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::inventory::parse_dir_name;
use crate::log_dir::LogDir;
use crate::offset_index::OffsetEntry;
use crate::repair::{COPY_BYTES, base_offsets, read_index};
use crate::segment::{Segment, find_offset, remove_if_there};
use crate::walk::Reach;

const PREFIX: &str = "set-aside.";
/// The longest part of a topic's name that fits a file name of 255 bytes together with the other fields.
const TOPIC_BYTES_MAX: usize = 160;

/// A file of records that were removed from a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetAside {
    /// The log that had them. A very long topic name is cut short.
    pub topic_partition: TopicPartition,
    /// Their offsets.
    pub offsets: Range<i64>,
    /// Whether the replica knew them to be below the high watermark. Others may have been committed too, because a
    /// replica learns the high watermark late, and after a crash knows only the last one that it recorded.
    pub is_committed: bool,
    /// When they were removed, in Unix ms.
    pub wall_ms: i64,
}

impl SetAside {
    fn file_name(&self) -> String {
        let TopicPartition { topic, partition } = &self.topic_partition;
        let topic: String = topic.chars().take(TOPIC_BYTES_MAX).collect();
        let status = if self.is_committed { "committed" } else { "unconfirmed" };
        let (wall_ms, Range { start, end }) = (self.wall_ms, &self.offsets);
        format!("{PREFIX}{wall_ms}.{status}.{start}-{end}.{topic}-{partition}.log")
    }

    fn parse(name: &str) -> Option<Self> {
        let mut fields = name.strip_prefix(PREFIX)?.strip_suffix(".log")?.splitn(4, '.');
        let wall_ms = fields.next()?.parse().ok()?;
        let is_committed = fields.next()? == "committed";
        let (start, end) = fields.next()?.split_once('-')?;
        Some(Self {
            topic_partition: parse_dir_name(fields.next()?)?,
            offsets: start.parse().ok()?..end.parse().ok()?,
            is_committed,
            wall_ms,
        })
    }
}

/// The end of a log that is about to be removed.
#[derive(Clone, Debug)]
pub struct Truncated<'a> {
    /// The log.
    pub topic_partition: &'a TopicPartition,
    /// The log's directory.
    pub dir: &'a Arc<Path>,
    /// From the first removed offset to the log end offset.
    pub offsets: Range<i64>,
    /// The replica's high watermark.
    pub high_watermark: i64,
    /// The current time, in Unix ms.
    pub wall_ms: i64,
}

impl LogDir {
    /// Sets the end of a log aside. The caller must then truncate the log, which is not being served. Blocking.
    ///
    /// Whole segments are renamed, newest first, so that this needs at most one segment of free space.
    ///
    /// # Errors
    /// `Storage`, if committed records could not be kept. For others that is only a warning, because a replica on a
    /// full disk must still be able to follow a new leader.
    pub fn set_records_aside(&self, truncated: &Truncated<'_>) -> Result<()> {
        if truncated.offsets.is_empty() {
            return Ok(());
        }
        let kept = self.keep_segments(truncated);
        self.set_aside_changes.fetch_add(1, Ordering::Release);
        match kept {
            Err(error) if truncated.offsets.start >= truncated.high_watermark => {
                let (name, first) = (truncated.topic_partition, truncated.offsets.start);
                self.warn(&format!(
                    "the unconfirmed records of {name} from offset {first} were not set aside: {error}"
                ));
                Ok(())
            }
            kept => kept.map_err(Error::storage("setting truncated records aside")),
        }
    }

    fn keep_segments(&self, truncated: &Truncated<'_>) -> io::Result<()> {
        let (fs, first_offset) = (&self.files.fs, truncated.offsets.start);
        let mut end_offset = truncated.offsets.end;
        for base_offset in base_offsets(&self.files, truncated.dir)?.into_iter().rev() {
            let segment = Segment::new(Arc::clone(truncated.dir), base_offset);
            let start_offset = base_offset.max(first_offset);
            let kept = SetAside {
                topic_partition: truncated.topic_partition.clone(),
                offsets: start_offset..end_offset,
                is_committed: start_offset < truncated.high_watermark,
                wall_ms: truncated.wall_ms,
            };
            let path = self.path().join(kept.file_name());
            // The segment with the first removed offset stays, because its name preserves the log end offset.
            if base_offset <= first_offset {
                return self.copy_from(&segment, first_offset, &path);
            }
            // An empty segment is left to the truncation.
            if fs.file_size_bytes(&segment.path("log"))? > 0 {
                fs.rename(&segment.path("log"), &path)?;
                fs.sync_dir(self.path())?;
                fs.sync_dir(truncated.dir)?;
            }
            end_offset = base_offset;
        }
        Ok(())
    }

    /// Copies the batches of a segment from `offset` on to a new, durable file.
    fn copy_from(&self, segment: &Segment, offset: i64, path: &Path) -> io::Result<()> {
        let fs = &self.files.fs;
        let source = fs.open(&segment.path("log"), OpenMode::Read)?;
        let size_bytes = source.size_bytes()?;
        let index = read_index::<OffsetEntry>(&self.files, segment)?.filter(|index| index.is_sane(size_bytes));
        let from = index.unwrap_or_default().position_for(offset - segment.base_offset());
        let Some(start) = find_offset(Reach::Disk, &*source, u64::from(from), size_bytes, offset)? else {
            return Ok(());
        };
        let copy = || {
            let target = fs.open(path, OpenMode::Create)?;
            let mut buffer = vec![0; COPY_BYTES.min((size_bytes - start) as usize)];
            for position in (start..size_bytes).step_by(COPY_BYTES) {
                let part = &mut buffer[..COPY_BYTES.min((size_bytes - position) as usize)];
                source.read_exact_at(part, position)?;
                target.write_all_at(&[IoSlice::new(part)], position - start)?;
            }
            target.sync_data()?;
            fs.sync_dir(self.path())
        };
        copy().inspect_err(|_| {
            let _ = remove_if_there(&**fs, path); // a partial copy would only take space from the next attempt
        })
    }

    /// Lists the files of set-aside records, with their paths and sizes. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn list_set_aside(&self) -> Result<Vec<(SetAside, PathBuf, u64)>> {
        let fs = &self.files.fs;
        let entries = fs.read_dir(self.path());
        let entries = entries.map_err(Error::storage("listing the log directory"))?;
        let files = entries.iter().filter(|entry| !entry.is_dir);
        let found = files.filter_map(|entry| {
            let (file, path) = (SetAside::parse(&entry.name)?, self.path().join(&entry.name));
            let size_bytes = fs.file_size_bytes(&path).ok()?; // an operator may have removed it just now
            Some((file, path, size_bytes))
        });
        Ok(found.collect())
    }

    /// Removes a file that `list_set_aside` returned. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn remove_set_aside(&self, path: &Path) -> Result<()> {
        remove_if_there(&*self.files.fs, path).map_err(Error::storage("removing set-aside records"))
    }

    /// Returns a number that grows whenever records are set aside. Non-blocking.
    pub fn set_aside_changes(&self) -> u64 {
        self.set_aside_changes.load(Ordering::Acquire)
    }
}
