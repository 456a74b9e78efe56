//! The unsent frames of a connection.

use bytes::{Buf, BytesMut};

use super::frame::{FRAME_HEADER_BYTES, first_length};

/// The largest buffer that is kept for later.
const KEPT_BYTES: usize = 64 << 10;

/// The output of a connection. It knows where a frame ends, so that unsent frames can be dropped without damage to the stream.
#[derive(Debug, Default)]
pub(crate) struct SendBuffer {
    pub(crate) bytes: BytesMut,
    /// The unsent bytes of the first frame, if a part of it was sent.
    begun: usize,
    /// Whether the buffer has grown beyond what is kept. Its capacity does not count the part that was sent.
    is_large: bool,
}

impl SendBuffer {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Removes bytes that were written, and notes how much is left of a frame in which they end. Frees a large buffer once it is empty.
    pub(crate) fn advance(&mut self, written: usize) {
        if self.bytes.capacity() > KEPT_BYTES {
            self.is_large = true;
        }

        // Step from frame to frame: only its header tells where each ends.
        let mut left = written.min(self.len());
        while left > 0 {
            if self.begun == 0 {
                let length = first_length(&self.bytes).map_or(0, |length| length as usize);
                // Refusals in other protocols have no frames.
                self.begun = length.saturating_add(FRAME_HEADER_BYTES).min(self.len());
            }
            let step = left.min(self.begun);
            self.bytes.advance(step);
            self.begun -= step;
            left -= step;
        }

        if self.is_empty() && self.is_large {
            *self = Self::default();
        }
    }

    /// Releases all frames but one that was sent in part.
    /// A port does so before it refuses a client for its memory.
    pub(crate) fn drop_whole_frames(&mut self) {
        self.bytes = BytesMut::from(&self.bytes[..self.begun]);
    }
}
