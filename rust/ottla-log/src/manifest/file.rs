//! The two files of the manifest.
//!
//! Both get every change, one after the other. A single file could not tell a torn last frame from a corrupt one, nor
//! itself from an older copy, and an outdated record would report the work of retention as a loss.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;

use ottla_record::types::TopicPartition;

use super::Entry;
use super::encoding::{Frame, decode};
use crate::fs::{LogFs, OpenMode};
use crate::segment::remove_if_there;

const FILE_NAMES: [&str; 2] = ["log-manifest", "log-manifest.copy"];
/// The files are rewritten once their changes exceed the first frame by this much, so a rewrite is amortized.
const GROWTH_BYTES: usize = 256 << 10;

/// What the files hold.
#[derive(Debug, Default)]
pub(crate) struct Manifest {
    entries: BTreeMap<TopicPartition, Entry>,
    sequence: i64,
    /// `None` if the files are missing, differ, or may end with a partial frame.
    sizes: Option<Sizes>,
}

#[derive(Clone, Copy, Debug)]
struct Sizes {
    first_frame_bytes: usize,
    file_bytes: usize,
}

impl Manifest {
    /// Reads the newer of the two files without changing them. If they differ, the next `write` replaces both.
    pub fn read(fs: &dyn LogFs, dir: &Path, warn: &dyn Fn(&str)) -> io::Result<Self> {
        let [first, second] = match FILE_NAMES.map(|name| read_if_there(fs, &dir.join(name))) {
            [Err(error), Err(_) | Ok(None)] | [Ok(None), Err(error)] => return Err(error),
            read => read.map(|content| content.ok().flatten()),
        };
        if first.is_none() && second.is_none() {
            return Ok(Self::default());
        }
        let (first, second) = (first.unwrap_or_default(), second.unwrap_or_default());
        let mut newest = decode(&first);
        let is_intact = first == second && newest.valid_bytes == first.len() && newest.sequence > 0;
        if !is_intact {
            let other = decode(&second);
            // A crash can leave the second file one frame behind.
            if !(other.sequence..=other.sequence + 1).contains(&newest.sequence) {
                let name = FILE_NAMES[usize::from(newest.sequence > other.sequence)];
                let path = dir.join(name);
                warn(&format!(
                    "{} is corrupt or outdated, and its twin is used",
                    path.display()
                ));
            }
            if other.sequence > newest.sequence {
                newest = other;
            }
        }
        if newest.sequence == 0 {
            warn(&format!(
                "both copies of {} are unreadable: records that were lost before this startup cannot be detected",
                dir.join(FILE_NAMES[0]).display()
            ));
        }
        Ok(Self {
            entries: newest.entries,
            sequence: newest.sequence,
            sizes: is_intact.then_some(Sizes {
                first_frame_bytes: newest.first_frame_bytes,
                file_bytes: newest.valid_bytes,
            }),
        })
    }

    /// Removes the files, because they no longer describe the directory.
    pub fn remove(&mut self, fs: &dyn LogFs, dir: &Path) -> io::Result<()> {
        for name in FILE_NAMES {
            remove_if_there(fs, &dir.join(name))?;
        }
        *self = Self::default();
        fs.sync_dir(dir)
    }

    pub fn entries(&self) -> &BTreeMap<TopicPartition, Entry> {
        &self.entries
    }

    /// Durably sets or removes the entries of these logs. After an error, either all or none may be on disk.
    pub fn write(
        &mut self,
        fs: &dyn LogFs,
        dir: &Path,
        changes: BTreeMap<TopicPartition, Option<Entry>>,
    ) -> io::Result<()> {
        let is_current = self.sizes.is_some() || self.sequence == 0;
        if changes.is_empty() && is_current {
            return Ok(());
        }
        match self.sizes.take() {
            Some(sizes) if sizes.file_bytes < 2 * sizes.first_frame_bytes + GROWTH_BYTES => {
                // A file that was removed or shortened meanwhile, or whose sync failed, is replaced as a whole.
                let appended = self.append(fs, dir, sizes, &changes);
                appended.or_else(|_| self.rewrite(fs, dir, &changes))?;
            }
            _ => self.rewrite(fs, dir, &changes)?,
        }
        for (name, entry) in changes {
            match entry {
                Some(entry) => self.entries.insert(name, entry),
                None => self.entries.remove(&name),
            };
        }
        Ok(())
    }

    fn append(
        &mut self,
        fs: &dyn LogFs,
        dir: &Path,
        sizes: Sizes,
        changes: &BTreeMap<TopicPartition, Option<Entry>>,
    ) -> io::Result<()> {
        self.sequence += 1;
        let mut frame = Frame::new(self.sequence);
        for (name, entry) in changes {
            frame.add(name, self.entries.get(name), entry.as_ref());
        }
        let frame = frame.finish();
        for name in FILE_NAMES {
            let file = fs.open(&dir.join(name), OpenMode::ReadWrite)?;
            if file.size_bytes()? != sizes.file_bytes as u64 {
                return Err(io::ErrorKind::InvalidData.into());
            }
            file.write_all_at(&[IoSlice::new(&frame)], sizes.file_bytes as u64)?;
            file.sync_data()?;
        }
        self.sizes = Some(Sizes {
            file_bytes: sizes.file_bytes + frame.len(),
            ..sizes
        });
        Ok(())
    }

    fn rewrite(
        &mut self,
        fs: &dyn LogFs,
        dir: &Path,
        changes: &BTreeMap<TopicPartition, Option<Entry>>,
    ) -> io::Result<()> {
        self.sequence += 1;
        let mut frame = Frame::new(self.sequence);
        let unchanged = self.entries.iter().filter(|(name, _)| !changes.contains_key(name));
        let replaced = changes.iter().filter_map(|(name, entry)| Some((name, entry.as_ref()?)));
        for (name, entry) in unchanged.chain(replaced) {
            frame.add(name, None, Some(entry));
        }
        let frame = frame.finish();
        for name in FILE_NAMES {
            fs.replace(&dir.join(name), &frame, true)?;
        }
        self.sizes = Some(Sizes {
            first_frame_bytes: frame.len(),
            file_bytes: frame.len(),
        });
        Ok(())
    }
}

fn read_if_there(fs: &dyn LogFs, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs.read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}
