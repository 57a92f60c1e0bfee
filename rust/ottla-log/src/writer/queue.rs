//! The writer's job queue and its wakeup.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Wake;

use super::{Job, Work, WriteQueue};
use crate::locking::{Guard, lock};
use crate::wakeups;

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(crate) jobs: Vec<Job>,
    pub(crate) is_writer_asleep: bool,
    pub(crate) stopping: bool,
}

/// Wakes a sleeping writer when it is dropped. That is a system call, so drop it after the partition's lock.
#[derive(Debug)]
pub struct WakeWriter(Option<Arc<WriteQueue>>);

impl Drop for WakeWriter {
    fn drop(&mut self) {
        if let Some(queue) = &self.0 {
            queue.queued.notify_one();
        }
    }
}

impl Wake for WriteQueue {
    fn wake(self: Arc<Self>) {
        self.wake_writer(lock(&self.queue));
    }
}

impl WriteQueue {
    /// Queues a job. The caller holds its partition's lock, so that jobs of a log keep their order.
    pub(crate) fn submit(&self, job: Job) {
        self.wake_writer(self.push(job));
    }

    /// Like `submit`, but leaves it to the result to wake the writer, or to the end of `wakeups::batched`.
    pub(crate) fn submit_and_wake_later(self: &Arc<Self>, job: Job) -> WakeWriter {
        let mut queue = self.push(job);
        // A deferred wake-up leaves the flag set, so that another thread's job still wakes the writer at once.
        let is_asleep = queue.is_writer_asleep && !wakeups::defer(self) && std::mem::take(&mut queue.is_writer_asleep);
        WakeWriter(is_asleep.then(|| Arc::clone(self)))
    }

    fn push(&self, job: Job) -> Guard<'_, Queue> {
        if let Work::Append { bytes, .. } = &job.work {
            self.tail_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        let mut queue = lock(&self.queue);
        queue.jobs.push(job);
        queue
    }

    pub(super) fn wake_writer(&self, mut queue: Guard<'_, Queue>) {
        let is_asleep = std::mem::take(&mut queue.is_writer_asleep);
        drop(queue);
        if is_asleep {
            self.queued.notify_one();
        }
    }
}
