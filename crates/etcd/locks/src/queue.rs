//! The wait queue of a lock or election: the keys of all sessions that compete for it.

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};

/// The range of keys with the prefix `<name>/`. The oldest key belongs to the session that holds
/// the lock or leads. The other sessions wait in the order of their keys' create revisions.
#[derive(Clone, Debug)]
pub(crate) struct KeyQueue {
    /// The inclusive start of the key range.
    pub(crate) start: Bytes,
    /// The exclusive end of the key range.
    pub(crate) end: Bytes,
}

impl KeyQueue {
    pub(crate) fn new(name: &[u8]) -> Self {
        // `0` is the byte after `/`.
        Self { start: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
    }

    /// Returns the key of the session with this lease. The lease ID is formatted like Go's `%x`,
    /// which writes a negative number with a minus sign.
    pub(crate) fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        let id = format!("{sign}{:x}", lease.unsigned_abs());
        [&self.start[..], id.as_bytes()].concat().into()
    }

    /// Builds a request for the oldest key.
    pub(crate) fn oldest_request(&self) -> RangeRequest {
        RangeRequest { limit: 1, ..self.sorted_request(SortOrder::Ascend) }
    }

    /// Builds a keys-only request for the key created at `revision` and its predecessor, in that
    /// order.
    pub(crate) fn predecessor_request(&self, revision: i64) -> RangeRequest {
        RangeRequest {
            limit: 2,
            max_create_revision: revision,
            keys_only: true,
            ..self.sorted_request(SortOrder::Descend)
        }
    }

    fn sorted_request(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.start.clone(),
            range_end: self.end.clone(),
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of key names, which every client and server must agree on.

    use super::KeyQueue;

    #[test]
    fn key_names_match_those_of_etcd() {
        let queue = KeyQueue::new(b"my");
        assert_eq!(queue.key(0x5849_a201_be6c_3b6b), "my/5849a201be6c3b6b");
        assert_eq!(queue.key(0xab), "my/ab");
        assert_eq!(queue.key(-1), "my/-1");
        assert_eq!(queue.key(i64::MIN), "my/-8000000000000000");
        assert_eq!((queue.start, queue.end), ("my/".into(), "my0".into()));
    }
}
