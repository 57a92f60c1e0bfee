//! Splits a connection's input into frames: a four-byte big-endian size, then that many bytes.
//!
//! Memory grows with the bytes actually received, never with the size that a frame announces. A client that announces
//! 100 MiB and sends nothing uses no memory.

use bytes::BytesMut;

/// Once this many bytes of a partial frame are buffered, the rest is received directly into the session's buffer.
const DIRECT_BYTES_MIN: usize = 16 * 1024;
/// Minimum growth of the session's buffer, unless the frame needs fewer bytes.
const GROWTH_BYTES_MIN: usize = 64 * 1024;

/// Why a frame's size is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The size is negative.
    #[error("a frame declares a negative size ({size})")]
    Negative {
        /// The announced size.
        size: i32,
    },
    /// The size is above `socket.request.max.bytes`.
    #[error("a frame declares {size} bytes; socket.request.max.bytes is {max_bytes}")]
    TooLarge {
        /// The announced size.
        size: i32,
        /// The limit.
        max_bytes: usize,
    },
}

/// A connection's buffered input: complete frames that were not consumed yet, and a partial frame.
#[derive(Debug)]
pub struct FrameReader {
    buffered: BytesMut,
    /// The buffered bytes may be part of a much larger allocation that is shared with other connections.
    shares_allocation: bool,
    frame_max_bytes: usize,
}

impl FrameReader {
    /// Creates a reader that rejects frames larger than `frame_max_bytes`.
    pub fn new(frame_max_bytes: usize) -> Self {
        Self {
            buffered: BytesMut::new(),
            shares_allocation: false,
            frame_max_bytes,
        }
    }

    /// Changes the frame size limit.
    pub fn limit(&mut self, frame_max_bytes: usize) {
        self.frame_max_bytes = frame_max_bytes;
    }

