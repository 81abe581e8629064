//! An *image* is the content of a view in its engine's own format. Copying one to an engine of the
//! same format costs far less than reading and writing each record.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::Fault;

/// Reads the image of a view.
pub trait ImageReader: Send {
    /// The disk space that the image takes in another engine, approximately.
    fn bytes(&self) -> u64;

    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// A fault if the engine's files cannot be read.
    fn next(&mut self) -> Result<Option<Bytes>, Fault>;
}

/// Stores an image next to an engine's content. Dropping it removes the image, and so does a crash.
/// It must be dropped after any fault, and before its engine.
pub trait ImageWriter: Send {
    /// Verifies and stores the next chunk. The caller must pass all chunks of an [`ImageReader`] in
    /// their order.
    ///
    /// # Errors
    ///
    /// [`Fault::Corrupt`] if the image is damaged, or a fault of the disk. The engine is unchanged.
    fn write(&mut self, chunk: Bytes) -> Result<(), Fault>;

    /// Makes the image durable after its last chunk.
    ///
    /// # Errors
    ///
    /// As [`write`](Self::write).
    fn finish(&mut self) -> Result<(), Fault>;

    /// Replaces the engine's content with the finished image, with the guarantees of
    /// [`Backend::replace`](crate::Backend::replace).
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    fn install(self: Box<Self>) -> Result<(), Fault>;
}
