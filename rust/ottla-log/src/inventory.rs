//! What a log directory knows of its partitions and writes down for the next start.
//!
//! The directory and its writer share it. `checkpoints` writes the offsets; `last_shutdown` writes which logs are whole.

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
    /// Held while small files of the directory are written anew, from when their content is decided: several threads ask
    /// for that, and what one found out earlier must not replace what another found out later.
    pub(crate) replacing: Mutex<()>,
}

#[derive(Debug, Default)]
pub(crate) struct DirState {
    pub(crate) found: BTreeSet<TopicPartition>,
    /// Found and not opened yet; when none is left, the directory is known to be whole in this boot.
    pub(crate) unopened: BTreeSet<TopicPartition>,
    /// Failed, or could not be opened, in this boot: looked at in full by each start until they open.
    pub(crate) refused: BTreeSet<TopicPartition>,
    /// Not open, and the system may have dropped what they had not synced. With each: whether that was written again since.
    pub(crate) suspect: BTreeMap<TopicPartition, bool>,
    pub(crate) cells: BTreeMap<TopicPartition, Arc<CheckpointCell>>,
    /// As the files have them, by file name.
    pub(crate) checkpoints: BTreeMap<&'static str, OffsetCheckpoint>,
    /// Another program wrote them, and no start has opened them yet.
    pub(crate) foreign: BTreeSet<TopicPartition>,
    /// The foreign logs as the next start would find them; None: all.
    pub(crate) noted_foreign: Option<BTreeSet<TopicPartition>>,
    /// The last run was in this boot of the machine.
    pub(crate) is_same_boot: bool,
    pub(crate) removals: u64,
}

impl DirState {
    /// Whether the next start would take a log for foreign that is ours by now.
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

/// `<topic>-<partition>`; directories under any other name are none of ours.
pub(crate) fn parse_dir_name(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    let well_formed = !topic.is_empty() && partition.bytes().all(|byte| byte.is_ascii_digit());
    let partition = partition.parse().ok().filter(|_| well_formed)?;
    Some(TopicPartition {
        topic: topic.into(),
        partition,
    })
}
