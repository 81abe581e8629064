//! Exposes the header of a snapshot that consists of the engine's files to the `fuzz` crate.

use bytes::Bytes;

use crate::disks::images::{decode_header, encode_header};

/// Decodes a header, and encodes it again. Returns `None` if a member whose engine has this image
/// format rejects it.
#[must_use]
pub fn reencode_image_header(format: &str, header: &[u8]) -> Option<Bytes> {
    let (image_bytes, node_header) = decode_header(Some(format), header).ok()?;
    Some(encode_header(format, image_bytes, node_header))
}
