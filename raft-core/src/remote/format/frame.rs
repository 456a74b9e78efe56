//! Framing of a byte stream: length, checksum, body.
//!
//! Invariant: the length is checked against the limit before any of the body is buffered. Memory grows only as bytes
//! arrive, apart from a small reserve.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The length and the checksum before each body.
pub const FRAME_HEADER_BYTES: usize = 8;

/// Bodies up to this size are copied out of the read buffer. Larger ones are sliced from it.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// Maximum capacity that is reserved for the rest of a large frame, so that a snapshot chunk is not moved as it
/// grows. Small frames arrive together, and the buffer grows for them anyway.
pub const ROOM_BYTES_MAX: usize = 512 << 10;

/// The stream contains an invalid frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the length limit.
    #[error("a frame of {found} bytes exceeds the limit of {limit}")]
    TooLong {
        /// The length of the frame.
        found: u64,
        /// The limit.
        limit: u64,
    },
    /// The frame was corrupted in transit.
    #[error("a frame has crc {found:#010x}, expected {expected:#010x}")]
    Checksum {
        /// The checksum of the received body.
        expected: u32,
        /// The checksum in the header.
        found: u32,
    },
}

/// Returns the length of the body of the first frame in a stream; `None` if it has not arrived yet.
pub fn first_length(stream: &[u8]) -> Option<u32> {
    stream.get(..4).map(|mut length| length.get_u32_le())
}

/// Removes the next frame from the buffer and returns its body, which may have up to `limit` bytes. Returns `None` while the frame
/// is incomplete.
///
/// # Errors
///
/// If the frame is too long or damaged.
pub fn take_frame(buffer: &mut BytesMut, limit: u64) -> Result<Option<Bytes>, FrameError> {
    let Some(mut header) = buffer.get(..FRAME_HEADER_BYTES) else {
        return Ok(None);
    };
    let length = header.get_u32_le();
    let found = header.get_u32_le();
    if u64::from(length) > limit {
        return Err(FrameError::TooLong {
            found: length.into(),
            limit,
        });
    }

    let whole = FRAME_HEADER_BYTES + length as usize;
    if buffer.len() < whole {
        if length as usize > COPIED_BYTES_MAX {
            buffer.reserve((whole - buffer.len()).min(ROOM_BYTES_MAX));
        }
        return Ok(None);
    }

    let body = if length as usize <= COPIED_BYTES_MAX {
        // A slice would keep the whole read buffer in memory for as long as any entry in it exists.
        let body = Bytes::copy_from_slice(&buffer[FRAME_HEADER_BYTES..whole]);
        buffer.advance(whole);
        body
    } else {
        let mut frame = buffer.split_to(whole);
        frame.advance(FRAME_HEADER_BYTES);
        frame.freeze()
    };

    let expected = crc32fast::hash(&body);
    if found != expected {
        return Err(FrameError::Checksum { expected, found });
    }
    Ok(Some(body))
}

/// Returns a frame with the body that `put` appends.
pub fn frame(put: impl FnOnce(&mut BytesMut)) -> BytesMut {
    let mut frame = BytesMut::new();
    put_frame(&mut frame, put);
    frame
}

/// Appends a frame with the body that `put` appends.
pub(crate) fn put_frame(out: &mut BytesMut, put: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    // The header is filled in afterwards, when the body is known.
    out.put_bytes(0, FRAME_HEADER_BYTES);
    put(out);
    let (header, body) = out[start..].split_at_mut(FRAME_HEADER_BYTES);
    let length = u32::try_from(body.len());
    let length = length.unwrap_or_else(|_| unreachable!("messages are shorter than 4 GiB"));
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
}
