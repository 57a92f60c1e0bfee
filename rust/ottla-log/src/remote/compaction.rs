//! Compaction of a log in an object store. Its objects are copied to a scratch directory, where the cleaner runs.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use super::{Chunk, Upload};
use crate::cleaner::{CleanJob, CleanPlan, JobStep, LastRecord, SourceSegment};
use crate::config::LogConfig;
use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::log_dir::LogDir;
use crate::producer_state::ProducerState;
use crate::segment::{CLEANED, Segment, file_name};
use crate::txn_index::AbortedTxnRow;

/// One round of compaction: `add` each object, `begin`, `step` until it is finished, and `discard`.
#[derive(Debug)]
pub struct Compaction {
    log_dir: Arc<LogDir>,
    dir: Arc<Path>,
    name: String,
    config: Arc<LogConfig>,
    sources: Vec<SourceSegment>,
    job: Option<CleanJob>,
    /// The base offset and size of each finished output.
    outputs: Vec<(i64, u64)>,
    replaced_count: usize,
}

impl Compaction {
    /// Prepares a round for the partition `name`. `token` makes the name of the scratch directory unique.
    pub fn new(log_dir: Arc<LogDir>, name: String, config: Arc<LogConfig>, token: u128) -> Self {
        // A directory with such a name is removed at startup.
        let dir = log_dir.path().join(format!("compaction-0.{token:032x}-delete")).into();
        Self {
            log_dir,
            dir,
            name,
            config,
            sources: Vec::new(),
            job: None,
            outputs: Vec::new(),
            replaced_count: 0,
        }
    }

    /// Copies the next object to the scratch directory. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn add(&mut self, base_offset: i64, chunks: &[Arc<Chunk>]) -> Result<()> {
        let fs = &self.log_dir.files.fs;
        let segment = Segment::new(Arc::clone(&self.dir), base_offset);
        let mut size_bytes = 0;
        let mut write = || -> io::Result<()> {
            fs.create_dir_all(&self.dir)?;
            let file = fs.open(&segment.path("log"), OpenMode::Create)?;
            for chunk in chunks {
                file.write_all_at(&[IoSlice::new(chunk.bytes())], size_bytes)?;
                size_bytes += chunk.bytes().len() as u64;
            }
            Ok(())
        };
        write().map_err(Error::storage("copying an object for compaction"))?;
        self.sources.push(SourceSegment { segment, size_bytes });
        Ok(())
    }

    /// Starts cleaning. `dirty` ends where the added objects do, and every transaction in them must be decided.
    pub fn begin(
        &mut self,
        dirty: std::ops::Range<i64>,
        aborted: Vec<AbortedTxnRow>,
        producers: &ProducerState,
        map_bytes: usize,
        wall_ms: i64,
    ) {
        let producers = producers.iter().map(|(producer_id, entry)| {
            let last_offset = Some(entry.last_offset()).filter(|offset| *offset >= 0);
            let epoch = entry.epoch;
            (producer_id, LastRecord { last_offset, epoch })
        });
        let plan = CleanPlan {
            dir: Arc::clone(&self.dir),
            name: self.name.clone(),
            segments: std::mem::take(&mut self.sources),
            first_dirty_offset: dirty.start,
            end_offset: dirty.end,
            compacted_by_all: i64::MAX,
            aborted,
            producers: producers.collect(),
            config: Arc::clone(&self.config),
            wall_ms,
        };
        self.job = Some(CleanJob::new(plan, map_bytes));
    }

    /// Does about `budget_bytes` of I/O. When the round is finished, returns the first offset that is still dirty, the
    /// number of objects that were cleaned, and the batches that replace them. Blocking.
    ///
    /// # Errors
    /// `Storage`, `Corrupt`.
    pub fn step(&mut self, budget_bytes: u64) -> Result<Option<(i64, usize, Upload)>> {
        let files = &self.log_dir.files;
        let Some(job) = &mut self.job else { return Ok(None) };
        let clean_offset = match job.step(files, budget_bytes)? {
            JobStep::Working => return Ok(None),
            JobStep::Swap(group) => {
                self.outputs.push((group.base_offset, group.size_bytes));
                self.replaced_count += group.sources.len();
                return Ok(None);
            }
            JobStep::Finished { clean_offset } => clean_offset,
        };
        let ranges = self.outputs.iter().map(|(base_offset, size_bytes)| {
            let path = self.dir.join(file_name(*base_offset, "log") + CLEANED);
            Ok((files.fs.open(&path, OpenMode::Read)?, 0..*size_bytes))
        });
        let ranges = ranges.collect::<io::Result<_>>();
        let ranges = ranges.map_err(Error::storage("reading compacted records"))?;
        let upload = Upload::new(ranges, 0..i64::MAX, ProducerState::default());
        Ok(Some((clean_offset, self.replaced_count, upload)))
    }

    /// Removes the scratch directory. Blocking.
    pub fn discard(&mut self) {
        self.job = None;
        // What remains after an error is removed at the next startup.
        let _ = self.log_dir.files.fs.remove_dir_all(&self.dir);
    }
}
