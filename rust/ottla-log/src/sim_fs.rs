//! A simulated disk that is deterministic for a seed, injects faults, and crashes in two ways.
//!
//! After a *process crash*, every completed write is present, and the write in progress may be partial.
//!
//! After a *power failure*, only synced data is guaranteed. In each file, any sector written since the last sync may be
//! lost (it holds zeros or its old content), and the length may be anything between the synced and the latest one. In
//! each directory, any prefix of the changes since the last `sync_dir` survives.

mod fault;
mod state;

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};

pub use fault::{Crash, Effect, Fault, Operation};
use state::{Inode, NameChange, Node, SECTOR_BYTES, State, find_file};

use crate::cache::lock;
use crate::fs::{DirEntry, LogFile, LogFs, OpenMode};
use crate::locking::Guard;

/// The simulated disk. Clones share it.
#[derive(Clone, Debug)]
pub struct SimFs {
    disk: Arc<Disk>,
}

#[derive(Debug)]
struct Disk {
    state: Mutex<State>,
    released: Condvar,
}

impl SimFs {
    /// Creates an empty disk. The seed determines which data survives a crash and how much of a failing write is
    /// applied.
    pub fn new(seed: u64) -> Self {
        let state = State {
            rng: seed,
            ..State::default()
        };
        Self {
            disk: Arc::new(Disk {
                state: Mutex::new(state),
                released: Condvar::new(),
            }),
        }
    }

