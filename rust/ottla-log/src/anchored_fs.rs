//! A file system wrapper that fails all access if a log directory's path no longer refers to the same directory as at
//! startup.
//!
//! Files are opened by path. After a disk is unmounted or swapped, the same path refers to the empty mount point or to
//! another disk, and the broker must neither read nor write there.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::fs::{DirEntry, FileId, LogFile, LogFs, OpenMode};

/// Wraps a file system. Before each call that takes a path, it checks that one chosen file or directory (the anchor)
/// has not disappeared or been replaced.
#[derive(Debug)]
pub struct AnchoredFs {
    fs: Arc<dyn LogFs>,
    path: PathBuf,
    /// The anchor's device and inode, and an open handle that keeps the inode number from being reused. `None` if the
    /// file system has no inode numbers.
    anchor: Option<(FileId, Arc<dyn LogFile>)>,
    is_detached: AtomicBool,
}

impl AnchoredFs {
    /// Anchors `fs` to the file or directory that is at `path` now. Blocking.
    pub fn new(fs: Arc<dyn LogFs>, path: PathBuf) -> io::Result<Arc<Self>> {
        let anchor = match fs.file_id(&path)? {
            Some(id) => Some((id, fs.open(&path, OpenMode::Read)?)),
            None => None,
        };
        Ok(Arc::new(Self {
            fs,
            path,
            anchor,
            is_detached: AtomicBool::new(false),
        }))
    }

    /// Checks that the anchor's path still refers to the same file or directory. Blocking.
    ///
    /// The error is never `NotFound`, because callers interpret that as a file that was already removed.
    pub fn check(&self) -> io::Result<()> {
        let Some((id, _)) = &self.anchor else { return Ok(()) };
        let is_detached = match self.fs.file_id(&self.path) {
            Ok(found) => found != Some(*id),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => true,
            Err(error) => return Err(error),
        };
        self.is_detached.store(is_detached, Ordering::Relaxed);
        self.detached_reason()
            .map_or(Ok(()), |text| Err(io::Error::other(text)))
    }

    /// Returns the error message if the last check did not find the anchor. Non-blocking.
    pub fn detached_reason(&self) -> Option<String> {
        self.is_detached.load(Ordering::Relaxed).then(|| {
            let path = self.path.display();
            format!("{path} has disappeared or was replaced since startup: mount the original disk again")
        })
    }

    fn checked(&self) -> io::Result<&dyn LogFs> {
        self.check().map(|()| &*self.fs)
    }
}

impl LogFs for AnchoredFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn LogFile>> {
        self.checked()?.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.checked()?.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.checked()?.read_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.checked()?.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.checked()?.sync_all(path)
    }

    fn file_size_bytes(&self, path: &Path) -> io::Result<u64> {
        self.checked()?.file_size_bytes(path)
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.checked()?.modified_ms(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.checked()?.lock(path)
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        self.checked()?.available_bytes(path)
    }

    fn boot_id(&self) -> io::Result<String> {
        self.fs.boot_id()
    }
}
