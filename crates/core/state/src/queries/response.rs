//! The limit for the records in the answer to a transaction or a deletion.
//!
//! A short request can ask for the whole keyspace many times. So only the member whose caller waits
//! reads these records, and it stops at a limit. Reading changes nothing, so the state is the same
//! on all members.

use backend::Fault;
use bytes::Bytes;
use mvcc::{Reader, SupersededVersion};
use proto::etcdserverpb::RangeRequest;
use proto::spliced::RangeResponse;
use units::Revision;

use crate::queries::range::range_within;
use crate::refusal::Refusal;

/// The most bytes of records in the answer to a transaction or a deletion. The answer is copied
/// once when it is encoded, so it fits into a member with 1 GiB of memory. Small in tests, so that
/// it is reached there.
pub const RESPONSE_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 256 << 20 };

/// The memory of a previous version besides its bytes: its place in a vector that may be half
/// empty, and its allocation.
pub(crate) const PREV_KV_OVERHEAD: usize = 96;

/// The most bytes of previous versions in an answer for each byte of the store's size. That size
/// counts at least a third of [`PREV_KV_OVERHEAD`] for each version.
pub(crate) const PREV_KV_FACTOR: u64 = 3;

/// Reads the records for the answer to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseCollector {
    /// The records so far take this many bytes.
    Collecting(usize),
    /// The limit is exceeded, so no further records are read.
    TooLarge,
    /// No caller waits, so no records are read.
    NotAwaited,
}

impl ResponseCollector {
    /// Collects at most this many bytes. The others up to the limit count as used.
    pub(crate) fn with_limit(bytes_max: usize) -> Self {
        Self::Collecting(RESPONSE_BYTES_MAX.saturating_sub(bytes_max))
    }

    /// Answers a range. The result is empty if records are not read.
    pub(crate) fn range(
        &mut self,
        reader: &Reader<'_>,
        request: &RangeRequest,
    ) -> Result<Result<RangeResponse, Refusal>, Fault> {
        let at = match reader.resolve(Revision(request.revision)) {
            Ok(at) => at,
            Err(refused) => return Ok(Err(refused.into())),
        };
        let Self::Collecting(bytes) = *self else { return Ok(Ok(RangeResponse::default())) };
        assert!(bytes <= RESPONSE_BYTES_MAX, "still collecting at {bytes} bytes");
        let response = range_within(reader, request, at, RESPONSE_BYTES_MAX - bytes)?;
        match &response {
            Some(response) => self.add_bytes(response.kvs.encoded_len()),
            None => *self = Self::TooLarge,
        }
        Ok(Ok(response.unwrap_or_default()))
    }

    /// The record of a superseded version; `None` if records are not read. The version still
    /// exists, because only a compaction removes versions.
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

    fn add_bytes(&mut self, more: usize) {
        if let Self::Collecting(bytes) = self {
            *bytes += more;
            if *bytes > RESPONSE_BYTES_MAX {
                *self = Self::TooLarge;
            }
        }
    }
}
