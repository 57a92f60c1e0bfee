//! Reads ranges of files into the page cache, so that the event loop can send them without waiting for a disk.

use std::io;
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_plane::data_plane::SessionId;
use ottla_plane::partition::FileSlice;

/// The size of one read.
const READ_BYTES: usize = 128 * 1024;

type Done = Vec<(SessionId, io::Result<()>)>;

/// Submits file ranges to the reader threads of their log directories.
pub struct Prefetcher {
    done: Arc<Mutex<Done>>,
    waker: Arc<dyn Fn() + Send + Sync>,
}

impl std::fmt::Debug for Prefetcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Warmer").finish_non_exhaustive()
    }
}

impl Prefetcher {
    /// Creates a prefetcher. `waker` is called when a range is in memory.
    pub fn new(waker: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self {
            done: Arc::default(),
            waker,
        }
    }

    /// Starts prefetching a file range for a session. `drain` reports when the read has finished. Dropping the returned
    /// handle cancels a read that has not started.
    pub fn submit(&self, session_id: SessionId, slice: FileSlice) -> Arc<()> {
        let interest = Arc::new(());
        let wanted = Arc::downgrade(&interest);
        let (done, waker) = (Arc::clone(&self.done), Arc::clone(&self.waker));
        let readers = Arc::clone(&slice.readers);
        readers.submit(Box::new(move || {
            if wanted.strong_count() == 0 {
                return;
            }
            let result = read(&slice);
            let mut done = lock(&done);
            done.push((session_id, result));
            let is_first = done.len() == 1;
            drop(done);
            if is_first {
                waker();
            }
        }));
        interest
    }

    /// Returns the sessions whose prefetch has completed or failed.
    pub fn drain(&self) -> Vec<(SessionId, io::Result<()>)> {
        std::mem::take(&mut lock(&self.done))
    }
}

fn read(slice: &FileSlice) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES.min(slice.len)];
    let end = slice.position + slice.len as u64;
    let mut position = slice.position;
    while position < end {
        match slice.file.read_at(&mut buffer, position)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => position += read as u64,
        }
    }
    Ok(())
}
