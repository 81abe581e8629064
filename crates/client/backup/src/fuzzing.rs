//! Lets the fuzz targets encode and decode a manifest, the JSON file that describes one backup.

use crate::manifest::Manifest;

/// Encodes a manifest file, including its checksum.
pub fn encode(manifest: &Manifest) -> Vec<u8> {
    manifest.encode()
}

/// Decodes a manifest file.
pub fn decode(bytes: &[u8]) -> Result<Manifest, impl std::error::Error + use<>> {
    Manifest::decode(bytes)
}