    /// Returns the number of buffered bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered.len()
    }

    /// Appends received bytes. Does not copy if the buffer is empty or `chunk` directly follows it in memory.
    pub fn push(&mut self, chunk: BytesMut) {
        self.buffered.unsplit(chunk);
        self.shares_allocation = true;
    }

    /// Returns whether `buffer` directly follows the buffered bytes in memory and has capacity for the rest of the
    /// partial frame. If so, receiving into it and calling `push` needs no copy.
    pub fn continues_in(&self, buffer: &BytesMut) -> bool {
        let missing = self.missing_bytes();
        let is_adjacent = std::ptr::eq(self.buffered.as_ptr_range().end, buffer.as_ptr());
        is_adjacent && missing > 0 && missing <= buffer.capacity()
    }

    /// Returns the buffer to receive the rest of a large partial frame into, grown by up to `bytes_max` bytes. On
    /// `None`, receive into the buffer that all sessions share.
    pub fn spare(&mut self, bytes_max: usize) -> Option<&mut BytesMut> {
        let size = usize::try_from(self.announced()?).ok()?;
        let missing = (4 + size).checked_sub(self.buffered.len())?;
        if self.buffered.len() < DIRECT_BYTES_MIN || missing == 0 || size > self.frame_max_bytes {
            return None;
        }
        let growth = missing.min(self.buffered.len().max(GROWTH_BYTES_MIN)).min(bytes_max);
        self.buffered.reserve(growth);
        self.shares_allocation = true;
        Some(&mut self.buffered)
    }

    /// Returns the number of bytes that the partial frame still needs, or 0 if there is none.
    pub fn missing_bytes(&self) -> usize {
        let size = self.announced().and_then(|size| usize::try_from(size).ok());
        size.map_or(0, |size| (4 + size).saturating_sub(self.buffered.len()))
    }

    fn announced(&self) -> Option<i32> {
        self.buffered.first_chunk::<4>().map(|size| i32::from_be_bytes(*size))
    }

    /// Returns whether a complete frame is buffered.
    pub fn has_frame(&self) -> bool {
        self.announced()
            .and_then(|size| usize::try_from(size).ok())
            .is_some_and(|size| self.buffered.len() >= 4 + size)
    }

    /// Returns whether `next_frame` would reject the size of the next frame.
    pub fn is_rejected(&self) -> bool {
        self.announced()
            .is_some_and(|size| usize::try_from(size).map_or(true, |size| size > self.frame_max_bytes))
    }

    /// Returns the two bytes at `position` of the next frame (after its size prefix), if they have arrived.
    pub fn peek_i16(&self, position: usize) -> Option<i16> {
        let bytes = self.buffered.get(4 + position..)?.first_chunk::<2>()?;
        Some(i16::from_be_bytes(*bytes))
    }

    /// Returns the next complete frame without its size prefix, or `None` if more bytes are needed.
    pub fn next_frame(&mut self) -> Result<Option<BytesMut>, FrameError> {
        let Some(size) = self.announced() else {
            return Ok(None);
        };
        let Ok(len) = usize::try_from(size) else {
            return Err(FrameError::Negative { size });
        };
        if len > self.frame_max_bytes {
            return Err(FrameError::TooLarge {
                size,
                max_bytes: self.frame_max_bytes,
            });
        }
        if self.buffered.len() < 4 + len {
            return Ok(None);
        }
        let mut frame = self.buffered.split_to(4 + len);
        let _size = frame.split_to(4);
        Ok(Some(frame))
    }

    /// Copies a small or empty remainder out of its receive buffer, because even one byte keeps the whole buffer alive.
    /// Call it when no more bytes will be received directly after the remainder (see `continues_in`).
    pub fn release(&mut self) {
        if self.shares_allocation && self.buffered.len() < DIRECT_BYTES_MIN {
            self.buffered = BytesMut::from(&self.buffered[..]);
            self.shares_allocation = false;
        }
    }

    /// Discards all buffered bytes.
    pub fn clear(&mut self) {
        self.buffered = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Feeds `bytes` to the reader as the I/O runtime does: in chunks of the given sizes, and directly into the
    /// reader's buffer if `spare` returns one.
    fn feed(reader: &mut FrameReader, mut bytes: &[u8], cuts: &[usize]) -> Result<Vec<Vec<u8>>, FrameError> {
        let mut frames = Vec::new();
        let mut cuts = cuts.iter().copied().cycle();
        while !bytes.is_empty() {
            let cut = cuts.next().unwrap_or(1).clamp(1, bytes.len());
            let missing = reader.missing_bytes();
            let taken = if let Some(spare) = reader.spare(1 << 20) {
                let taken = cut.min(missing).min(spare.capacity() - spare.len());
                spare.extend_from_slice(&bytes[..taken]);
                taken
            } else {
                reader.push(BytesMut::from(&bytes[..cut]));
                cut
            };
            bytes = &bytes[taken..];
            while let Some(frame) = reader.next_frame()? {
                frames.push(frame.to_vec());
            }
        }
        Ok(frames)
    }

    fn framed(bodies: &[Vec<u8>]) -> Vec<u8> {
        bodies
            .iter()
            .flat_map(|body| [&(body.len() as u32).to_be_bytes()[..], body].concat())
            .collect()
    }

    #[test]
    fn contiguous_chunks_of_a_frame_are_not_copied() {
        let mut shared = BytesMut::with_capacity(1000);
        let mut reader = FrameReader::new(1000);
        shared.extend_from_slice(&[0, 0, 0, 200]);
        let start = shared.as_ptr();
        reader.push(shared.split());
        assert!(reader.continues_in(&shared));
        assert!(!reader.continues_in(&BytesMut::with_capacity(1000)));
        shared.extend_from_slice(&[7; 200]);
        reader.push(shared.split());
        assert!(!reader.continues_in(&shared), "nothing is missing");
        let frame = reader.next_frame().expect("a good size").expect("a whole frame");
        assert_eq!(&frame[..], [7; 200]);
        assert_eq!(frame.as_ptr(), start.wrapping_add(4));
    }

    #[test]
    fn memory_grows_with_received_bytes_not_with_the_declared_size() {
        let mut reader = FrameReader::new(100 << 20);
        let mut announced = vec![0_u8; 20_000];
        announced[..4].copy_from_slice(&(100_u32 << 20).to_be_bytes());
        reader.push(BytesMut::from(&announced[..]));
        assert_eq!(reader.next_frame(), Ok(None));
        let spare = reader.spare(1 << 20).expect("a large frame is in flight");
        assert!(
            spare.capacity() <= 20_000 + GROWTH_BYTES_MIN + 1,
            "{}",
            spare.capacity()
        );
    }

    #[test]
    fn a_small_remainder_does_not_keep_its_receive_buffer_alive() {
        for rest in [&[][..], &[0, 0, 0, 9, 1]] {
            let mut shared = BytesMut::with_capacity(1000);
            let mut reader = FrameReader::new(1000);
            shared.extend_from_slice(&[0, 0, 0, 1, 7]);
            shared.extend_from_slice(rest);
            reader.push(shared.split());
            assert!(reader.next_frame().is_ok_and(|frame| frame.is_some()));
            assert!(!shared.try_reclaim(1000));
            reader.release();
            assert!(shared.try_reclaim(1000));
            assert_eq!(&reader.buffered[..], rest);
        }
    }

    #[test]
    fn sizes_out_of_range_are_rejected() {
        let rejected = |size: i32| feed(&mut FrameReader::new(1000), &size.to_be_bytes(), &[4]);
        assert_eq!(rejected(-1), Err(FrameError::Negative { size: -1 }));
        assert_eq!(
            rejected(1001),
            Err(FrameError::TooLarge {
                size: 1001,
                max_bytes: 1000
            })
        );
        assert_eq!(rejected(1000), Ok(Vec::new()));
    }

    /// A repeated random pattern of prime length. Generating each byte randomly would dominate the test's run time.
    fn long_body() -> impl Strategy<Value = Vec<u8>> {
        (vec(any::<u8>(), 251), 120..800_usize).prop_map(|(pattern, times)| pattern.repeat(times))
    }

    proptest! {
        #[test]
        fn any_split_gives_the_same_frames(
            bodies in vec(prop_oneof![vec(any::<u8>(), 0..50), long_body()], 0..6),
            cuts in vec(prop_oneof![1..10_usize, 1000..100_000_usize], 1..8),
        ) {
            let mut reader = FrameReader::new(1 << 20);
            prop_assert_eq!(feed(&mut reader, &framed(&bodies), &cuts), Ok(bodies));
            prop_assert_eq!(reader.buffered_bytes(), 0);
        }
    }
}
