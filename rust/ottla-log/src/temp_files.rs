//! Cleanup of the files that an interrupted operation left in a partition's directory (Kafka: `LogLoader`).
//!
//! The cleaner writes `.cleaned` files, renames them to `.swap` when they are complete, removes the segments that they
//! replace, and gives them their final names. After a crash, `.cleaned` files are therefore removed and swaps are
//! completed.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::salvage::{self, FILLED, SALVAGED};
use crate::segment::{CLEANED, Files, SWAP, parse_file_name};
use crate::walk::Walk;

/// Suffix of files that are to be removed.
pub(crate) const DELETED: &str = ".deleted";
const TEMPORARY: &str = ".tmp";

/// Returns the names in a directory.
pub(crate) fn list(files: &Files, dir: &Path) -> io::Result<BTreeSet<String>> {
    Ok(files.fs.read_dir(dir)?.into_iter().map(|entry| entry.name).collect())
}

/// Removes temporary files and completes swaps. `names` are the directory's files. Returns the remaining ones.
pub(crate) fn clear(
    files: &Files,
    dir: &Arc<Path>,
    mut names: BTreeSet<String>,
    notes: &mut Vec<String>,
) -> io::Result<Vec<String>> {
    for name in names.clone() {
        if let Some((base_offset, suffix @ (SALVAGED | FILLED))) = parse_file_name(&name) {
            salvage::finish_replacing(&*files.fs, dir, base_offset, suffix)?;
            notes.push(format!("{name} was swapped in"));
            names = list(files, dir)?;
        }
    }
    let remove = |name: &str| files.fs.remove_file(&dir.join(name));
    let first_cleaned = names.iter().filter_map(|name| base_of(name, CLEANED)).min();
    let mut swaps = Vec::new();
    for name in names.clone() {
        let is_temporary = [CLEANED, DELETED, TEMPORARY]
            .iter()
            .any(|suffix| name.ends_with(suffix));
        // A `.swap` file at or after the first `.cleaned` file belongs to an interrupted segment split, so it is
        // discarded too (KAFKA-6264).
        let is_partial = base_of(&name, SWAP)
            .zip(first_cleaned)
            .is_some_and(|(base, first)| base >= first);
        if is_temporary || is_partial {
            remove(&name)?;
            names.remove(&name);
            notes.push(format!("{name} was left over and removed"));
        } else if name.ends_with(SWAP) {
            swaps.push(name);
        }
    }
    if swaps.is_empty() {
        return Ok(names.into_iter().collect());
    }
    // Remove the segments that the `.swap` files replace, before the `.swap` files get their final names.
    let (mut first, mut end) = (i64::MAX, i64::MIN);
    for name in &swaps {
        if let Some((base_offset, "log")) = name.strip_suffix(SWAP).and_then(parse_file_name) {
            first = first.min(base_offset);
            end = end.max(end_offset(files, dir, name, base_offset)?);
        }
    }
    for name in names.clone() {
        if !name.ends_with(SWAP)
            && parse_file_name(&name)
                .is_some_and(|(offset, suffix)| suffix != "snapshot" && offset >= first && offset < end)
        {
            remove(&name)?;
            names.remove(&name);
        }
    }
    for name in swaps {
        names.remove(&name);
        if let Some(final_name) = name.strip_suffix(SWAP) {
            files.fs.rename(&dir.join(&name), &dir.join(final_name))?;
            notes.push(format!("{final_name} was swapped in"));
            names.insert(final_name.to_owned());
        }
    }
    Ok(names.into_iter().collect())
}

fn base_of(name: &str, suffix: &str) -> Option<i64> {
    name.strip_suffix(suffix)
        .and_then(parse_file_name)
        .map(|(base_offset, _)| base_offset)
}

/// Returns the offset after the last record in the segment file `name`.
fn end_offset(files: &Files, dir: &Path, name: &str, base_offset: i64) -> io::Result<i64> {
    let file = files.fs.open(&dir.join(name), crate::fs::OpenMode::Read)?;
    let mut end_offset = base_offset;
    let mut walk = Walk::new(&*file, 0, file.size_bytes()?);
    while let Some((_, header)) = walk.next_header()? {
        end_offset = header.next_offset();
    }
    Ok(end_offset)
}
