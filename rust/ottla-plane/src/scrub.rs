//! The scrub of a log directory, which verifies every segment and its indexes before a reader needs them.
//!
//! Like the cleaner, it runs on a worker thread and never sleeps: each step reports its cost, and the caller keeps the
//! rate. A pass covers all logs, and starts where the previous run of the broker stopped.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use ottla_log::checkpoint::{OffsetCheckpoint, decode_offsets, encode_offsets};
use ottla_log::error::{Error, Result};
use ottla_log::integrity::SegmentScan;
use ottla_log::log_dir::LogDir;
use ottla_log::segment::Segment;
use ottla_record::types::TopicPartition;

use crate::partition::Partition;

/// Holds the log and the offset at which the next pass starts. A wrong value only changes the order of that pass.
const POSITION_FILE: &str = "scrub-offset-checkpoint";
/// The position is written after this many bytes.
const POSITION_INTERVAL_BYTES: u64 = 256 << 20;
/// What opening a segment and its indexes counts for, so that the rate also limits a scrub of many small files.
const SEGMENT_COST_BYTES: u64 = 32 << 10;

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubStep {
    /// Bytes of records that were verified.
    pub verified_bytes: u64,
    /// The work done, in bytes.
    pub cost_bytes: u64,
    /// Whether the pass is complete.
    pub is_finished: bool,
}

/// Verifies the logs of one directory.
#[derive(Debug)]
pub struct Scrubber {
    dir: Arc<LogDir>,
    /// The rest of this pass: logs, and the offsets to verify in each.
    queue: VecDeque<(Weak<Partition>, Range<i64>)>,
    current: Option<(Arc<Segment>, SegmentScan)>,
    unsaved_bytes: u64,
    /// The logs with a segment that could be neither verified nor salvaged, each with the reason.
    pub failures: Vec<(TopicPartition, String)>,
}

impl Scrubber {
    /// Creates the scrubber of `dir`. Non-blocking.
    pub fn new(dir: &Arc<LogDir>) -> Self {
        Self {
            dir: Arc::clone(dir),
            queue: VecDeque::new(),
            current: None,
            unsaved_bytes: 0,
            failures: Vec::new(),
        }
    }

    /// Starts a pass over those of `partitions` that are in this directory. Returns their size in bytes. Blocking.
    pub fn begin(&mut self, mut partitions: Vec<Arc<Partition>>) -> u64 {
        partitions.retain(|partition| {
            Arc::ptr_eq(partition.log_dir(), &self.dir)
                && partition.size_bytes() > 0
                && !partition.config().remote.is_diskless
        });
        partitions.sort_by(|a, b| a.topic_partition().cmp(b.topic_partition()));
        let size_bytes = partitions.iter().map(|partition| partition.size_bytes()).sum();
        let position = self.read_position();
        if let Some((name, _)) = &position {
            let first = partitions.partition_point(|partition| partition.topic_partition() < name);
            partitions.rotate_left(first);
        }
        // The end is fixed, so that a log which grows faster than the scrub cannot keep it from the others.
        let whole = |partition: &Arc<Partition>| (Arc::downgrade(partition), 0..partition.offsets().log_end_offset);
        self.queue = partitions.iter().map(whole).collect();
        if let Some(((name, offset), first)) = position.zip(partitions.first())
            && *first.topic_partition() == name
        {
            self.queue[0].1.start = offset;
            self.queue.push_back((Arc::downgrade(first), 0..offset));
        }
        self.current = None;
        size_bytes
    }

    /// Verifies about `budget_bytes`, and salvages the corrupt segments among them. A segment that cannot be read
    /// causes a warning, and is tried again in the next pass. Blocking.
    pub fn step(&mut self, budget_bytes: u64) -> ScrubStep {
        let mut step = ScrubStep::default();
        while step.cost_bytes < budget_bytes {
            let Some((partition, offsets)) = self.queue.front().cloned() else {
                step.is_finished = true;
                break;
            };
            let Some(partition) = partition.upgrade().filter(|_| !offsets.is_empty()) else {
                self.current = None;
                self.queue.pop_front();
                continue;
            };
            if let Err(error) = self.advance(&partition, offsets.start, budget_bytes, &mut step)
                && !partition.was_interrupted(&error)
            {
                self.dir
                    .warn(&format!("{} was not verified: {error}", partition.topic_partition()));
                self.failures
                    .push((partition.topic_partition().clone(), error.to_string()));
            }
            if self.current.is_none() {
                let next = partition.segment_at(offsets.start).ok().and_then(|(_, next)| next);
                self.queue[0].1.start = next.unwrap_or(offsets.end);
                self.save_position(&partition, self.queue[0].1.start);
            }
        }
        self.unsaved_bytes += step.cost_bytes;
        step
    }

    /// Continues with the segment at `offset`. Leaves `current` empty if it is done with that segment.
    fn advance(&mut self, partition: &Partition, offset: i64, budget_bytes: u64, step: &mut ScrubStep) -> Result<()> {
        let (segment, mut scan) = if let Some(current) = self.current.take() {
            current
        } else {
            step.cost_bytes += SEGMENT_COST_BYTES;
            let (segment, _) = partition.segment_at(offset)?;
            match partition.begin_scan(&segment) {
                Ok(Some(scan)) => (segment, scan),
                Ok(None) => return Ok(()),
                Err(error) => return partition.salvage_after(&segment, error).map(drop),
            }
        };
        let before = scan.position();
        let stepped = scan.step(budget_bytes);
        step.verified_bytes += scan.position() - before;
        step.cost_bytes += scan.position() - before;
        match stepped {
            Ok(true) => {}
            Ok(false) => self.current = Some((segment, scan)),
            Err(error) => drop(partition.salvage_after(&segment, error)?),
        }
        Ok(())
    }

    fn read_position(&self) -> Option<(TopicPartition, i64)> {
        let content = self.dir.files.fs.read(&self.dir.path().join(POSITION_FILE)).ok()?;
        decode_offsets(&String::from_utf8_lossy(&content)).ok()?.pop_first()
    }

    fn save_position(&mut self, partition: &Partition, offset: i64) {
        if self.unsaved_bytes < POSITION_INTERVAL_BYTES {
            return;
        }
        self.unsaved_bytes = 0;
        let text = encode_offsets(&OffsetCheckpoint::from([(partition.topic_partition().clone(), offset)]));
        let saved = self
            .dir
            .files
            .fs
            .replace(&self.dir.path().join(POSITION_FILE), text.as_bytes(), false);
        if let Err(error) = saved.map_err(Error::storage("saving the position of the scrub")) {
            self.dir.warn(&error.to_string());
        }
    }
}
