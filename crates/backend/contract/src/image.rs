//! Physical copies of an engine's data.
//!
//! An *image* is the content of a read view in the engine's own on-disk format. Copying an image to
//! an engine with the same format is much cheaper than reading and writing each record.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::Fault;

/// Reads the image of a view, one chunk at a time.
pub trait ImageReader: Send {
    /// Returns the approximate disk space that the image needs in the receiving engine.
    fn bytes(&self) -> u64;

    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Returns a fault if the engine's files cannot be read.
    fn next(&mut self) -> Result<Option<Bytes>, Fault>;
}

/// Stages an image on disk without affecting the engine's current content. The staged image is
/// discarded on drop or after a crash. The writer must be dropped after any fault, and before its
/// engine.
pub trait ImageWriter: Send {
    /// Verifies and stores the next chunk. The caller must pass all chunks from an [`ImageReader`],
    /// in order.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Corrupt`] if the image is corrupt, or another fault on a disk error. The
    /// engine's content is unchanged.
    fn write(&mut self, chunk: Bytes) -> Result<(), Fault>;

    /// Makes the image durable. Call this after the last chunk.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    fn finish(&mut self) -> Result<(), Fault>;

    /// Replaces the engine's content with the finished image, with the guarantees of
    /// [`Backend::replace`](crate::Backend::replace).
    ///
    /// # Errors
    ///
    /// Returns a fault if the engine fails to switch to the image.
    fn install(self: Box<Self>) -> Result<(), Fault>;
}
