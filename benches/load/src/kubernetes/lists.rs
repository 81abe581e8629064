//! Sends and validates paged lists the way kube-apiserver does. The first page is read at the
//! newest revision. Each later page uses that same revision, and starts after the last key
//! received.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::findings::Findings;
use super::requests::{ConnectionRole, Outbox, RequestPurpose};
use crate::histogram::Histogram;
use crate::request::RANGE;
use crate::watch::prefix_end;
use crate::wire::framed;

/// The number of objects per page.
pub(super) const PAGE_LEN: i64 = 500;

/// How often a page is requested, unless the previous one takes longer.
const PAGE_INTERVAL: Duration = Duration::from_millis(200);

/// The resources that controllers list most often.
const LISTED_PREFIXES: [&str; 3] = ["/registry/pods/", "/registry/events/", "/registry/leases/"];

/// A client that lists the resource types in round-robin order.
#[derive(Debug)]
pub(super) struct PagedLister {
    resource: usize,
    /// The first key that the next page may contain.
    from: Bytes,
    /// The revision of the current list, or 0 before its first page has arrived.
    revision: i64,
    /// The revision of the last write that was acknowledged before the list started. The list must
    /// include this write.
    revision_min: i64,
    /// The object count from the first page, minus the objects received so far.
    remaining: i64,
    /// When the current page was requested, or `None` if no request is in flight.
    sent_at: Option<Instant>,
    next_due: Instant,
    pub(super) latencies: Histogram,
}

impl PagedLister {
    pub(super) fn new() -> Self {
        Self {
            resource: 0,
            from: LISTED_PREFIXES[0].into(),
            revision: 0,
            revision_min: 0,
            remaining: 0,
            sent_at: None,
            next_due: Instant::now(),
            latencies: Histogram::default(),
        }
    }

    /// Requests the next page if it is due. `acknowledged` is the highest revision of an
    /// acknowledged write.
    pub(super) fn tick(&mut self, acknowledged: i64, outbox: &mut Outbox) {
        let now = Instant::now();
        if self.sent_at.is_some() || now < self.next_due {
            return;
        }
        if self.revision == 0 {
            self.revision_min = acknowledged;
        }
        let request = RangeRequest {
            key: self.from.clone(),
            range_end: prefix_end(LISTED_PREFIXES[self.resource]).into(),
            limit: PAGE_LEN,
            revision: self.revision,
            ..RangeRequest::default()
        };
        self.sent_at = Some(now);
        self.next_due = now + PAGE_INTERVAL;
        outbox.push(ConnectionRole::Lists, RANGE, framed(&request), RequestPurpose::Page);
    }

    /// Validates a page. After the last page, starts the next list.
    pub(super) fn handle_response(&mut self, response: &[u8], findings: &mut Findings) {
        let took = self.sent_at.take().map_or(Duration::ZERO, |sent_at| sent_at.elapsed());
        self.latencies.record(took);
        let Some(page) = findings.decode::<RangeResponse>("a list", response) else { return };
        if self.revision == 0 {
            self.revision = page.header.unwrap_or_default().revision;
            self.remaining = page.count;
            if self.revision < self.revision_min {
                let revision = self.revision;
                let acknowledged = self.revision_min;
                findings.add_violation(|| {
                    format!("a list has revision {revision}, but {acknowledged} was acknowledged")
                });
            }
        }
        for kv in &page.kvs {
            if kv.key < self.from || kv.mod_revision > self.revision {
                let revision = self.revision;
                findings.add_violation(|| {
                    let key = &kv.key;
                    let changed = kv.mod_revision;
                    format!("a list of revision {revision} has {key:?} of {changed} out of order")
                });
            }
            // Appending a zero byte gives the smallest key after this one.
            self.from = [&kv.key[..], b"\0"].concat().into();
        }
        self.remaining -= page.kvs.len() as i64;
        if page.more {
            return;
        }
        if self.remaining != 0 {
            let remaining = self.remaining;
            let resource = LISTED_PREFIXES[self.resource];
            findings.add_violation(|| format!("a list of {resource} lacks {remaining} objects"));
        }
        self.start_next_list();
    }

    /// Abandons the list, because the request for a page failed.
    pub(super) fn handle_failure(&mut self) {
        self.sent_at = None;
        self.start_next_list();
    }

    fn start_next_list(&mut self) {
        self.resource = (self.resource + 1) % LISTED_PREFIXES.len();
        self.from = LISTED_PREFIXES[self.resource].into();
        self.revision = 0;
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::{RangeResponse, ResponseHeader};
    use proto::mvccpb::KeyValue;

    use super::{Findings, PagedLister};

    fn page(keys: &[&str], count: i64, more: bool) -> Vec<u8> {
        let kv = |key: &&str| {
            let key = format!("/registry/pods/{key}").into();
            KeyValue { key, mod_revision: 5, ..KeyValue::default() }
        };
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let kvs = keys.iter().map(kv).collect();
        RangeResponse { header, kvs, more, count }.encode_to_vec()
    }

    #[test]
    fn a_list_must_be_complete_and_in_order() {
        let mut lists = PagedLister::new();
        let mut findings = Findings::default();
        lists.handle_response(&page(&["a", "b"], 3, true), &mut findings);
        lists.handle_response(&page(&["c"], 1, false), &mut findings);
        assert_eq!((findings.violations, lists.resource), (0, 1));

        lists = PagedLister::new();
        lists.handle_response(&page(&["a", "b"], 4, true), &mut findings);
        lists.handle_response(&page(&["b"], 2, false), &mut findings);
        assert_eq!(findings.violations, 2, "b is repeated, and one is missing: {findings:?}");
    }
}
