//! Paged lists in the form that kube-apiserver uses. The first page has the newest revision. The
//! others have the same revision and begin after the last key.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::findings::Findings;
use super::requests::{ConnectionRole, Outbox, RequestPurpose};
use crate::histogram::Histogram;
use crate::request::RANGE;
use crate::watch::prefix_end;
use crate::wire::framed;

/// Objects on a page.
pub(super) const PAGE_LEN: i64 = 500;

/// How often a page is requested, unless the last one takes longer.
const PAGE_INTERVAL: Duration = Duration::from_millis(200);

/// The resources that controllers list most often.
const LISTED_PREFIXES: [&str; 3] = ["/registry/pods/", "/registry/events/", "/registry/leases/"];

/// One client that lists the resources in turn.
#[derive(Debug)]
pub(super) struct PagedLister {
    resource: usize,
    /// The first key that the next page may contain.
    from: Bytes,
    /// The revision of the list; 0 before its first page.
    revision: i64,
    /// The revision of the last write that was acknowledged before the list began. The list must
    /// contain it.
    revision_min: i64,
    /// The number of objects according to the first page, minus those received.
    remaining: i64,
    /// When the current page was requested. `None` if there is no open request.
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

    /// Checks a page, and begins the next list after the last page.
    pub(super) fn handle_response(&mut self, response: &[u8], findings: &mut Findings) {
        let took = self.sent_at.take().map_or(Duration::ZERO, |sent_at| sent_at.elapsed());
        self.latencies.record(took);
        let Some(page) = findings.decode::<RangeResponse>("a list", response) else { return };
        if self.revision == 0 {
            self.revision = page.header.unwrap_or_default().revision;
            self.remaining = page.count;
            if self.revision < self.revision_min {
                let (revision, acknowledged) = (self.revision, self.revision_min);
                findings.add_violation(|| {
                    format!("a list has revision {revision}, but {acknowledged} was acknowledged")
                });
            }
        }
        for kv in &page.kvs {
            if kv.key < self.from || kv.mod_revision > self.revision {
                let revision = self.revision;
                findings.add_violation(|| {
                    let (key, changed) = (&kv.key, kv.mod_revision);
                    format!("a list of revision {revision} has {key:?} of {changed} out of order")
                });
            }
            // This is the first possible key after the current one.
            self.from = [&kv.key[..], b"\0"].concat().into();
        }
        self.remaining -= page.kvs.len() as i64;
        if page.more {
            return;
        }
        if self.remaining != 0 {
            let (remaining, resource) = (self.remaining, LISTED_PREFIXES[self.resource]);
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
        let (mut lists, mut findings) = (PagedLister::new(), Findings::default());
        lists.handle_response(&page(&["a", "b"], 3, true), &mut findings);
        lists.handle_response(&page(&["c"], 1, false), &mut findings);
        assert_eq!((findings.violations, lists.resource), (0, 1));

        lists = PagedLister::new();
        lists.handle_response(&page(&["a", "b"], 4, true), &mut findings);
        lists.handle_response(&page(&["b"], 2, false), &mut findings);
        assert_eq!(findings.violations, 2, "b is repeated, and one is missing: {findings:?}");
    }
}
