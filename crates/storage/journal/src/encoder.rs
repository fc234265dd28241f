//! Assembles frames into a single write.

use std::io::{self, IoSlice};
use std::ops::Range;

use bytes::Bytes;
use quipu_disk::{DiskFile, PAGE_BYTES, PageBuffer};

use crate::frame::{ALIGNMENT, FrameMeta, Header};
use crate::limits::{BATCH_BYTES_MAX, SHARED_PAYLOAD_BYTES_MIN};
use crate::width::to_u64;
use crate::{JournalPosition, Payload};

/// Maximum size of the page buffer that is kept between writes. It fits a full write.
const PAGE_BUFFER_BYTES_MAX: usize = BATCH_BYTES_MAX + (2 << 20);

/// Collects frames. Headers and small payloads are copied into one buffer, and large payloads are
/// referenced in place.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    buffer: Vec<u8>,
    pieces: Vec<Piece>,
    /// Start of the part of `buffer` that no piece refers to yet.
    next_piece_start: usize,
    bytes: u64,
    frames: usize,
    /// The buffer in which a write is assembled.
    pages: PageBuffer,
    /// The already written part of the page in which the next write begins.
    last_page: Vec<u8>,
}

#[derive(Debug)]
enum Piece {
    Buffered(Range<usize>),
    Shared(Bytes),
}

impl Encoder {
    /// Continues in an existing file. `page` is the already written part of the page in which the
    /// next write begins.
    pub(crate) fn resume(&mut self, page: Vec<u8>) {
        self.last_page = page;
    }

    /// Bytes collected.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Frames collected.
    pub(crate) fn frames(&self) -> usize {
        self.frames
    }

    /// Adds a frame that will be written at `position`.
    pub(crate) fn push(
        &mut self,
        meta: FrameMeta,
        payload: &Payload,
        position: JournalPosition,
        durable_end: u64,
    ) {
        let header = Header::new(meta, position, durable_end, payload);
        self.buffer.extend_from_slice(&header.encode());
        if payload.len() >= SHARED_PAYLOAD_BYTES_MIN {
            self.push_buffered_piece();
            self.pieces.push(Piece::Shared(Bytes::clone(payload)));
        } else {
            self.buffer.extend_from_slice(payload);
        }

        let padding = payload.len().next_multiple_of(ALIGNMENT) - payload.len();
        self.buffer.resize(self.buffer.len() + padding, 0);
        self.bytes += header.end() - position.byte;
        self.frames += 1;
    }

    /// Writes all collected frames at `at` and clears them. Only whole pages are written, so that
    /// the operating system need not read or cache them. The existing content of the first page is
    /// rewritten, and the last page is padded with zeros.
    ///
    /// Writes to one file must be contiguous. A write with `at` 0 begins the next file.
    pub(crate) fn write(&mut self, file: &dyn DiskFile, at: u64) -> io::Result<()> {
        let page_bytes = to_u64(PAGE_BYTES);
        let page_prefix_bytes =
            usize::try_from(at % page_bytes).expect("the remainder is less than a page");
        self.last_page.truncate(page_prefix_bytes);
        assert_eq!(self.last_page.len(), page_prefix_bytes, "writes must be contiguous");

        self.push_buffered_piece();
        self.pages.clear(PAGE_BUFFER_BYTES_MAX);
        self.pages.extend_from_slice(&self.last_page);
        let frame_bytes =
            usize::try_from(self.bytes).expect("the size of data in memory fits in usize");
        self.pages.reserve(frame_bytes + PAGE_BYTES);
        for piece in &self.pieces {
            match piece {
                Piece::Buffered(range) => self.pages.extend_from_slice(&self.buffer[range.clone()]),
                Piece::Shared(payload) => self.pages.extend_from_slice(payload),
            }
        }

        let end = page_prefix_bytes + frame_bytes;
        assert_eq!(
            self.pages.as_slice().len(),
            end,
            "the assembled write has exactly the size of its frames"
        );

        self.last_page.clear();
        self.last_page.extend_from_slice(&self.pages.as_slice()[end - end % PAGE_BYTES..]);
        self.pages.fill_page();
        let result = file.write_pages(&[IoSlice::new(self.pages.as_slice())], at - at % page_bytes);
        self.clear();
        result
    }

    fn clear(&mut self) {
        const BUFFER_BYTES_MAX: usize = 1 << 20;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        self.pieces.clear();
        self.next_piece_start = 0;
        self.bytes = 0;
        self.frames = 0;
    }

    fn push_buffered_piece(&mut self) {
        if self.next_piece_start < self.buffer.len() {
            self.pieces.push(Piece::Buffered(self.next_piece_start..self.buffer.len()));
            self.next_piece_start = self.buffer.len();
        }
    }
}
