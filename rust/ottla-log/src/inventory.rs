//! The state that a log directory tracks for its partitions and persists for the next startup.
//!
//! The directory and its writer share it. `checkpoints` persists the offsets; `last_shutdown` persists which logs are
//! intact; `records` persists what each log holds.

mod checkpoints;
mod last_shutdown;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub use checkpoints::CheckpointCell;
pub use last_shutdown::LastShutdown;
pub(crate) use last_shutdown::{CLEAN_SHUTDOWN, CLEAN_SHUTDOWN_FILE};
use ottla_record::types::TopicPartition;
pub(crate) use records::was_used_by_kafka;

use crate::checkpoint::OffsetCheckpoint;
use crate::fs::LogFs;
use crate::manifest::{Entry, Manifest};

/// The logs of one directory, their checkpointed offsets, and which of them need recovery.
#[derive(Debug)]
pub struct Inventory {
    pub(crate) fs: Arc<dyn LogFs>,
    pub(crate) path: PathBuf,
    pub(crate) state: Mutex<DirState>,
    /// Held while a thread computes and writes one of the directory's small files, such as a checkpoint. This keeps one
    /// thread from overwriting another's newer content with stale content.
    pub(crate) replacing: Mutex<()>,
    /// Held while changes are computed and written. Acquired after `replacing`, and before `state`.
    manifest: Mutex<Manifest>,
    /// The logs whose entries in the manifest may be outdated, and whether a job to write them is queued.
    touched: Mutex<(BTreeSet<TopicPartition>, bool)>,
}

#[derive(Debug, Default)]
pub(crate) struct DirState {
    pub(crate) found: BTreeSet<TopicPartition>,
    /// Logs that were found at startup but are not open yet. Once this set is empty, every log of the directory has
    /// been checked since the host booted.
    pub(crate) unopened: BTreeSet<TopicPartition>,
    /// Logs that failed, or failed to open, since the host booted. Each startup scans such a log fully, until it opens
    /// successfully.
    pub(crate) rejected: BTreeSet<TopicPartition>,
    /// Closed logs whose unsynced data the kernel may have dropped. The value is true once that data has been
    /// rewritten.
    pub(crate) suspect: BTreeMap<TopicPartition, bool>,
    pub(crate) cells: BTreeMap<TopicPartition, Arc<CheckpointCell>>,
    /// The content of the checkpoint files, by file name.
    pub(crate) checkpoints: BTreeMap<&'static str, OffsetCheckpoint>,
    /// Logs that another program wrote and that this broker has not opened yet.
    pub(crate) foreign: BTreeSet<TopicPartition>,
    /// The `foreign` set as last recorded on disk. `None` if nothing is recorded, in which case all logs count as
    /// written by another program.
    pub(crate) noted_foreign: Option<BTreeSet<TopicPartition>>,
    /// Whether the host has not rebooted since the last run.
    pub(crate) is_same_boot: bool,
    pub(crate) removals: u64,
    /// Logs that the manifest lists, but whose directories were not found.
    pub(crate) missing: BTreeMap<TopicPartition, Entry>,
    /// At least the open logs that have corrupt ranges.
    corrupt: BTreeSet<TopicPartition>,
}

impl DirState {
    /// Returns whether the `foreign` set on disk is out of date, because this broker has since opened one of its logs.
    pub(crate) fn has_taken_over(&self) -> bool {
        self.noted_foreign.as_ref() != Some(&self.foreign)
    }
}

impl Inventory {
    pub(crate) fn new(fs: Arc<dyn LogFs>, path: &Path) -> Arc<Self> {
        Arc::new(Self {
            fs,
            path: path.to_owned(),
            state: Mutex::default(),
            replacing: Mutex::default(),
            manifest: Mutex::default(),
            touched: Mutex::default(),
        })
    }
}

/// Parses `<topic>-<partition>`. A directory with any other name is not a partition.
pub(crate) fn parse_dir_name(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    let well_formed = !topic.is_empty() && partition.bytes().all(|byte| byte.is_ascii_digit());
    let partition = partition.parse().ok().filter(|_| well_formed)?;
    Some(TopicPartition {
        topic: topic.into(),
        partition,
    })
}
