//! Reads all keys in pages, as a Kubernetes API server does, and checks that the result is
//! consistent.

use bytes::Bytes;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::requests::{PREFIX, PREFIX_END};
use crate::client::{Client, RequestError};

/// Small enough that the keys of three writers fill several pages.
const PAGE_LEN: i64 = 10;

/// The progress of a paginated read of all keys. The first page is read at the current revision,
/// and the later pages at that same revision.
#[derive(Debug)]
pub(super) struct PaginatedList {
    /// The first key that the next page may contain.
    next_key: Bytes,
    /// The revision of the list; 0 before its first page.
    revision: i64,
    /// The revision of a write that was acknowledged before the list began.
    revision_min: i64,
    /// The key count that the first page reported, minus the keys received so far.
    remaining: i64,
}

impl PaginatedList {
    /// Starts a list that must include the write at `revision_min`.
    pub(super) fn new(revision_min: i64) -> Self {
        Self { next_key: PREFIX.into(), revision: 0, revision_min, remaining: 0 }
    }

    /// Reads the next page.
    pub(super) fn read(&self, client: &mut Client) -> Result<RangeResponse, RequestError> {
        let request = RangeRequest {
            key: self.next_key.clone(),
            range_end: PREFIX_END.into(),
            limit: PAGE_LEN,
            revision: self.revision,
            ..RangeRequest::default()
        };
        client.call(|channel| async { KvClient::new(channel).range(request).await })
    }

    /// Checks the next page, and advances past it. Fails if the list is stale, unordered or
    /// incomplete.
    pub(super) fn add(&mut self, page: &RangeResponse) -> Result<(), String> {
        if self.revision == 0 {
            self.revision = page.header.as_ref().map_or(0, |header| header.revision);
            self.remaining = page.count;
        }
        let Self { revision, revision_min, .. } = *self;
        if revision < revision_min {
            return Err(format!("a list has revision {revision} after a write at {revision_min}"));
        }
        for kv in &page.kvs {
            if kv.key < self.next_key || kv.mod_revision > revision {
                return Err(format!("a list of revision {revision} has {kv:?} out of order"));
            }
            self.next_key = [&kv.key[..], &[0_u8][..]].concat().into();
            self.remaining -= 1;
        }
        if !page.more && self.remaining != 0 {
            return Err(format!("a list of revision {revision} lacks {} keys", self.remaining));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::KeyValue;

    use super::*;

    fn page(name: &str, count: i64, left: i64) -> RangeResponse {
        let kv = KeyValue { key: format!("{PREFIX}{name}").into(), ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        RangeResponse { header, kvs: vec![kv], more: left > 0, count }
    }

    #[test]
    fn stale_unordered_and_incomplete_lists_are_detected() {
        assert!(PaginatedList::new(10).add(&page("a", 1, 0)).is_err());
        assert!(PaginatedList::new(9).add(&page("a", 2, 0)).is_err());
        for (second, is_valid) in [("a", false), ("b", true)] {
            let mut list = PaginatedList::new(9);
            assert_eq!(list.add(&page("a", 2, 1)), Ok(()));
            assert_eq!(list.add(&page(second, 1, 0)).is_ok(), is_valid);
        }
    }
}
