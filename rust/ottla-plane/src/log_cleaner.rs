//! The cleaner of a log directory: chooses the filthiest compacted log, cleans it in bounded steps, and has the directory
//! remember in `cleaner-offset-checkpoint` how far each log is clean (Kafka: `LogCleaner`, `LogCleanerManager`).
//!
//! For one worker thread. It never waits or sleeps: each step says how many bytes it moved, and the caller paces it
//! (`log.cleaner.io.max.bytes.per.second`) and comes back after `log.cleaner.backoff.ms` when there was nothing to do.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use ottla_log::cleaner::CleanStats;
use ottla_log::cleaner::{CleanJob, JobStep};
use ottla_log::error::{Error, Result};
use ottla_log::log_dir::LogDir;
use ottla_record::types::{TopicId, TopicPartition};

use crate::partition::{CleanCandidate, Partition};

/// Kafka's default of `log.cleaner.dedupe.buffer.size`, in bytes. Memory is taken as keys come.
pub const DEDUPE_BUFFER_BYTES: usize = 128 << 20;

/// What came of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CleanProgress {
    /// No log is being cleaned: `pick` one.
    Idle,
    /// There is more to do.
    Working {
        /// Bytes read and written in this step.
        moved_bytes: u64,
    },
    /// The log is clean up to an offset, and that is noted.
    Finished {
        /// Which log.
        topic_partition: TopicPartition,
        /// What the round did.
        stats: CleanStats,
        /// Bytes read and written in this step.
        moved_bytes: u64,
    },
    /// The log changed under the cleaner (it was truncated or deleted); it is as it would be without the cleaner.
    Abandoned {
        /// Which log.
        topic_partition: TopicPartition,
    },
}

/// See the module.
#[derive(Debug)]
pub struct LogCleaner {
    dir: Arc<LogDir>,
    dedupe_buffer_bytes: usize,
    /// Logs that cannot be cleaned, and why. They are left alone until the next start, or until the topic is made anew.
    uncleanable: BTreeMap<TopicPartition, (TopicId, String)>,
    current: Option<(Arc<Partition>, CleanJob)>,
}

impl LogCleaner {
    /// The cleaner of `dir`, remembering keys in about `dedupe_buffer_bytes` of memory.
    pub fn open(dir: &Arc<LogDir>, dedupe_buffer_bytes: usize) -> Self {
        Self {
            dir: Arc::clone(dir),
            dedupe_buffer_bytes,
            uncleanable: BTreeMap::new(),
            current: None,
        }
    }

    /// Choose which of the directory's partitions to clean: of those that are due, the one of which the largest part is
    /// dirty. `None`: none is due, or a round is under way. SLOW.
    ///
    /// # Errors
    /// `Storage`. A partition that is offline or closed is passed over.
    pub fn pick(&mut self, partitions: &[Arc<Partition>], wall_ms: i64) -> Result<Option<TopicPartition>> {
        if self.current.is_some() {
            return Ok(None);
        }
        let mut best: Option<(CleanCandidate, &Arc<Partition>)> = None;
        for partition in partitions {
            if self
                .uncleanable
                .get(partition.topic_partition())
                .is_some_and(|(topic_id, _)| *topic_id == partition.topic_id())
            {
                continue;
            }
            let candidate = match partition.assess_cleaning(wall_ms) {
                Ok(candidate) => candidate.filter(|candidate| candidate.is_due),
                Err(Error::LogOffline { .. } | Error::LogClosed { .. }) => None,
                Err(error) => return Err(error),
            };
            if let Some(candidate) = candidate
                && best
                    .as_ref()
                    .is_none_or(|(best, _)| candidate.dirty_ratio > best.dirty_ratio)
            {
                best = Some((candidate, partition));
            }
        }
        let Some((candidate, partition)) = best else {
            return Ok(None);
        };
        let plan = partition.plan_cleaning(&candidate, wall_ms)?;
        self.current = Some((Arc::clone(partition), CleanJob::new(plan, self.dedupe_buffer_bytes)));
        Ok(Some(partition.topic_partition().clone()))
    }

    /// Go on with the round under way: about `budget_bytes` of reading and writing (a batch more; the sync of a finished
    /// segment comes on top). SLOW.
    ///
    /// # Errors
    /// `Storage`: the round is given up, to be begun again; the log is as it was. `Corrupt`: the log is left alone from
    /// now on, see `uncleanable`.
    pub fn step(&mut self, budget_bytes: u64) -> Result<CleanProgress> {
        let Some((partition, mut job)) = self.current.take() else {
            return Ok(CleanProgress::Idle);
        };
        let topic_partition = partition.topic_partition().clone();
        let files = &self.dir.files;
        let stepped = match job.step(files, budget_bytes) {
            Ok(JobStep::Swap(group)) => match partition.swap_in(group) {
                Ok(true) => Ok(JobStep::Working),
                Ok(false) => return Ok(CleanProgress::Abandoned { topic_partition }),
                Err(error) => Err(error),
            },
            stepped => stepped,
        };
        match stepped {
            Ok(JobStep::Finished { clean_offset }) => {
                partition.set_clean_offset(clean_offset);
                self.dir.write_checkpoints()?;
                let (stats, moved_bytes) = (job.stats(), job.moved_bytes());
                Ok(CleanProgress::Finished {
                    topic_partition,
                    stats,
                    moved_bytes,
                })
            }
            Ok(_) => {
                let moved_bytes = job.moved_bytes();
                self.current = Some((partition, job));
                Ok(CleanProgress::Working { moved_bytes })
            }
            Err(error) => {
                if let Error::Corrupt { .. } = &error {
                    let reason = (partition.topic_id(), error.to_string());
                    self.uncleanable.insert(topic_partition.clone(), reason);
                }
                let abandoned = job.abandon(files);
                if partition.is_online() {
                    abandoned.map_err(Error::storage("removing what the cleaner left"))?;
                    Err(error)
                } else {
                    // Deleted under the cleaner, files and all.
                    Ok(CleanProgress::Abandoned { topic_partition })
                }
            }
        }
    }

    /// Give up the round under way, if any: the broker stops, or the topic is not to be cleaned any more. SLOW.
    ///
    /// # Errors
    /// `Storage`; what is left is removed at the next start.
    pub fn abandon(&mut self) -> Result<()> {
        match self.current.take() {
            Some((_, mut job)) => job
                .abandon(&self.dir.files)
                .map_err(Error::storage("removing what the cleaner left")),
            None => Ok(()),
        }
    }

    /// Logs that are not cleaned any more because they are corrupt, and why.
    pub fn uncleanable(&self) -> impl Iterator<Item = (&TopicPartition, &str)> {
        self.uncleanable
            .iter()
            .map(|(topic_partition, (_, reason))| (topic_partition, reason.as_str()))
    }
}
