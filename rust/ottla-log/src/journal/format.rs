//! The bytes of the journal's files. All numbers are big-endian.
//!
//! A journal file is a [`Label`], then frames, then zeros or the frames of an earlier generation. A frame is one commit:
//!
//! ```text
//! frame = magic:4 checksum:4 generation:8 length:4 length:4 entry*
//! entry = partition:string segment:8 position:4 next_offset:8 length:4 bytes
//! ```
//!
//! A commit starts only after the previous one is durable, so only the last frame can be torn. The file has
//! grown durably before a frame is written, so a frame that reaches its end shows that the file was shortened.

use ottla_record::wire::{Reader, WireError, Writer};

pub(super) const JOURNAL_MAGIC: [u8; 4] = *b"OJL1";
pub(super) const STATE_MAGIC: [u8; 4] = *b"OJS1";
const FRAME_MAGIC: [u8; 4] = *b"OJF1";
/// A label has a sector to itself, so that rewriting it cannot tear a frame.
pub(super) const FRAMES_START: u64 = 512;
/// The checksum of a label or a frame covers everything from this position on.
const CHECKED_FROM: usize = 8;
const LABEL_BYTES: usize = 20;
pub(super) const FRAME_HEADER_BYTES: usize = 24;

/// The start of a journal file, and the whole of the state file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Label {
    pub generation: i64,
    /// In a journal file, the seed of its frames' checksums. In the state file, 1 while the journal files exist.
    pub value: u32,
}

impl Label {
    /// The label of a journal file whose frames are obsolete. Generations start at 1.
    pub const UNUSED: Self = Self {
        generation: 0,
        value: 0,
    };

    pub fn encode(self, magic: [u8; 4]) -> Vec<u8> {
        let mut writer = Writer::with_capacity(LABEL_BYTES);
        writer.raw(&magic);
        writer.u32(0);
        writer.i64(self.generation);
        writer.u32(self.value);
        with_checksum(writer.into_bytes(), 0)
    }

    pub fn decode(content: &[u8], magic: [u8; 4]) -> Option<Self> {
        let bytes = content.get(..LABEL_BYTES)?;
        if !bytes.starts_with(&magic) || !has_checksum(bytes, 0) {
            return None;
        }
        let mut reader = Reader::at(bytes, CHECKED_FROM);
        Some(Self {
            generation: reader.i64().ok()?,
            value: reader.u32().ok()?,
        })
    }
}

fn with_checksum(mut bytes: Vec<u8>, seed: u32) -> Vec<u8> {
    let checksum = crc32c::crc32c_append(seed, &bytes[CHECKED_FROM..]);
    bytes[4..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

fn has_checksum(bytes: &[u8], seed: u32) -> bool {
    bytes[4..CHECKED_FROM] == crc32c::crc32c_append(seed, &bytes[CHECKED_FROM..]).to_be_bytes()
}

/// A write to a segment, after which its log is durable below `next_offset`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Redo<'a> {
    /// The name of the partition's directory.
    pub partition: &'a str,
    /// The segment's base offset.
    pub segment: i64,
    pub position: u32,
    pub next_offset: i64,
    /// Empty if the segment itself was synced.
    pub bytes: &'a [u8],
}

/// Encodes one commit for the file with this label.
pub(super) fn encode_frame(label: Label, entries: &[Redo<'_>]) -> Vec<u8> {
    let size_of = |entry: &Redo<'_>| 26 + entry.partition.len() + entry.bytes.len();
    let length: usize = entries.iter().map(size_of).sum();
    let mut writer = Writer::with_capacity(FRAME_HEADER_BYTES + length);
    writer.raw(&FRAME_MAGIC);
    writer.u32(0);
    writer.i64(label.generation);
    writer.u32(length as u32);
    writer.u32(length as u32);
    for entry in entries {
        writer.string(false, entry.partition);
        writer.i64(entry.segment);
        writer.u32(entry.position);
        writer.i64(entry.next_offset);
        writer.u32(entry.bytes.len() as u32);
        writer.raw(entry.bytes);
    }
    with_checksum(writer.into_bytes(), label.value)
}

/// The valid frames of a journal file.
#[derive(Debug, Default)]
pub(super) struct Frames<'a> {
    pub entries: Vec<Redo<'a>>,
    /// The position of the first invalid bytes that a valid frame follows, which therefore are no torn write.
    pub corrupt_at: Option<usize>,
    /// Whether the file has lost its end, and possibly frames with it.
    pub is_shortened: bool,
}

/// Decodes the frames of the label's generation, including those after corrupt bytes.
pub(super) fn decode_frames(content: &[u8], label: Label) -> Frames<'_> {
    let mut frames = Frames::default();
    let mut expected_at = FRAMES_START as usize;
    let mut position = expected_at;
    while position < content.len() {
        let Some((entries, size_bytes)) = decode_frame(&content[position..], label) else {
            position += 1;
            continue;
        };
        if position > expected_at {
            frames.corrupt_at.get_or_insert(expected_at);
        }
        frames.entries.extend(entries);
        position += size_bytes;
        expected_at = position;
    }
    let rest = content.get(expected_at..).unwrap_or_default();
    frames.is_shortened = match frame_size(rest, label) {
        Some(size_bytes) => size_bytes > rest.len(),
        None => rest.len() < FRAME_HEADER_BYTES && !frames.entries.is_empty(),
    };
    frames
}

