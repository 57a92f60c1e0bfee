//! The journal of a log directory, through which many logs share one sync (docs/decisions/shared-syncs.md).
//!
//! An append is always written to its segment. A small one becomes durable as a copy in the journal, and startup
//! writes such copies to their segments again. Nothing else reads the journal.
//!
//! Two files are used in turn, each for one *generation*. A *checkpoint* starts the next generation, syncs the segments
//! that the previous one refers to, and then retires it. A third file names the oldest generation that is not retired,
//! so that a missing or outdated journal file is noticed.
//!
//! An entry names a segment and a byte position, so it is right only while its log is only appended to. Every other
//! change of a log's segments must follow `release`.
//!
//! Lock order: `checkpointing`, `head`, `members`.

mod checkpoint;
mod format;
mod replay;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

pub(crate) use checkpoint::Checkpointer;
use format::{FRAME_HEADER_BYTES, FRAMES_START, JOURNAL_MAGIC, Label, Redo, STATE_MAGIC, encode_frame};

use crate::cache::lock;
use crate::fs::{LogFile, OpenMode};
use crate::inventory::Inventory;
use crate::segment::{Files, Segment, remove_if_there};
use crate::writer::LogIo;

const JOURNAL_FILES: [&str; 2] = [".journal-0", ".journal-1"];
const STATE_FILE: &str = ".journal-state";
/// The size of a generation at which a checkpoint starts. It may reach twice this size while the checkpoint waits.
const GENERATION_BYTES: u64 = 32 << 20;
/// A file doubles in size, but grows by at most this many bytes at a time.
const GROWTH_BYTES_MAX: u64 = 1 << 20;
/// Zeros are written in small pieces. A large write would create large pages, which make every later sync slower.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];
/// After a failure, this many commits are rejected before the journal is tried again.
const PAUSED_COMMITS: u32 = 1000;

/// Bytes that were appended to a segment, after which the log ends at `next_offset`.
#[derive(Debug)]
pub(crate) struct Entry {
    pub log: Arc<LogIo>,
    pub segment: Arc<Segment>,
    pub position: u32,
    pub bytes: Vec<u8>,
    pub next_offset: i64,
}

impl Entry {
    fn partition(&self) -> &str {
        let name = self.segment.dir().file_name();
        name.and_then(|name| name.to_str()).unwrap_or_default()
    }

    fn redo(&self) -> Redo<'_> {
        Redo {
            partition: self.partition(),
            segment: self.segment.base_offset(),
            position: self.position,
            next_offset: self.next_offset,
            bytes: &self.bytes,
        }
    }
}

/// The result of a commit.
#[derive(Debug)]
pub(crate) enum Commit {
    /// The entries are durable.
    Done { needs_checkpoint: bool },
    /// The journal has just failed. The segments must be synced instead, and a checkpoint replaces the file.
    Failed(io::Error),
    /// The journal has failed recently. The segments must be synced instead.
    Paused,
}

/// The file that receives commits.
#[derive(Debug)]
struct Current {
    file: Arc<dyn LogFile>,
    label: Label,
    position: u64,
    /// The file has zeros or old frames up to here. Overwriting them changes no metadata, which makes a sync cheaper.
    size_bytes: u64,
    /// A write or sync has failed, so the file's state on disk is unknown until its next generation.
    has_failed: bool,
}

#[derive(Debug, Default)]
struct Head {
    /// `None` until the first commit.
    current: Option<Current>,
    /// The highest generation that any run has used.
    last_generation: i64,
    paused_commits: u32,
}

/// A log that has entries in a generation.
#[derive(Clone, Debug)]
struct Member {
    log: Arc<LogIo>,
    /// The segments with bytes in the journal, by base offset. A strong reference would keep a removed file open.
    segments: BTreeMap<i64, Weak<Segment>>,
}

#[derive(Debug, Default)]
struct Members {
    /// The logs in the current generation, by the name of their directory.
    current: BTreeMap<String, Member>,
    /// The logs in the generation that is being retired.
    previous: BTreeMap<String, Member>,
    /// Entries without bytes, which join the next commit. Each records how far a log's segments were synced.
    marks: BTreeMap<String, Entry>,
}

