//! The writer's job queue and its wakeup.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use super::{Job, Work, WriteQueue};
use crate::cache::lock;

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(crate) jobs: Vec<Job>,
    pub(crate) is_writer_asleep: bool,
    pub(crate) stopping: bool,
}

impl WriteQueue {
    /// Queues a job. The caller holds its partition's lock, so that jobs of a log keep their order.
    pub(crate) fn submit(&self, job: Job) {
        if let Work::Append { bytes, .. } = &job.work {
            self.tail_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        let mut queue = lock(&self.queue);
        queue.jobs.push(job);
        self.wake(queue);
    }

    pub(super) fn wake(&self, mut queue: MutexGuard<'_, Queue>) {
        let is_asleep = std::mem::take(&mut queue.is_writer_asleep);
        drop(queue);
        if is_asleep {
            self.queued.notify_one();
        }
    }
}
