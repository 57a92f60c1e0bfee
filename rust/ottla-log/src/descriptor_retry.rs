//! A file system that closes cached files and retries when the process or the system is out of descriptors.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::cache::Cache;
use crate::fs::{DirEntry, LogFile, LogFs, OpenMode};

/// Wraps a file system. When file descriptors run out, it closes half of the files cached in `open` and retries once.
#[derive(Debug)]
pub(crate) struct DescriptorRetryFs {
    pub fs: Arc<dyn LogFs>,
    pub open: Arc<Cache>,
}

/// Returns whether the error is a transient lack of file descriptors or of kernel memory.
pub(crate) fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

impl DescriptorRetryFs {
    fn with_retry<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match call() {
            Err(error) if is_out_of_files(&error) => {
                self.open.evict_half();
                call()
            }
            result => result,
        }
    }
}

impl LogFs for DescriptorRetryFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn LogFile>> {
        self.with_retry(|| self.fs.open(path, mode))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.with_retry(|| self.fs.read_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.with_retry(|| self.fs.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.with_retry(|| self.fs.sync_dir(path))
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.with_retry(|| self.fs.sync_all(path))
    }

    fn file_size_bytes(&self, path: &Path) -> io::Result<u64> {
        self.fs.file_size_bytes(path)
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.fs.modified_ms(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.fs.lock(path)
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        self.fs.available_bytes(path)
    }

    fn boot_id(&self) -> io::Result<String> {
        self.with_retry(|| self.fs.boot_id())
    }
}
