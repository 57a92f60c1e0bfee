//! The log cleaner of a log directory. It picks the dirtiest compacted log, cleans it in bounded steps, and records the
//! progress in `cleaner-offset-checkpoint` (Kafka: `LogCleaner`, `LogCleanerManager`).
//!
//! It runs on one worker thread and never sleeps. Each step reports the bytes it read and wrote, so that the caller can
//! throttle it (`log.cleaner.io.max.bytes.per.second`). When it is idle, the caller waits for `log.cleaner.backoff.ms`.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use ottla_log::cleaner::CleanStats;
use ottla_log::cleaner::{CleanJob, JobStep};
use ottla_log::error::{Error, Result};
use ottla_log::log_dir::LogDir;
use ottla_record::types::{TopicId, TopicPartition};

use crate::partition::{CleanCandidate, Partition};

/// Kafka's default for `log.cleaner.dedupe.buffer.size`, in bytes. The memory is allocated as keys are added.
pub const DEDUPE_BUFFER_BYTES: usize = 128 << 20;

/// The result of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CleanProgress {
    /// No log is being cleaned. Call `pick` to choose one.
    Idle,
    /// The current round of cleaning has more work to do.
    Working {
        /// Bytes read and written in this step.
        moved_bytes: u64,
    },
    /// The round finished, and the clean offset is checkpointed.
    Finished {
        /// The cleaned partition.
        topic_partition: TopicPartition,
        /// Statistics of the round.
        stats: CleanStats,
        /// Bytes read and written in this step.
        moved_bytes: u64,
    },
    /// The log was truncated or deleted during the round, so the cleaner discarded its work.
    Abandoned {
        /// The partition that was being cleaned.
        topic_partition: TopicPartition,
    },
}

/// Compacts the logs of one log directory, one at a time.
#[derive(Debug)]
pub struct LogCleaner {
    dir: Arc<LogDir>,
    dedupe_buffer_bytes: usize,
    /// Logs that cannot be cleaned, with the reason. They are skipped until a restart or until the topic is recreated.
    uncleanable: BTreeMap<TopicPartition, (TopicId, String)>,
    current: Option<(Arc<Partition>, CleanJob)>,
    last_failed: Option<TopicPartition>,
}

impl LogCleaner {
    /// Creates the cleaner of `dir`, with a key map of about `dedupe_buffer_bytes`.
    pub fn open(dir: &Arc<LogDir>, dedupe_buffer_bytes: usize) -> Self {
        Self {
            dir: Arc::clone(dir),
            dedupe_buffer_bytes,
            uncleanable: BTreeMap::new(),
            current: None,
            last_failed: None,
        }
    }

    /// Starts a round on the partition with the highest dirty ratio among those that are due. Returns `None` if none is
    /// due or a round is in progress. Blocking.
    ///
    /// # Errors
    /// `Storage`, for the partition in `last_failed`. Partitions that are offline, closed or being truncated are skipped.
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
            let candidate = self.unless_interrupted(partition, partition.assess_cleaning(wall_ms))?;
            if let Some(candidate) = candidate.flatten().filter(|candidate| candidate.is_due)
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
        // The cleaner does not check base offsets or indexes, and its output would make a loss look intended.
        let verified = partition.verify_unverified(0..candidate.end_offset);
        if self.unless_interrupted(partition, verified)? != Some(false) {
            return Ok(None);
        }
        let Some(plan) = self.unless_interrupted(partition, partition.plan_cleaning(&candidate, wall_ms))? else {
            return Ok(None);
        };
        self.current = Some((Arc::clone(partition), CleanJob::new(plan, self.dedupe_buffer_bytes)));
        Ok(Some(partition.topic_partition().clone()))
    }

    /// Converts an error to `Ok(None)` if the partition is offline, closed or being truncated. For any other error,
    /// records the partition in `last_failed`.
    fn unless_interrupted<T>(&mut self, partition: &Partition, result: Result<T>) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if partition.was_interrupted(&error) => Ok(None),
            Err(error) => {
                self.last_failed = Some(partition.topic_partition().clone());
                Err(error)
            }
        }
    }

    /// Returns the partition that caused the last error of `pick`.
    pub fn last_failed(&self) -> Option<&TopicPartition> {
        self.last_failed.as_ref()
    }

    /// Continues the current round for about `budget_bytes` of I/O. It may exceed the budget by one batch, plus the
    /// sync of a finished segment. Blocking.
    ///
    /// # Errors
    /// `Storage`: the round is abandoned and can be retried; the log is unchanged. `Corrupt`: the log is skipped from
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
                let segment = job.current_segment().cloned();
                let abandoned = job.abandon(files);
                if let Error::Corrupt { .. } = &error {
                    // Cleaning resumes once the corrupt range is repaired. Invalid records in an intact batch stay.
                    let found = segment.map(|segment| partition.verify(segment.base_offset()));
                    if !matches!(found, Some(Ok(true))) {
                        let reason = (partition.topic_id(), error.to_string());
                        self.uncleanable.insert(topic_partition.clone(), reason);
                    }
                }
                if partition.is_online() {
                    abandoned.map_err(Error::storage("removing the cleaner's temporary files"))?;
                    Err(error)
                } else {
                    // The partition and its files were deleted during the round.
                    Ok(CleanProgress::Abandoned { topic_partition })
                }
            }
        }
    }

    /// Abandons the current round, if any, at shutdown or when the topic is no longer compacted. Blocking.
    ///
    /// # Errors
    /// `Storage`; leftover files are removed at the next startup.
    pub fn abandon(&mut self) -> Result<()> {
        match self.current.take() {
            Some((_, mut job)) => job
                .abandon(&self.dir.files)
                .map_err(Error::storage("removing the cleaner's temporary files")),
            None => Ok(()),
        }
    }

    /// Returns the logs that are no longer cleaned because they are corrupt, each with the reason.
    pub fn uncleanable(&self) -> impl Iterator<Item = (&TopicPartition, &str)> {
        self.uncleanable
            .iter()
            .map(|(topic_partition, (_, reason))| (topic_partition, reason.as_str()))
    }
}