impl Members {
    fn add(&mut self, entry: &Entry) {
        if !self.current.contains_key(entry.partition()) {
            let member = Member {
                log: Arc::clone(&entry.log),
                segments: BTreeMap::new(),
            };
            self.current.insert(entry.partition().to_owned(), member);
        }
        if let Some(member) = self.current.get_mut(entry.partition())
            && !entry.bytes.is_empty()
        {
            let segment = Arc::downgrade(&entry.segment);
            member.segments.insert(entry.segment.base_offset(), segment);
        }
    }
}

/// The journal of one log directory. All methods but those for marks are blocking.
#[derive(Debug)]
pub(crate) struct Journal {
    files: Arc<Files>,
    inventory: Arc<Inventory>,
    dir: PathBuf,
    reserved_bytes: u64,
    pub generation_bytes: AtomicU64,
    /// Held during a checkpoint. Has the label of the previous generation until that is retired.
    checkpointing: Mutex<Option<Label>>,
    /// Held during a commit.
    head: Mutex<Head>,
    members: Mutex<Members>,
}

impl Journal {
    /// Creates the journal without I/O. Call `replay` before the first commit.
    pub fn new(files: Arc<Files>, inventory: Arc<Inventory>, dir: PathBuf, reserved_bytes: u64) -> Self {
        Self {
            files,
            inventory,
            dir,
            reserved_bytes,
            generation_bytes: AtomicU64::new(GENERATION_BYTES),
            checkpointing: Mutex::default(),
            head: Mutex::default(),
            members: Mutex::default(),
        }
    }

    /// Records with the next commit that a log's segments are synced below `next_offset`.
    pub fn add_mark(&self, log: Arc<LogIo>, segment: Arc<Segment>, next_offset: i64) {
        let mark = Entry {
            log,
            segment,
            position: 0,
            bytes: Vec::new(),
            next_offset,
        };
        lock(&self.members).marks.insert(mark.partition().to_owned(), mark);
    }

    pub fn has_marks(&self) -> bool {
        !lock(&self.members).marks.is_empty()
    }

    /// Makes the entries durable with one write and one sync.
    pub fn commit(&self, entries: &[Entry]) -> Commit {
        let mut head = lock(&self.head);
        let mut members = lock(&self.members);
        let marks = std::mem::take(&mut members.marks);
        if head.paused_commits > 0 {
            head.paused_commits -= 1;
            return Commit::Paused;
        }
        // Register the logs before the write, because even a failed write may leave their entries on the disk.
        let all = || marks.values().chain(entries);
        all().for_each(|entry| members.add(entry));
        drop(members);
        let redos: Vec<Redo<'_>> = all().map(Entry::redo).collect();
        if redos.is_empty() {
            return Commit::Done {
                needs_checkpoint: false,
            };
        }
        match self.write(&mut head, &redos) {
            Ok(position) => Commit::Done {
                needs_checkpoint: position >= self.generation_bytes.load(Ordering::Relaxed),
            },
            Err(error) => {
                head.paused_commits = PAUSED_COMMITS;
                Commit::Failed(error)
            }
        }
    }

