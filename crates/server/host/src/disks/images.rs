//! Sends and receives snapshots as *images*, which are copies of the engine's files. Members with
//! the same engine use images instead of key-value records, so that the receiver writes the data
//! only once, as it arrives.
//!
//! ```text
//!   header    "\0image" · format · 0 · size u64 LE · the node's header
//!   content   the encoding of a record snapshot, with one record for each chunk of the image
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Fault, ImageReader, Records, Table};
use bytes::{Buf, Bytes};
use hosting::{ChunkReader, SnapshotDecoder, Spool};
use machine::Snapshot;
use node::SpoolTicket;
use parking_lot::Mutex;
use state::Published;
use tracing::warn;
use transport::{Source, UnreadableSnapshot};

use super::SharedStores;
use super::space::FreeSpace;

/// The prefix of an image's header. No Raft message begins with these bytes.
const MAGIC: &[u8] = b"\0image";

/// The pseudo-table of the records that carry the image's chunks.
const CHUNKS: Table = Table { id: 0, name: "image" };

/// How long new transfers fall back to records after an image has failed. This covers many retries.
const FALLBACK_TIME: Duration = Duration::from_secs(600);

/// Sends and receives images.
pub(crate) struct ImageSnapshots {
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) spool: Arc<Spool>,
    pub(crate) stores: Arc<SharedStores>,
    /// When an image transfer last failed. A record snapshot may still succeed, because it skips
    /// the unused regions of the files.
    pub(crate) failed_at: Mutex<Option<Instant>>,
}

impl ImageSnapshots {
    pub(crate) fn is_image(header: &[u8]) -> bool {
        header.starts_with(MAGIC)
    }

    /// Returns the image format that this member sends and accepts; `None` if the engine has none,
    /// or if an image has failed recently.
    pub(crate) fn format(&self) -> Option<&'static str> {
        let format = self.stores.with(|open| open.backend.image_format())?;
        format.filter(|_| self.failed_at.lock().is_none_or(|at| at.elapsed() >= FALLBACK_TIME))
    }

    /// Returns the header and content of an image of `state`; `None` if this member cannot produce
    /// the format that the peer accepts.
    pub(crate) fn export(
        self: &Arc<Self>,
        state: &Published,
        header: &[u8],
        accepted_format: &str,
    ) -> Option<(Bytes, Snapshot)> {
        let format = self.format().filter(|format| *format == accepted_format)?;
        let reader = state.snapshot.view().read_image()?;
        let header = encode_header(format, reader.bytes(), header);
        Some((header, Box::new(ImageChunks { reader, images: Arc::clone(self) })))
    }

    /// Verifies an incoming image, and stores it next to the engine's current files. Returns the
    /// header for the node, and the ticket that identifies the snapshot in the spool.
    pub(crate) fn receive(
        &self,
        header: &Bytes,
        source: &mut dyn Source,
    ) -> Result<(Bytes, SpoolTicket), UnreadableSnapshot> {
        let (image_bytes, node_header) = decode_header(self.format(), header)?;
        self.check_space(image_bytes)?;
        let ticket = self.spool.reserve().map_err(rejected)?;
        self.store(source).inspect_err(|_| {
            self.stores.discard_image();
            self.spool.discard(ticket);
        })?;
        Ok((header.slice_ref(node_header), ticket))
    }

    fn store(&self, source: &mut dyn Source) -> Result<(), UnreadableSnapshot> {
        let check_result = |result: Option<Result<(), Fault>>| {
            let result = result.ok_or_else(|| rejected("the member has stopped"))?;
            result.inspect_err(|fault| self.fall_back_to_records(fault)).map_err(rejected)
        };
        check_result(self.stores.begin_image())?;
        let mut chunks =
            SnapshotDecoder::new("the snapshot".into(), ChunkReader::new(source), &[CHUNKS]);
        let unreadable = |fault: Fault| match fault {
            // The decoder also reports a lost connection as `Corrupt`. Return only the text, so
            // that the error does not claim that data is damaged.
            Fault::Corrupt { what, .. } => UnreadableSnapshot(what),
            fault => rejected(fault),
        };
        while let Some((_, _, chunk)) = chunks.next().map_err(unreadable)? {
            self.check_space(chunk.len() as u64)?;
            check_result(self.stores.with_image(|image| image.write(chunk)))?;
        }
        // The transport verifies the header only when the source is read to its end.
        if source.next()?.is_some() {
            return Err(rejected("there is data after the snapshot's end"));
        }
        check_result(self.stores.with_image(|image| image.finish()))
    }

    fn check_space(&self, needed: u64) -> Result<(), UnreadableSnapshot> {
        let missing_bytes = needed.saturating_sub(self.free_space.bytes_for_image());
        if missing_bytes == 0 {
            return Ok(());
        }
        let missing_bytes = go::format_size(missing_bytes);
        Err(rejected(format!(
            "no storage space; free at least {missing_bytes} on the receiver's disk"
        )))
    }

    fn fall_back_to_records(&self, fault: &Fault) {
        if !matches!(fault, Fault::Full { .. }) {
            warn!("error" = %fault, "failed to copy an engine's files; falling back to records");
            *self.failed_at.lock() = Some(Instant::now());
        }
    }
}

pub(crate) fn encode_header(format: &str, image_bytes: u64, node_header: &[u8]) -> Bytes {
    [&header_prefix(format), &image_bytes.to_le_bytes()[..], node_header].concat().into()
}

/// Returns the size of the image, and the node's header.
pub(crate) fn decode_header<'a>(
    accepted_format: Option<&str>,
    header: &'a [u8],
) -> Result<(u64, &'a [u8]), UnreadableSnapshot> {
    let rest = accepted_format.and_then(|format| header.strip_prefix(&header_prefix(format)[..]));
    let mut rest = rest.ok_or_else(|| rejected("this engine does not accept its format"))?;
    Ok((rest.try_get_u64_le().map_err(rejected)?, rest))
}

fn header_prefix(format: &str) -> Vec<u8> {
    [MAGIC, format.as_bytes(), &[0]].concat()
}

fn rejected(reason: impl ToString) -> UnreadableSnapshot {
    UnreadableSnapshot(reason.to_string())
}

/// Yields the chunks of an image as records, so that they are sent like any other snapshot.
struct ImageChunks {
    reader: Box<dyn ImageReader>,
    images: Arc<ImageSnapshots>,
}

impl Records for ImageChunks {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        let chunk =
            self.reader.next().inspect_err(|fault| self.images.fall_back_to_records(fault))?;
        Ok(chunk.map(|chunk| (CHUNKS, Bytes::new(), chunk)))
    }
}
