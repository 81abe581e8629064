//! Exposes the header of a resumed snapshot transfer to the `fuzz` crate.

use bytes::Bytes;

use crate::snapshot::{parse_resume_header, resume_header};

/// Decodes a header, and encodes it again. Returns `None` if it does not resume a transfer.
#[must_use]
pub fn reencode_resume_header(header: &[u8]) -> Option<Bytes> {
    parse_resume_header(header).map(|(offset, original)| resume_header(offset, original))
}