    fn state(&self) -> Guard<'_, State> {
        lock(&self.disk.state)
    }

    /// Returns an independent copy, to test several outcomes from the same state.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let state = self.state();
        let copy = State {
            rng: seed,
            boot: state.boot,
            run: state.run,
            inodes: state.inodes.clone(),
            next_inode: state.next_inode,
            names: state.names.clone(),
            synced_names: state.synced_names.clone(),
            unsynced_names: state.unsynced_names.clone(),
            changes: state.changes,
            is_down: state.is_down,
            ..State::default()
        };
        Self {
            disk: Arc::new(Disk {
                state: Mutex::new(copy),
                released: Condvar::new(),
            }),
        }
    }

    /// Returns the number of mutations so far. Each write, truncation, directory change and sync counts as one.
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Schedules a crash during mutation number `changes + 1`. All later calls fail until `restart`.
    pub fn crash_after(&self, changes: u64) {
        self.state().crash_at = Some(changes);
    }

    /// Returns the argument of `crash_after`, unless the host has restarted since.
    pub fn scheduled_crash(&self) -> Option<u64> {
        self.state().crash_at
    }

    /// Returns whether the simulated host has crashed.
    pub fn is_down(&self) -> bool {
        self.state().is_down
    }

    /// Crashes the host, unless it is already down, and restarts it. Files opened earlier become unusable.
    pub fn restart(&self, crash: Crash) {
        let mut state = self.state();
        if crash == Crash::PowerFails {
            state.fail_power();
            state.boot += 1;
        }
        state.run += 1;
        state.is_down = false;
        state.crash_at = None;
        state.locked.clear();
        state.faults.clear();
    }

    /// Injects a fault.
    pub fn inject(&self, fault: Fault) {
        self.state().faults.push(fault);
    }

    /// Removes all injected faults.
    pub fn heal(&self) {
        self.state().faults.clear();
    }

    /// Drops all files from the simulated page cache.
    pub fn drop_page_cache(&self) {
        let mut state = self.state();
        state.cold = state.inodes.keys().copied().collect();
    }

    /// Returns the number of blocking disk accesses: opens, and reads of uncached files.
    pub fn visits(&self) -> u64 {
        self.state().visits
    }

    /// Returns the number of calls that wait for `release_stalled`.
    pub fn stalled(&self) -> u32 {
        self.state().stalled
    }

    /// Resumes the stalled calls and removes the stall faults.
    pub fn release_stalled(&self) {
        self.state().faults.retain(|fault| fault.effect != Effect::Stalls);
        self.disk.released.notify_all();
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, capacity_bytes: Option<u64>) {
        self.state().capacity_bytes = capacity_bytes;
    }

    /// Returns the bytes in all files.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Returns the paths of all files, in order.
    pub fn paths(&self) -> Vec<PathBuf> {
        let state = self.state();
        state
            .names
            .iter()
            .filter(|(_, node)| **node != Node::Dir)
            .map(|(path, _)| path.clone())
            .collect()
    }

    /// Flips a bit of a file, as a failing disk does.
    ///
    /// # Errors
    /// `NotFound` if there is no such byte.
    pub fn flip_bit(&self, path: &Path, position: usize, bit: u8) -> io::Result<()> {
        let mut state = self.state();
        let number = find_file(&state, path)?;
        let inode = state.inodes.get_mut(&number).ok_or(io::ErrorKind::NotFound)?;
        *inode.data.get_mut(position).ok_or(io::ErrorKind::NotFound)? ^= 1 << bit;
        if let Some(byte) = inode.synced.get_mut(position) {
            *byte ^= 1 << bit;
        }
        Ok(())
    }

    /// Durably sets a file's content, or removes it, as a failing disk does. No fault applies, and nothing else is
    /// synced. Open handles see the new content.
    pub fn corrupt(&self, path: &Path, content: Option<&[u8]>) {
        let mut state = self.state();
        let change = if let Some(content) = content {
            let number = find_file(&state, path).unwrap_or_else(|_| {
                state.next_inode += 1;
                state.next_inode
            });
            state.inodes.entry(number).or_default().data = content.to_vec();
            state.sync_inode(number);
            NameChange::Link(path.to_path_buf(), Node::File(number))
        } else {
            NameChange::Unlink(path.to_path_buf())
        };
        State::apply(&mut state.names, &change);
        State::apply(&mut state.synced_names, &change);
    }

    /// Applies a matching injected fault by stalling or failing. `Ok(true)` means that the call must succeed without
    /// effect.
    fn apply_fault<'a>(
        &'a self,
        mut state: Guard<'a, State>,
        path: &Path,
        operation: Operation,
    ) -> (Guard<'a, State>, io::Result<bool>) {
        loop {
            match state.fault(path, operation) {
                None => return (state, Ok(false)),
                Some(Effect::Fails(errno)) => return (state, Err(io::Error::from_raw_os_error(errno))),
                Some(Effect::DropsPages) => {
                    if let Ok(number) = find_file(&state, path) {
                        state.drop_unsynced(number);
                    }
                    return (state, Err(io::Error::from_raw_os_error(libc::EIO)));
                }
                Some(Effect::IsLost) => return (state, Ok(true)),
                Some(Effect::Stalls) => {
                    state.stalled += 1;
                    while state.faults.iter().any(|fault| fault.effect == Effect::Stalls) {
                        state = state.wait(&self.disk.released);
                    }
                    state.stalled -= 1;
                }
            }
        }
    }

    /// Renames or removes a path, unless the host is down or an injected fault applies. A crash either applies the
    /// whole change or none of it.
    fn rename_or_remove(&self, path: &Path, operation: Operation, change: NameChange) -> io::Result<()> {
        let state = self.state();
        let run = state.run;
        state.check_up(run)?;
        let (mut state, met) = self.apply_fault(state, path, operation);
        met?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let crashes = state.change();
        if !crashes || state.random(2) == 0 {
            state.change_name(change);
        }
        state.check_up(run)
    }
}

#[derive(Debug)]
struct SimFile {
    fs: SimFs,
    path: PathBuf,
    inode: u64,
    run: u64,
}

impl LogFile for SimFile {
    fn size_bytes(&self) -> io::Result<u64> {
        let state = self.fs.state();
        state.check_up(self.run)?;
        Ok(state.inodes.get(&self.inode).map_or(0, |inode| inode.data.len() as u64))
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let state = self.fs.state();
        state.check_up(self.run)?;
        let (mut state, met) = self.fs.apply_fault(state, &self.path, Operation::Read);
        met?;
        state.visits += u64::from(state.cold.remove(&self.inode));
        let data = state.inodes.get(&self.inode).map_or(&[][..], |inode| &inode.data);
        let rest = data
            .get(usize::try_from(position).unwrap_or(usize::MAX)..)
            .unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
        if self.fs.state().cold.contains(&self.inode) {
            return Ok(None);
        }
        self.read_at(buffer, position).map(Some)
    }

