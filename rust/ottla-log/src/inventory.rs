//! The state that a log directory tracks for its partitions and persists for the next startup.
//!
//! The directory and its writer share it. `checkpoints` persists the offsets; `last_shutdown` persists which logs are
//! intact.

mod checkpoints;
mod last_shutdown;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub use checkpoints::CheckpointCell;
pub(crate) use last_shutdown::CLEAN_SHUTDOWN_FILE;
pub use last_shutdown::LastShutdown;
use ottla_record::types::TopicPartition;

use crate::checkpoint::OffsetCheckpoint;
use crate::fs::LogFs;

/// The logs of one directory, their checkpointed offsets, and which of them need recovery.
#[derive(Debug)]
pub struct Inventory {
    pub(crate) fs: Arc<dyn LogFs>,
    pub(crate) path: PathBuf,
    pub(crate) state: Mutex<DirState>,
    /// Held from computing the content of one of the directory's small files until it is written, so that one thread
    /// cannot overwrite another's newer content with stale content.
    pub(crate) replacing: Mutex<()>,
}

#[derive(Debug, Default)]
pub(crate) struct DirState {
    pub(crate) found: BTreeSet<TopicPartition>,
    /// Logs found but not opened yet. Once this is empty, the whole directory has been checked in this boot.
    pub(crate) unopened: BTreeSet<TopicPartition>,
    /// Logs that failed, or failed to open, in this boot. Every startup scans them fully until they open.
    pub(crate) refused: BTreeSet<TopicPartition>,
    /// Closed logs whose unsynced data the kernel may have dropped, each with whether that data has been rewritten
    /// since.
    pub(crate) suspect: BTreeMap<TopicPartition, bool>,
    pub(crate) cells: BTreeMap<TopicPartition, Arc<CheckpointCell>>,
    /// The content of the checkpoint files, by file name.
    pub(crate) checkpoints: BTreeMap<&'static str, OffsetCheckpoint>,
    /// Logs that another program wrote and that this broker has not opened yet.
    pub(crate) foreign: BTreeSet<TopicPartition>,
    /// The foreign logs as recorded on disk; `None` means all logs.
    pub(crate) noted_foreign: Option<BTreeSet<TopicPartition>>,
    /// Whether the host has not rebooted since the last run.
    pub(crate) is_same_boot: bool,
    pub(crate) removals: u64,
}

impl DirState {
    /// Returns whether the disk still records a log as foreign that this broker has since opened.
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