/// Returns the size of the frame whose header starts `bytes`. The length is stored twice, to tell it from a torn one.
fn frame_size(bytes: &[u8], label: Label) -> Option<usize> {
    if !bytes.starts_with(&FRAME_MAGIC) {
        return None;
    }
    let mut header = Reader::at(bytes.get(..FRAME_HEADER_BYTES)?, CHECKED_FROM);
    let generation = header.i64().ok()?;
    let length = header.u32().ok()?;
    let is_valid = generation == label.generation && header.u32().ok()? == length;
    is_valid.then_some(FRAME_HEADER_BYTES + length as usize)
}

/// Returns the entries and the size of the frame at the start of `bytes`, if it is valid.
fn decode_frame(bytes: &[u8], label: Label) -> Option<(Vec<Redo<'_>>, usize)> {
    let frame = bytes.get(..frame_size(bytes, label)?)?;
    if !has_checksum(frame, label.value) {
        return None;
    }
    let mut reader = Reader::at(frame, FRAME_HEADER_BYTES);
    let mut entries = Vec::new();
    while reader.left() > 0 {
        entries.push(decode_entry(&mut reader).ok()?);
    }
    Some((entries, frame.len()))
}

fn decode_entry<'a>(reader: &mut Reader<'a>) -> Result<Redo<'a>, WireError> {
    let partition = reader.string(false, "partition")?;
    let segment = reader.i64()?;
    let position = reader.u32()?;
    let next_offset = reader.i64()?;
    let length = reader.u32()?;
    Ok(Redo {
        partition,
        segment,
        position,
        next_offset,
        bytes: reader.take(length as usize, "bytes")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: Label = Label {
        generation: 3,
        value: 77,
    };

    fn entry(bytes: &[u8]) -> Redo<'_> {
        Redo {
            partition: "t-0",
            segment: 5,
            position: 100,
            next_offset: 9,
            bytes,
        }
    }

    fn file_of(frames: &[Vec<u8>]) -> Vec<u8> {
        [vec![0; FRAMES_START as usize], frames.concat()].concat()
    }

    #[test]
    fn a_torn_last_frame_is_not_corruption() {
        let mut content = file_of(&[b"a", b"b"].map(|bytes| encode_frame(LABEL, &[entry(bytes)])));
        content.pop();
        content.extend([0; 100]);
        let frames = decode_frames(&content, LABEL);
        assert_eq!((frames.entries, frames.corrupt_at), (vec![entry(b"a")], None));
        assert!(!frames.is_shortened);
    }

    #[test]
    fn a_file_that_has_lost_a_later_frame_is_shortened() {
        let frames = [b"a", b"b"].map(|bytes| encode_frame(LABEL, &[entry(bytes)]));
        let content = file_of(&frames);
        for lost_bytes in 1..=frames[1].len() {
            assert!(decode_frames(&content[..content.len() - lost_bytes], LABEL).is_shortened);
        }
    }

    #[test]
    fn every_flipped_bit_before_the_last_frame_is_corruption() {
        let frames = [b"a", b"b"].map(|bytes| encode_frame(LABEL, &[entry(bytes)]));
        for bit in 0..frames[0].len() * 8 {
            let mut content = file_of(&frames);
            content[FRAMES_START as usize + bit / 8] ^= 1 << (bit % 8);
            let found = decode_frames(&content, LABEL);
            assert_eq!((found.entries, found.corrupt_at), (vec![entry(b"b")], Some(512)));
        }
    }

    #[test]
    fn a_frame_inside_a_record_of_an_earlier_generation_is_ignored() {
        let forged = encode_frame(Label { value: 0, ..LABEL }, &[entry(b"forged")]);
        let earlier = encode_frame(Label { generation: 1, ..LABEL }, &[entry(&forged)]);
        assert!(decode_frames(&file_of(&[earlier]), LABEL).entries.is_empty());
    }
}
