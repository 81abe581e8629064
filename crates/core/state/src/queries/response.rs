//! Limits the size of the records in the response to a transaction or a delete.
//!
//! A short request can ask for the whole keyspace many times over. So only the member on which the
//! caller is waiting reads these records, and it stops at a limit. Reading changes nothing, so the
//! state stays the same on all members.

use backend::Fault;
use bytes::Bytes;
use mvcc::{Reader, SupersededVersion};
use proto::etcdserverpb::RangeRequest;
use proto::spliced::RangeResponse;
use units::Revision;

use crate::queries::range::range_within;
use crate::refusal::Refusal;

/// The maximum size of the records in the response to a transaction or a delete. The response is
/// copied once when it is encoded, and must then still fit into a member with 1 GiB of memory.
/// Tests use a small value, so that they reach it.
pub const RESPONSE_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 256 << 20 };

/// The memory overhead of each `prev_kv` record: its allocation, and its slot in a vector that may
/// be half empty.
pub(crate) const PREV_KV_OVERHEAD: usize = 96;

/// An upper bound on the memory of `prev_kv` records, per byte of the store's size. The factor is
/// enough because the store's size includes at least a third of [`PREV_KV_OVERHEAD`] for each
/// version.
pub(crate) const PREV_KV_FACTOR: u64 = 3;

/// Reads the records for the response to one request, within the size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseCollector {
    /// Records are being read. The number is their total size so far.
    Collecting(usize),
    /// The limit was exceeded, so no further records are read.
    TooLarge,
    /// No caller is waiting, so no records are read.
    NotAwaited,
}

impl ResponseCollector {
    /// Creates a collector for at most `bytes_max` bytes, by counting the remainder of
    /// [`RESPONSE_BYTES_MAX`] as already used.
    pub(crate) fn with_limit(bytes_max: usize) -> Self {
        Self::Collecting(RESPONSE_BYTES_MAX.saturating_sub(bytes_max))
    }

    /// Reads a range. The response is empty if records are not being collected, but the revision is
    /// still checked.
    pub(crate) fn range(
        &mut self,
        reader: &Reader<'_>,
        request: &RangeRequest,
    ) -> Result<Result<RangeResponse, Refusal>, Fault> {
        let revision = match reader.resolve(Revision(request.revision)) {
            Ok(revision) => revision,
            Err(refused) => return Ok(Err(refused.into())),
        };
        let Self::Collecting(bytes) = *self else { return Ok(Ok(RangeResponse::default())) };
        assert!(
            bytes <= RESPONSE_BYTES_MAX,
            "the collector must stop at its size limit, but has {bytes} bytes"
        );
        let response = range_within(reader, request, revision, RESPONSE_BYTES_MAX - bytes)?;
        match &response {
            Some(response) => self.add_bytes(response.kvs.encoded_len()),
            None => *self = Self::TooLarge,
        }
        Ok(Ok(response.unwrap_or_default()))
    }

    /// Reads the record of a version that was just overwritten or deleted. Returns `None` if
    /// records are not being collected. The version still exists, because only a compaction removes
    /// versions.
    pub(crate) fn prev_kv(
        &mut self,
        reader: &Reader<'_>,
        version: &SupersededVersion,
    ) -> Result<Option<Bytes>, Fault> {
        if !matches!(self, Self::Collecting(_)) {
            return Ok(None);
        }
        let record = reader.record(version)?.bytes;
        self.add_bytes(PREV_KV_OVERHEAD + record.len());
        Ok(Some(record))
    }

    fn add_bytes(&mut self, added: usize) {
        if let Self::Collecting(bytes) = self {
            *bytes += added;
            if *bytes > RESPONSE_BYTES_MAX {
                *self = Self::TooLarge;
            }
        }
    }
}
