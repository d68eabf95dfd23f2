//! The framing and checksums of messages between nodes.
//!
//! A frame is the payload's length (4 bytes), its CRC32C (4 bytes) and the payload. Both numbers are little-endian. The
//! length is checked before any memory is allocated for the payload, so a bogus length costs nothing.

use bytes::{BufMut, BytesMut};

/// The maximum payload on an established link. The largest message has Raft's 1 MiB of entries and one more entry,
/// which is below ZooKeeper's request limit.
pub(crate) const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The size of a frame's header.
pub(crate) const HEADER_BYTES: usize = 8;
const _: () = assert!(FRAME_BYTES_MAX < u32::MAX as usize);

/// Why a frame could not be read. The connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    /// The connection ended, within a frame or between two.
    #[error("connection ended: {0}")]
    Ended(#[from] std::io::Error),
    /// The length exceeds the limit.
    #[error("frame too large: bytes={bytes} limit={limit}")]
    TooLarge {
        /// The length in the header.
        bytes: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The payload does not match its checksum.
    #[error("frame damaged: crc found={found:08x} computed={computed:08x}")]
    Damaged {
        /// The checksum in the header.
        found: u32,
        /// The checksum of the payload.
        computed: u32,
    },
}

impl FrameError {
    /// Whether the other side sent invalid data, as opposed to the connection having ended.
    pub(crate) fn is_bad_frame(&self) -> bool {
        match self {
            Self::Ended(_) => false,
            Self::TooLarge { .. } | Self::Damaged { .. } => true,
        }
    }
}

/// Appends the frame of `payload` to `buffer`.
///
/// # Panics
/// If the payload is larger than [`FRAME_BYTES_MAX`].
pub(crate) fn put_frame(buffer: &mut BytesMut, payload: &[u8]) {
    assert!(payload.len() <= FRAME_BYTES_MAX, "a frame is checked before it is queued: {}", payload.len());
    buffer.reserve(HEADER_BYTES + payload.len());
    buffer.put_u32_le(u32::try_from(payload.len()).expect("bounded by the assertion above"));
    buffer.put_u32_le(crc32c::crc32c(payload));
    buffer.put_slice(payload);
}

/// A frame's header, whose length has been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    bytes: usize,
    crc: u32,
}

impl Header {
    /// Parses a header, and rejects a payload of more than `limit` bytes.
    pub(crate) fn parse(header: [u8; HEADER_BYTES], limit: usize) -> Result<Self, FrameError> {
        let [b0, b1, b2, b3, c0, c1, c2, c3] = header;
        let bytes = u32::from_le_bytes([b0, b1, b2, b3]) as usize;
        if bytes > limit {
            return Err(FrameError::TooLarge { bytes, limit });
        }
        Ok(Self { bytes, crc: u32::from_le_bytes([c0, c1, c2, c3]) })
    }

    /// The payload's length.
    pub(crate) fn payload_bytes(self) -> usize {
        self.bytes
    }

    /// Verifies the payload's checksum.
    pub(crate) fn check(self, payload: &[u8]) -> Result<(), FrameError> {
        let found = self.crc;
        let computed = crc32c::crc32c(payload);
        if found != computed {
            return Err(FrameError::Damaged { found, computed });
        }
        Ok(())
    }
}
