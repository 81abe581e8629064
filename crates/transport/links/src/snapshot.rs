//! Sends and receives snapshots, and resumes them after a broken connection.
//!
//! ```text
//!   sender                                                    receiver
//!     ── header, content … ─────────────────────────────────► the connection breaks
//!     ── "\0resume" · u64::MAX · header ────────────────────►
//!     ◄─ rejected: "resume at N" ────────────────────────────
//!     ── "\0resume" · N · header, content from N on, end ───►
//! ```
//!
//! The receiver's sink reads one uninterrupted source. The checksum at the end covers the content
//! of all connections. Releases up to 0.1.4 reject the second stream because it has no content.
//!
//! A broken connection can look like the end of its stream. A sender that gives up therefore sends
//! a second header.

mod receiving;
mod sending;

use std::time::Duration;

use bytes::{Buf, Bytes};
use transport::UnreadableSnapshot;

pub use self::receiving::IncomingSnapshots;
pub(crate) use self::sending::send;
pub use self::sending::{OutgoingSnapshot, TransferError};

/// The most content in one piece.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// How long a transfer may make no progress before it is aborted. A receiver with a slow disk may
/// need that long to make its copy durable.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Begins the header of a stream that resumes a transfer.
const RESUME_PREFIX: &[u8] = b"\0resume";

/// The offset with which a sender asks where to resume.
const UNKNOWN_OFFSET: u64 = u64::MAX;

/// Begins the receiver's response to a wrong offset.
const RESUME_AT: &str = "resume at ";

/// One message of a snapshot. The order is a header, then content, then the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// The header that the sender passed to the transport.
    Header(Bytes),
    /// At most [`CHUNK_BYTES_MAX`] of the content.
    Content(Bytes),
    /// The end, with which the receiver checks that the snapshot is whole.
    End {
        /// The length of the content.
        bytes: u64,
        /// CRC-32C of header and content.
        checksum: u32,
    },
}

fn resume_header(offset: u64, header: &[u8]) -> Bytes {
    [RESUME_PREFIX, &offset.to_le_bytes(), header].concat().into()
}

fn parse_resume_header(header: &[u8]) -> Option<(u64, &[u8])> {
    let mut rest = header.strip_prefix(RESUME_PREFIX)?;
    Some((rest.try_get_u64_le().ok()?, rest))
}

/// The length and checksum of a snapshot, computed by sender and receiver.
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
