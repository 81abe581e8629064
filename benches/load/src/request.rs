//! The requests of each load, and a check of the responses.

use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::message::{
    RandomText, RequestTemplate, bytes_field, fields, key, placeholder, varint_field,
};
use crate::wire::framed;

/// The prefix of the keys that loads use.
pub(crate) const PREFIX: &str = "load/";

/// The end of the range of these keys.
pub(crate) const PREFIX_END: &[u8] = b"load0";

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";

/// The length of most values.
pub(crate) const VALUE_BYTES: usize = 256;

/// The page size of Kubernetes.
pub(crate) const PAGE_LEN: usize = 500;

/// Few clients list at the same time in practice.
pub(crate) const PAGE_CLIENTS: usize = 4;

/// The failure of a request whose response is incomplete.
pub(crate) const MISSING_KEYS_ERROR: &str = "the response lacks keys that exist";

/// How many of a hundred requests of [`Load::Mix`] are puts.
pub(crate) const MIX_PUT_PERCENT: usize = 10;

/// The requests that clients send. [`crate::fill`] must have written the keys. Each request uses
/// a random one. `keys` is their number, and `value_bytes` the length of new values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Load {
    /// Gets of single keys.
    Get {
        keys: usize,
        /// Whether the member may read its own data without asking the leader.
        serializable: bool,
    },
    /// Nine linearizable gets for each put.
    Mix { keys: usize, value_bytes: usize },
    /// Lists of all keys in pages, all at the revision of the first page. Then again from the
    /// start.
    Page {
        keys: usize,
        /// How many keys a page contains.
        limit: usize,
    },
    /// Puts of single keys.
    Put { keys: usize, value_bytes: usize },
    /// Lists of all keys in one response.
    Range { keys: usize },
    /// Transactions that put a key if it exists, and get it otherwise. The keys always exist.
    Txn { keys: usize, value_bytes: usize },
}

/// The position of a client in its load.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) rng: Rng,
    /// The first key of the next page, and its revision. 0 stands for the newest revision.
    pub(crate) page: (usize, u64),
}

impl Cursor {
    pub(crate) fn new(client: usize) -> Self {
        Self { rng: Rng::with_seed(client as u64), page: (0, 0) }
    }

    /// Moves to the next page after a response whose header has the revision `current`. Returns how
    /// many keys this response must contain.
    pub(crate) fn advance_page(&mut self, keys: usize, limit: usize, current: u64) -> usize {
        let (from, revision) = self.page;
        let next = (from + limit, if revision == 0 { current } else { revision });
        self.page = if next.0 < keys { next } else { (0, 0) };
        limit.min(keys - from)
    }
}

/// The requests of one load, encoded in advance except for ranges.
#[derive(Debug)]
pub(crate) struct RequestEncoder {
    load: Load,
    noise: RandomText,
    get: RequestTemplate,
    put: RequestTemplate,
    txn: RequestTemplate,
    /// The current request for a page or a range. It is encoded each time, because that costs
    /// little in comparison to its response.
    range: Vec<u8>,
}

impl RequestEncoder {
    pub(crate) fn new(load: Load) -> Self {
        let serializable = matches!(load, Load::Get { serializable: true, .. });
        let get = RangeRequest { key: first_key(), serializable, ..RangeRequest::default() };
        let value_bytes = match load {
            Load::Mix { value_bytes, .. }
            | Load::Put { value_bytes, .. }
            | Load::Txn { value_bytes, .. } => value_bytes,
            Load::Get { .. } | Load::Page { .. } | Load::Range { .. } => 0,
        };
        let put = template_put(value_bytes);
        let txn = put_if_exists(put.clone());
        Self {
            load,
            noise: RandomText::new(1),
            get: RequestTemplate::new(RANGE, &get, PREFIX),
            put: RequestTemplate::new(PUT, &put, PREFIX),
            txn: RequestTemplate::new(TXN, &txn, PREFIX),
            range: Vec::new(),
        }
    }

