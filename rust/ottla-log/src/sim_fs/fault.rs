//! The faults of a simulated disk.

/// The kind of a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// The process crashes, and the operating system keeps running.
    ProcessDies,
    /// The power fails.
    PowerFails,
}

/// The operation that an injected fault affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// `write_all_at`.
    Write,
    /// `sync_data`.
    Sync,
    /// `truncate`.
    Truncate,
    /// `rename`.
    Rename,
    /// An `open` that would create the file.
    Create,
    /// `read_at`.
    Read,
    /// `remove_file`, `remove_dir_all`.
    Remove,
}

/// What an injected fault does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The call fails with this `errno`. For a write, any prefix may have been written.
    Fails(i32),
    /// A sync fails with `EIO`, and the kernel drops the unsynced pages. The file loses data as in a power failure.
    DropsPages,
    /// A sync reports success without syncing.
    IsLost,
    /// The call does not return until `release_stalled`.
    Stalls,
}

/// A fault that affects calls on paths that end with `path_suffix`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The suffix of the affected paths.
    pub path_suffix: String,
    /// The affected operation.
    pub operation: Operation,
    /// The effect on matching calls.
    pub effect: Effect,
    /// The number of matching calls that succeed first.
    pub after: u32,
    /// The number of calls affected.
    pub times: u32,
}
