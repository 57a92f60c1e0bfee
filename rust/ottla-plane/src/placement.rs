//! Chooses the log directory for a new partition.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::error::Error;
use ottla_log::log_dir::{LogDir, PartitionId};

use crate::partition::{Partition, PartitionOptions};

/// If opening a partition takes longer than this (ms), its log directory is chosen last until the opening finishes.
const STALLED_AFTER_MS: i64 = 1000;
/// How long (ms) a log directory is chosen last after it failed to create a partition.
const FAILURE_BACKOFF_MS: i64 = 10_000;

/// Decides where partitions are opened.
#[derive(Debug, Default)]
pub struct Placement {
    in_flight: Mutex<Vec<Opening>>,
    /// When each log directory last failed to create a partition.
    failed_ms: Mutex<HashMap<usize, i64>>,
}

/// A partition that is being opened.
#[derive(Debug)]
struct Opening {
    id: PartitionId,
    log_dir: usize,
    since_ms: i64,
}

impl Placement {
    /// Opens a partition in the log directory that holds it, or else creates it in the emptiest usable one.
    ///
    /// # Errors
    /// See `Partition::open`.
    pub fn open(
        &self,
        log_dirs: &[Arc<LogDir>],
        options: &PartitionOptions,
        wall_ms: i64,
        partition_count: impl Fn(usize) -> usize,
    ) -> Result<(Arc<Partition>, usize), Error> {
        let topic_partition = &options.topic_partition;
        let holds = |dir: &Arc<LogDir>| dir.contains(topic_partition);
        let has_lost = |dir: &Arc<LogDir>| dir.inventory.is_missing(topic_partition, options.topic_id);
        if let Some(log_dir) = log_dirs
            .iter()
            .position(holds)
            .or_else(|| log_dirs.iter().position(has_lost))
        {
            // An operator may have moved the directory, or a crash may have interrupted a move.
            for (_, other) in log_dirs.iter().enumerate().filter(|(other, _)| *other != log_dir) {
                other.inventory.drop_missing(topic_partition);
            }
            let _in_progress = self.begin(options.id, log_dir, wall_ms);
            return Ok((Partition::open(&log_dirs[log_dir], options.clone(), wall_ms)?, log_dir));
        }
        let rank = |log_dir: &usize| {
            let (comes_last, count) = self.rank(*log_dir, partition_count(*log_dir), wall_ms);
            (comes_last || log_dirs[*log_dir].is_full(), count)
        };
        let mut left: Vec<usize> = (0..log_dirs.len()).collect();
        loop {
            let log_dir = left
                .iter()
                .copied()
                .min_by_key(rank)
                .expect("a candidate directory remains");
            left.retain(|dir| *dir != log_dir);
            let dir = &log_dirs[log_dir];
            let error = match self.make(dir, log_dir, options, wall_ms) {
                Ok(opened) => return Ok((opened, log_dir)),
                Err(error) => error,
            };
            lock(&self.failed_ms).insert(log_dir, wall_ms);
            // If the failed attempt left files behind, using another directory would give the next startup two copies.
            if left.is_empty() || holds(dir) || !matches!(error, Error::Storage { .. }) {
                return Err(error);
            }
            let path = dir.path().display();
            dir.warn(&format!(
                "{topic_partition} is created in another log directory, because {path} failed: {error}"
            ));
        }
    }

    /// Creates a new partition in this log directory.
    fn make(
        &self,
        dir: &Arc<LogDir>,
        log_dir: usize,
        options: &PartitionOptions,
        wall_ms: i64,
    ) -> Result<Arc<Partition>, Error> {
        let _in_progress = self.begin(options.id, log_dir, wall_ms);
        let is_made = dir.create_partition_dir(&options.topic_partition)?;
        Partition::open(dir, options.clone(), wall_ms).inspect_err(|_| {
            if is_made {
                dir.remove_created_dir(&options.topic_partition);
            }
        })
    }

    /// Returns a log directory's sort key: its partition count, with stalled or recently failed directories last.
    fn rank(&self, log_dir: usize, partition_count: usize, wall_ms: i64) -> (bool, usize) {
        let in_flight = lock(&self.in_flight);
        let here = in_flight.iter().filter(|opening| opening.log_dir == log_dir);
        let is_held_up = here
            .clone()
            .any(|opening| wall_ms - opening.since_ms > STALLED_AFTER_MS);
        let failed_ms = lock(&self.failed_ms).get(&log_dir).copied();
        let is_shunned = failed_ms.is_some_and(|at_ms| (0..FAILURE_BACKOFF_MS).contains(&(wall_ms - at_ms)));
        (is_held_up || is_shunned, partition_count + here.count())
    }

    /// Records that a partition is being opened, until the returned guard is dropped.
    fn begin(&self, id: PartitionId, log_dir: usize, wall_ms: i64) -> impl Drop {
        lock(&self.in_flight).push(Opening {
            id,
            log_dir,
            since_ms: wall_ms,
        });
        OpeningGuard { placement: self, id }
    }
}

struct OpeningGuard<'a> {
    placement: &'a Placement,
    id: PartitionId,
}

impl Drop for OpeningGuard<'_> {
    fn drop(&mut self) {
        lock(&self.placement.in_flight).retain(|opening| opening.id != self.id);
    }
}
