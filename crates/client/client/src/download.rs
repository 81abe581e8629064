//! Downloads a snapshot, and verifies its trailing SHA-256 digest.

use std::io::{self, Write};

use bolt::digest::{self, Hasher};

use crate::error::Error;
use crate::maintenance::Snapshot;

/// The progress of a snapshot download.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Download {
    /// The number of bytes that have been written.
    pub bytes: u64,
    /// The number of bytes of the database that the member has not sent yet.
    pub remaining_bytes: u64,
    /// The storage version of the member, such as `3.7.0`. It is empty before etcd 3.6.
    pub version: String,
}

/// Why a download failed. Any bytes already written are not a valid snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DownloadError {
    /// The member rejected the request, or the stream broke.
    #[error("could not write snapshot: {0}")]
    Receive(Error),
    /// Writing to the output failed.
    #[error("could not write snapshot: {0}")]
    Write(io::Error),
    /// The stream ended after this many bytes, without a SHA-256 digest.
    #[error("sha256 checksum not found [bytes: {0}]")]
    NoDigest(u64),
    /// The stream, of this many bytes, does not match its SHA-256 digest.
    #[error("sha256 checksum differs [bytes: {0}]")]
    WrongDigest(u64),
}

impl Snapshot {
    /// Writes the database and its SHA-256 to `out`, and calls `progress` after each chunk. The
    /// writes block the calling task.
    ///
    /// # Errors
    ///
    /// Fails unless the whole snapshot was written and matches its digest.
    pub async fn download(
        mut self,
        mut out: impl Write,
        mut progress: impl FnMut(&Download),
    ) -> Result<Download, DownloadError> {
        let mut download = Download::default();
        let mut verifier = DigestVerifier::default();
        while let Some(chunk) = self.next().await.map_err(DownloadError::Receive)? {
            out.write_all(&chunk.blob).map_err(DownloadError::Write)?;
            verifier.update(&chunk.blob);
            if download.bytes == 0 {
                download.version = chunk.version;
            }
            download.bytes += chunk.blob.len() as u64;
            download.remaining_bytes = chunk.remaining_bytes;
            progress(&download);
        }
        verifier.finish(download.bytes)?;
        out.flush().map_err(DownloadError::Write)?;
        Ok(download)
    }
}

#[derive(Default)]
struct DigestVerifier {
    hasher: Hasher,
    /// The last bytes received. They are not hashed yet, because they may be the digest.
    tail: Vec<u8>,
}

impl DigestVerifier {
    fn update(&mut self, chunk: &[u8]) {
        self.tail.extend_from_slice(chunk);
        let hashable_len = self.tail.len().saturating_sub(digest::BYTES);
        self.hasher.update(self.tail.drain(..hashable_len).as_slice());
    }

    fn finish(self, bytes: u64) -> Result<(), DownloadError> {
        if !digest::is_present(bytes) {
            return Err(DownloadError::NoDigest(bytes));
        }
        if self.tail != self.hasher.finish() {
            return Err(DownloadError::WrongDigest(bytes));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    //! Tests of complete, truncated and corrupted streams.

    use super::*;

    #[test]
    fn the_digest_is_verified_in_chunks_of_any_size() {
        let mut hasher = Hasher::new();
        hasher.update(&[7; 1024]);
        let good = [&[7; 1024][..], &hasher.finish()].concat();
        for size in [1, 31, 512, 1040, 2000] {
            let verify = |stream: &[u8]| {
                let mut verifier = DigestVerifier::default();
                stream.chunks(size).for_each(|chunk| verifier.update(chunk));
                verifier.finish(stream.len() as u64)
            };
            verify(&good).unwrap();
            assert!(matches!(verify(&good[..1024]), Err(DownloadError::NoDigest(1024))));
            assert!(matches!(verify(&good[512..]), Err(DownloadError::WrongDigest(544))));
        }
    }
}
