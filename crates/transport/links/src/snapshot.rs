//! Protocol-independent snapshot transfer, which can resume after a lost connection.
//!
//! ```text
//!   sender                                                    receiver
//!     ── header, content … ─────────────────────────────────► the connection is lost
//!     ── "\0resume" · u64::MAX · header ────────────────────►
//!     ◄─ rejected: "resume at N" ────────────────────────────
//!     ── "\0resume" · N · header, content from N on, end ───►
//! ```
//!
//! To resume, the sender first opens a stream with the offset `u64::MAX`. The receiver rejects that
//! stream, and reports how many bytes it has. The sender then opens another stream, and continues
//! from that offset.
//!
//! The receiver's [`Sink`](transport::Sink) does not see the interruption, and the final checksum
//! covers the content of all connections.
//!
//! A lost connection can look like the end of its stream. A sender that gives up therefore signals
//! an abort explicitly, by sending a second header.

mod receiving;
mod sending;

use std::time::Duration;

use bytes::{Buf, Bytes};
use transport::UnreadableSnapshot;

pub use self::receiving::IncomingSnapshots;
pub(crate) use self::sending::send;
pub use self::sending::{OutgoingSnapshot, TransferError};

/// The maximum size of one content chunk.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// How long a transfer may make no progress before it is aborted. A receiver with a slow disk can
/// need that long to sync its copy.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The header prefix of a stream that resumes a transfer.
const RESUME_PREFIX: &[u8] = b"\0resume";

/// The offset that a sender uses to query where it should resume.
const UNKNOWN_OFFSET: u64 = u64::MAX;

/// The prefix of the rejection with which the receiver reports the correct offset.
const RESUME_AT: &str = "resume at ";

/// One message of a snapshot transfer: first a header, then any number of content chunks, then the
/// end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// The header that the sender passed to the transport.
    Header(Bytes),
    /// A chunk of content, at most [`CHUNK_BYTES_MAX`] long.
    Content(Bytes),
    /// The last message, with which the receiver verifies that the snapshot is complete.
    End {
        /// The length of the content.
        bytes: u64,
        /// The CRC-32C of the header and the content.
        checksum: u32,
    },
}

pub(crate) fn resume_header(offset: u64, header: &[u8]) -> Bytes {
    [RESUME_PREFIX, &offset.to_le_bytes(), header].concat().into()
}

pub(crate) fn parse_resume_header(header: &[u8]) -> Option<(u64, &[u8])> {
    let mut rest = header.strip_prefix(RESUME_PREFIX)?;
    Some((rest.try_get_u64_le().ok()?, rest))
}

/// The length and checksum of a snapshot so far. The sender and the receiver each compute one.
struct RunningChecksum {
    bytes: u64,
    checksum: u32,
}

impl RunningChecksum {
    fn new(header: &[u8]) -> Self {
        Self { bytes: 0, checksum: crc32c::crc32c(header) }
    }

    fn update(&mut self, content: &[u8]) {
        self.bytes += content.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, content);
    }

    fn verify(&self, bytes: u64, checksum: u32) -> Result<(), UnreadableSnapshot> {
        if (self.bytes, self.checksum) == (bytes, checksum) {
            return Ok(());
        }
        Err(UnreadableSnapshot(format!(
            "the peer sent {bytes} bytes with checksum {checksum:08x}, but {} bytes with checksum \
             {:08x} arrived",
            self.bytes, self.checksum
        )))
    }
}