    /// Writes and syncs one frame. Returns the position after it.
    fn write(&self, head: &mut Head, entries: &[Redo<'_>]) -> io::Result<u64> {
        let current = if let Some(current) = head.current.take() {
            current
        } else {
            head.last_generation += 1;
            self.create_files(head.last_generation)?
        };
        let current = head.current.insert(current);
        if current.has_failed || current.position >= 2 * self.generation_bytes.load(Ordering::Relaxed) {
            return Err(io::Error::other("its checkpoint is overdue"));
        }
        let frame = encode_frame(current.label, entries);
        let end = current.position + frame.len() as u64;
        if end + FRAME_HEADER_BYTES as u64 > current.size_bytes {
            self.grow(current, end + end.min(GROWTH_BYTES_MAX))?;
        }
        let written = current.file.write_all_at(&[IoSlice::new(&frame)], current.position);
        let synced = written.and_then(|()| current.file.sync_data());
        current.has_failed = synced.is_err();
        current.position = end;
        synced.map(|()| end)
    }

    fn grow(&self, current: &mut Current, size_bytes: u64) -> io::Result<()> {
        self.check_space(size_bytes - current.size_bytes)?;
        while current.size_bytes < size_bytes {
            let zeros = &ZEROS[..ZEROS.len().min((size_bytes - current.size_bytes) as usize)];
            current.file.write_all_at(&[IoSlice::new(zeros)], current.size_bytes)?;
            current.size_bytes += zeros.len() as u64;
        }
        current.file.sync_data().inspect_err(|_| current.has_failed = true)
    }

    /// Fails if writing `size_bytes` would use the reserved space, which is for writes that have no alternative.
    fn check_space(&self, size_bytes: u64) -> io::Result<()> {
        if self.files.fs.available_bytes(&self.dir)? < self.reserved_bytes + size_bytes {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        Ok(())
    }

    /// Creates all three files at once, so that a checkpoint needs no free space.
    fn create_files(&self, generation: i64) -> io::Result<Current> {
        self.check_space(ZEROS.len() as u64)?;
        self.write_label(generation + 1, Label::UNUSED)?;
        let current = self.begin_generation(generation)?;
        // The state file may claim that the journal files exist only once their names are durable.
        self.files.fs.open(&self.dir.join(STATE_FILE), OpenMode::Create)?;
        self.files.fs.sync_dir(&self.dir)?;
        self.write_state(generation, true)?;
        Ok(current)
    }

    fn begin_generation(&self, generation: i64) -> io::Result<Current> {
        // Producers cannot know the boot id, so a record cannot hold a frame that a later generation would accept.
        let value = crc32c::crc32c(self.files.fs.boot_id()?.as_bytes());
        let label = Label { generation, value };
        let file = self.write_label(generation, label)?;
        Ok(Current {
            size_bytes: file.size_bytes()?.max(FRAMES_START),
            file,
            label,
            position: FRAMES_START,
            has_failed: false,
        })
    }

    fn path_of(&self, generation: i64) -> PathBuf {
        self.dir.join(JOURNAL_FILES[generation.rem_euclid(2) as usize])
    }

    /// Durably replaces the label of the file that `generation` uses, and returns that file.
    fn write_label(&self, generation: i64, label: Label) -> io::Result<Arc<dyn LogFile>> {
        let file = self.files.fs.open(&self.path_of(generation), OpenMode::Create)?;
        file.write_all_at(&[IoSlice::new(&label.encode(JOURNAL_MAGIC))], 0)?;
        file.sync_data()?;
        Ok(file)
    }

    /// Durably retires the generations below `generation`.
    fn write_state(&self, generation: i64, has_files: bool) -> io::Result<()> {
        let value = u32::from(has_files);
        let content = Label { generation, value }.encode(STATE_MAGIC);
        let file = self.files.fs.open(&self.dir.join(STATE_FILE), OpenMode::Create)?;
        file.write_all_at(&[IoSlice::new(&content)], 0)?;
        file.sync_data()
    }

    /// Retires all generations and removes their files. The segments must be synced, and no commit may follow.
    pub fn close(&self) -> io::Result<()> {
        let mut head = lock(&self.head);
        head.current = None;
        self.remove_files(head.last_generation)
    }

    fn remove_files(&self, last_generation: i64) -> io::Result<()> {
        let fs = &*self.files.fs;
        let paths = JOURNAL_FILES.map(|name| self.dir.join(name));
        let state = self.read_if_there(STATE_FILE)?;
        let label = state.as_deref().and_then(|state| Label::decode(state, STATE_MAGIC));
        let is_closed = state.is_none() || label.is_some_and(|label| label.value == 0);
        if is_closed && paths.iter().all(|path| fs.file_size_bytes(path).is_err()) {
            return Ok(());
        }
        // The state file stays, so that no later run uses these generation numbers again.
        self.write_state(last_generation + 1, false)?;
        paths.iter().try_for_each(|path| remove_if_there(fs, path))?;
        fs.sync_dir(&self.dir)
    }

    fn read_if_there(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.files.fs.read(&self.dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }
}
