//! The format of manifests, for fuzzing.

use crate::manifest::Manifest;

/// The contents of a manifest's file, with its checksum.
pub fn encode(manifest: &Manifest) -> Vec<u8> {
    manifest.encode()
}

/// Reads the contents of a manifest's file.
pub fn decode(bytes: &[u8]) -> Result<Manifest, impl std::error::Error + use<>> {
    Manifest::decode(bytes)
}
