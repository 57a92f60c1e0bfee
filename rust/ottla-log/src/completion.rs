//! The results of write jobs, as a log directory reports them.

/// Identifies a partition in completions. It is chosen when the partition is opened and is unique within the process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct PartitionId(pub u64);

/// The result of write jobs, to be passed to `Partition::on_completion`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Completion {
    /// The partition that queued the jobs.
    pub partition: PartitionId,
    /// The result of the jobs.
    pub outcome: Outcome,
}

/// The result of write jobs. Each job carries the log's generation, a counter that increases after each failure.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// Everything below the offset is in the file: it is readable and survives a process crash.
    Written {
        /// The offset after the last record written.
        next_offset: i64,
        /// The generation of the jobs.
        generation: u32,
    },
    /// Everything below the offset survives a power failure.
    Synced {
        /// The offset after the last record synced.
        next_offset: i64,
        /// The generation of the jobs.
        generation: u32,
    },
    /// A write or sync failed. Jobs of this generation that were not reported as written are lost.
    Failed {
        /// The generation of the failed jobs.
        generation: u32,
        /// True if the cause is a lack of disk space or file descriptors: the log then continues after its last
        /// complete write. If false, the log goes offline.
        no_space: bool,
        /// The operating system's error message.
        reason: String,
    },
    /// A follower's high watermark advanced to the value reported by its leader.
    Replicated,
    /// A tiered or diskless partition has work for the control plane.
    Remote,
    /// A truncation or a move failed, and the log needs recovery.
    Offline,
}

impl Completion {
    /// Returns whether `next` supersedes this completion.
    pub(crate) fn is_followed_by(&self, next: &Self) -> bool {
        self.partition == next.partition
            && match (&self.outcome, &next.outcome) {
                (Outcome::Written { generation, .. }, Outcome::Written { generation: next, .. })
                | (Outcome::Synced { generation, .. }, Outcome::Synced { generation: next, .. }) => generation == next,
                (Outcome::Replicated, Outcome::Replicated) => true,
                _ => false,
            }
    }
}