    /// The next request of a client: the method and the encoded message.
    pub(crate) fn next(&mut self, cursor: &mut Cursor) -> (&'static str, &[u8]) {
        let (template, keys) = match self.load {
            Load::Get { keys, .. } => (&mut self.get, keys),
            Load::Mix { keys, .. } if cursor.rng.usize(..100) < MIX_PUT_PERCENT => {
                (&mut self.put, keys)
            }
            Load::Mix { keys, .. } => (&mut self.get, keys),
            Load::Put { keys, .. } => (&mut self.put, keys),
            Load::Txn { keys, .. } => (&mut self.txn, keys),
            Load::Page { limit, .. } => {
                let (from, revision) = cursor.page;
                self.range = framed(&range_from(from, limit, revision));
                return (RANGE, &self.range);
            }
            Load::Range { .. } => {
                self.range = framed(&range_from(0, 0, 0));
                return (RANGE, &self.range);
            }
        };
        // A transaction contains its key three times.
        let number = cursor.rng.usize(..keys);
        (template.path, template.fill(std::iter::repeat(number), &mut self.noise))
    }

    /// Checks that a response contains the expected keys. Moves the client to its next page.
    pub(crate) fn check(&self, cursor: &mut Cursor, response: &[u8]) -> Result<(), &'static str> {
        let is_valid = match self.load {
            Load::Get { .. } => bytes_field(response, 2).is_some(),
            // The response to a get in a mix is checked like that of a put, by its header only,
            // because the cursor does not record which of the two was sent.
            Load::Mix { .. } | Load::Put { .. } => bytes_field(response, 1).is_some(),
            Load::Txn { .. } => varint_field(response, 2) == 1,
            Load::Range { keys } => count_keys(response) == keys,
            Load::Page { keys, limit } => {
                let current = varint_field(bytes_field(response, 1).unwrap_or_default(), 3);
                count_keys(response) == cursor.advance_page(keys, limit, current)
            }
        };
        if is_valid { Ok(()) } else { Err(MISSING_KEYS_ERROR) }
    }
}

fn first_key() -> Bytes {
    key(PREFIX, 0).into()
}

/// A put for a [`RequestTemplate`].
pub(crate) fn template_put(value_bytes: usize) -> PutRequest {
    PutRequest { key: first_key(), value: placeholder(value_bytes).into(), ..PutRequest::default() }
}

/// A transaction that makes the put if its key exists, and gets the key otherwise.
pub(crate) fn put_if_exists(put: PutRequest) -> TxnRequest {
    let exists = (CompareTarget::Version, CompareResult::Greater, TargetUnion::Version(0));
    write_or_read(put.key.clone(), exists, Request::RequestPut(put))
}

/// A transaction that writes a value, or deletes the key without a value, if the key has this
/// revision. Otherwise it reads the key. Kubernetes writes in this form.
pub(crate) fn write_if_unchanged(
    key: &Bytes,
    revision: i64,
    value: Option<Bytes>,
    lease: i64,
) -> TxnRequest {
    let write = match value {
        Some(value) => {
            let key = key.clone();
            Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
        }
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.clone(),
            ..DeleteRangeRequest::default()
        }),
    };
    let unchanged = (CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(revision));
    write_or_read(key.clone(), unchanged, write)
}

/// A transaction that makes a write if a comparison of a key holds, and reads the key otherwise.
pub(crate) fn write_or_read(
    key: Bytes,
    (target, result, value): (CompareTarget, CompareResult, TargetUnion),
    write: Request,
) -> TxnRequest {
    let read = Request::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() });
    let (target, result, target_union) = (target.into(), result.into(), Some(value));
    let compare = vec![Compare { result, target, key, target_union, ..Compare::default() }];
    let only = |operation| vec![RequestOp { request: Some(operation) }];
    TxnRequest { compare, success: only(write), failure: only(read) }
}

/// A linearizable get. Its key need not exist.
pub(crate) fn probe_get() -> Vec<u8> {
    framed(&RangeRequest { key: first_key(), ..RangeRequest::default() })
}

/// A range that begins at the key with the number `from`. A limit of 0 stands for no limit.
pub(crate) fn range_from(from: usize, limit: usize, revision: u64) -> RangeRequest {
    RangeRequest {
        key: key(PREFIX, from).into(),
        range_end: PREFIX_END.into(),
        limit: i64::try_from(limit).expect("a page is small"),
        revision: i64::try_from(revision).expect("a revision is a positive i64"),
        ..RangeRequest::default()
    }
}

/// How many keys the response to a range contains.
fn count_keys(response: &[u8]) -> usize {
    fields(response).filter(|(number, _)| *number == 2).count()
}

#[cfg(test)]
mod tests;
