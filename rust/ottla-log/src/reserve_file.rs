//! Disk space that a log directory reserves in a file, and releases when startup finds the disk full.
//!
//! A running broker rejects records while there is still space for other writes (`reserved_bytes`). But other programs
//! may fill the disk completely, and startup must write a little before it can serve reads: the quorum state, the new
//! leader epochs and the checkpoints.

use std::io::{self, IoSlice};
use std::path::Path;

use crate::fs::{LogFs, OpenMode};

pub(crate) const RESERVE_FILE: &str = ".ballast";
pub(crate) const RESERVE_FILE_BYTES: usize = 4 << 20;
const PIECE_BYTES: usize = 64 << 10;

/// Removes the reserve file if the disk is full. Returns whether it was removed.
pub(crate) fn release_if_full(fs: &dyn LogFs, dir: &Path) -> io::Result<bool> {
    if fs.available_bytes(dir)? >= RESERVE_FILE_BYTES as u64 {
        return Ok(false);
    }
    match fs.remove_file(&dir.join(RESERVE_FILE)) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates the reserve file unless it exists. Returns `false` if it does not fit in addition to `reserved_bytes`.
pub(crate) fn take(fs: &dyn LogFs, dir: &Path, reserved_bytes: u64) -> io::Result<bool> {
    let path = dir.join(RESERVE_FILE);
    let is_taken = fs
        .file_size_bytes(&path)
        .is_ok_and(|size| size == RESERVE_FILE_BYTES as u64);
    if is_taken {
        return Ok(true);
    }
    if fs.available_bytes(dir)? < reserved_bytes + RESERVE_FILE_BYTES as u64 {
        return Ok(false);
    }
    let file = fs.open(&path, OpenMode::Create)?;
    let mut state = 1_u64;
    let mut piece = vec![0; PIECE_BYTES];
    for position in (0..RESERVE_FILE_BYTES).step_by(PIECE_BYTES) {
        // Use incompressible bytes, so that a compressing file system allocates the full size.
        for byte in piece.chunks_exact_mut(8) {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            byte.copy_from_slice(&state.to_le_bytes());
        }
        if let Err(error) = file.write_all_at(&[IoSlice::new(&piece)], position as u64) {
            fs.remove_file(&path)?;
            return Err(error);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim_fs::SimFs;

    const RESERVED_BYTES: u64 = 1 << 20;

    fn disk(capacity_bytes: u64) -> SimFs {
        let fs = SimFs::new(1);
        fs.create_dir_all(Path::new("/d")).expect("a good disk");
        fs.set_capacity(Some(capacity_bytes));
        fs
    }

    #[test]
    fn the_reserve_file_is_created_once_and_released_when_the_disk_is_full() {
        let dir = Path::new("/d");
        let fs = disk(16 << 20);
        for _ in 0..2 {
            assert!(take(&fs, dir, RESERVED_BYTES).expect("free space"));
            assert_eq!(fs.used_bytes(), RESERVE_FILE_BYTES as u64);
        }
        assert!(!release_if_full(&fs, dir).expect("works"), "there is free space");
        fs.set_capacity(Some(RESERVE_FILE_BYTES as u64));
        assert!(release_if_full(&fs, dir).expect("works"));
        assert_eq!(fs.used_bytes(), 0);
        assert!(!release_if_full(&fs, dir).expect("works"), "it is gone");
    }

    #[test]
    fn the_reserve_file_is_not_created_if_it_does_not_fit() {
        let dir = Path::new("/d");
        let fs = disk(RESERVE_FILE_BYTES as u64 + RESERVED_BYTES - 1);
        assert!(!take(&fs, dir, RESERVED_BYTES).expect("nothing to do"));
        assert!(fs.paths().is_empty());
    }
}