    fn is_cached(&self, _position: u64, _len: usize) -> bool {
        !self.fs.state().cold.contains(&self.inode)
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let state = self.fs.state();
        state.check_up(self.run)?;
        let (mut state, met) = self.fs.apply_fault(state, &self.path, Operation::Write);
        let bytes = buffers.iter().map(|buffer| &**buffer).collect::<Vec<&[u8]>>().concat();
        let crashes = met.is_ok() && state.change();
        let mut len = bytes.len();
        let mut result = met.map(drop);
        if result.is_err() || crashes {
            len = state.random(len as u64 + 1) as usize;
        } else if let Some(capacity_bytes) = state.capacity_bytes {
            let held = state.inodes.get(&self.inode).map_or(0, |inode| inode.data.len() as u64);
            let grows = (position + len as u64).saturating_sub(held);
            let free_bytes = capacity_bytes.saturating_sub(state.used_bytes());
            if grows > free_bytes {
                len = len.saturating_sub((grows - free_bytes) as usize);
                result = Err(io::Error::from_raw_os_error(libc::ENOSPC));
            }
        }
        let start = usize::try_from(position).map_err(io::Error::other)?;
        if let Some(inode) = state.inodes.get_mut(&self.inode).filter(|_| len > 0) {
            if inode.data.len() < start + len {
                inode.data.resize(start + len, 0);
            }
            inode.data[start..start + len].copy_from_slice(&bytes[..len]);
            inode
                .dirty_sectors
                .extend(start / SECTOR_BYTES..(start + len).div_ceil(SECTOR_BYTES));
        }
        state.check_up(self.run)?;
        result
    }

    fn truncate(&self, size_bytes: u64) -> io::Result<()> {
        let state = self.fs.state();
        state.check_up(self.run)?;
        let (mut state, met) = self.fs.apply_fault(state, &self.path, Operation::Truncate);
        met?;
        let crashes = state.change();
        let len = usize::try_from(size_bytes).map_err(io::Error::other)?;
        if (!crashes || state.random(2) == 0)
            && let Some(inode) = state.inodes.get_mut(&self.inode)
        {
            let old_len = inode.data.len();
            inode.data.resize(len, 0);
            // A range that is truncated and extended again reads as zeros.
            inode
                .dirty_sectors
                .extend(len.min(old_len) / SECTOR_BYTES..old_len.max(len).div_ceil(SECTOR_BYTES));
        }
        state.check_up(self.run)
    }

