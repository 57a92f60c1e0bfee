//! A session's output queue: buffers interleaved with file ranges.

use std::collections::VecDeque;

use crate::partition::FileSlice;

/// A part of the output.
#[derive(Debug)]
pub enum Chunk {
    /// Bytes in memory.
    Bytes(Vec<u8>),
    /// A range of a segment file, which stays open until the range is sent.
    File(FileSlice),
}

impl Chunk {
    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::File(slice) => slice.len,
        }
    }

    /// Returns whether the chunk is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A queue of chunks, the first of which may be partially sent.
#[derive(Debug, Default)]
pub struct Output {
    chunks: VecDeque<Chunk>,
    sent_of_first: usize,
    left_bytes: usize,
}

impl Output {
    /// Appends a chunk.
    pub fn push(&mut self, chunk: Chunk) {
        if !chunk.is_empty() {
            self.left_bytes += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Returns the number of unsent bytes.
    pub fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// Returns whether everything was sent.
    pub fn is_empty(&self) -> bool {
        self.left_bytes == 0
    }

    /// Returns the pending chunks in order, each with the number of bytes already sent (0 for all but the first).
    pub fn pending(&self) -> impl Iterator<Item = (&Chunk, usize)> {
        self.chunks
            .iter()
            .enumerate()
            .map(|(i, chunk)| (chunk, if i == 0 { self.sent_of_first } else { 0 }))
    }

    /// Marks the next `bytes` as sent and releases the finished chunks.
    pub fn sent(&mut self, bytes: usize) {
        assert!(bytes <= self.left_bytes, "more bytes were sent than were queued");
        self.left_bytes -= bytes;
        self.sent_of_first += bytes;
        while let Some(first) = self.chunks.front()
            && self.sent_of_first >= first.len()
        {
            self.sent_of_first -= first.len();
            self.chunks.pop_front();
        }
    }
}