    fn sync_data(&self) -> io::Result<()> {
        let state = self.fs.state();
        state.check_up(self.run)?;
        let (mut state, met) = self.fs.apply_fault(state, &self.path, Operation::Sync);
        if met? {
            return Ok(());
        }
        let crashes = state.change();
        if !crashes || state.random(2) == 0 {
            state.sync_inode(self.inode);
        }
        state.check_up(self.run)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl LogFs for SimFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn LogFile>> {
        let mut state = self.state();
        let run = state.run;
        state.check_up(run)?;
        let inode = match find_file(&state, path) {
            Ok(inode) => inode,
            Err(error) if error.kind() == io::ErrorKind::NotFound && mode == OpenMode::Create => {
                if path
                    .parent()
                    .is_some_and(|dir| state.names.get(dir) != Some(&Node::Dir))
                {
                    return Err(error);
                }
                let met;
                (state, met) = self.apply_fault(state, path, Operation::Create);
                met?;
                let crashes = state.change();
                if crashes && state.random(2) == 0 {
                    state.check_up(run)?;
                }
                state.next_inode += 1;
                let inode = state.next_inode;
                state.inodes.insert(inode, Inode::default());
                state.change_name(NameChange::Link(path.to_path_buf(), Node::File(inode)));
                state.check_up(run)?;
                inode
            }
            Err(error) => return Err(error),
        };
        state.visits += 1;
        drop(state);
        Ok(Arc::new(SimFile {
            fs: self.clone(),
            path: path.to_path_buf(),
            inode,
            run,
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let run = state.run;
        state.check_up(run)?;
        let missing: Vec<PathBuf> = path
            .ancestors()
            .filter(|dir| !dir.as_os_str().is_empty() && !state.names.contains_key(*dir))
            .map(Path::to_path_buf)
            .collect();
        for dir in missing.into_iter().rev() {
            let crashes = state.change();
            if !crashes || state.random(2) == 0 {
                state.change_name(NameChange::Link(dir, Node::Dir));
            }
            state.check_up(run)?;
        }
        Ok(())
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state();
        state.check_up(state.run)?;
        if state.names.get(path) != Some(&Node::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let entries = state.names.iter().filter(|(name, _)| name.parent() == Some(path));
        Ok(entries
            .filter_map(|(name, node)| {
                let name = name.file_name()?.to_str()?.to_owned();
                Some(DirEntry {
                    name,
                    is_dir: *node == Node::Dir,
                })
            })
            .collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let change = NameChange::Rename(from.to_path_buf(), to.to_path_buf());
        self.rename_or_remove(from, Operation::Rename, change)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.rename_or_remove(path, Operation::Remove, NameChange::Unlink(path.to_path_buf()))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.rename_or_remove(path, Operation::Remove, NameChange::Unlink(path.to_path_buf()))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let run = state.run;
        state.check_up(run)?;
        let crashes = state.change();
        if !crashes || state.random(2) == 0 {
            let changes = std::mem::take(&mut state.unsynced_names);
            // Entries are keyed by path. If an earlier directory with this path was removed or renamed, make that
            // change durable first. If it were applied later, it would also remove the current directory's files.
            let replaced = changes.iter().rposition(
                |(_, change)| matches!(change, NameChange::Rename(gone, _) | NameChange::Unlink(gone) if gone == path),
            );
            for (place, (dir, change)) in changes.into_iter().enumerate() {
                if dir == path || (Some(place) <= replaced && Some(&*dir) == path.parent()) {
                    state.sync_name(&change);
                } else {
                    state.unsynced_names.push((dir, change));
                }
            }
        }
        state.check_up(run)
    }

    fn sync_all(&self, _path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let run = state.run;
        state.check_up(run)?;
        if state.faults.iter().any(|fault| fault.effect == Effect::DropsPages) {
            for path in state.names.keys().cloned().collect::<Vec<_>>() {
                let met;
                (state, met) = self.apply_fault(state, &path, Operation::Sync);
                met?;
            }
        }
        let crashes = state.change();
        if !crashes || state.random(2) == 0 {
            let inodes: Vec<u64> = state.inodes.keys().copied().collect();
            for inode in inodes {
                state.sync_inode(inode);
            }
            state.synced_names = state.names.clone();
            state.unsynced_names.clear();
        }
        state.check_up(run)
    }

    fn file_size_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.state();
        state.check_up(state.run)?;
        let inode = find_file(&state, path)?;
        Ok(state.inodes.get(&inode).map_or(0, |inode| inode.data.len() as u64))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.open(path, OpenMode::Create)?;
        let mut state = self.state();
        if !state.locked.insert(path.to_path_buf()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock {
            fs: self.clone(),
            path: path.to_path_buf(),
            run: state.run,
        }))
    }

    fn available_bytes(&self, _path: &Path) -> io::Result<u64> {
        let state = self.state();
        state.check_up(state.run)?;
        Ok(state
            .capacity_bytes
            .map_or(u64::MAX / 2, |capacity| capacity.saturating_sub(state.used_bytes())))
    }

    fn boot_id(&self) -> io::Result<String> {
        let state = self.state();
        state.check_up(state.run)?;
        Ok(format!("boot-{}", state.boot))
    }
}

struct SimLock {
    fs: SimFs,
    path: PathBuf,
    run: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.fs.state();
        if state.run == self.run {
            state.locked.remove(&self.path);
        }
    }
}
