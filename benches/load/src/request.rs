//! The basic workloads (gets, puts, transactions and ranges): builds their requests, and validates
//! their responses.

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

/// The prefix of the keys that workloads use.
pub(crate) const PREFIX: &str = "load/";

/// The range end for [`PREFIX`].
pub(crate) const PREFIX_END: &[u8] = b"load0";

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";

/// The default value size.
pub(crate) const VALUE_BYTES: usize = 256;

/// The page size that Kubernetes uses for lists.
pub(crate) const PAGE_LEN: usize = 500;

/// The number of clients that read pages. In practice, few clients list at the same time.
pub(crate) const PAGE_CLIENTS: usize = 4;

/// The error for a response that lacks expected keys.
pub(crate) const MISSING_KEYS_ERROR: &str = "the response lacks keys that exist";

/// The percentage of puts in [`Load::Mix`].
pub(crate) const MIX_PUT_PERCENT: usize = 10;

/// A workload, that is, the kind of request that clients send.
///
/// `keys` is the number of keys, which [`crate::fill`] must have written. Single-key requests pick
/// one at random. `value_bytes` is the size of new values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Load {
    /// Gets of single keys.
    Get {
        keys: usize,
        /// Whether the member may serve the read locally, without contacting the leader.
        serializable: bool,
    },
    /// Nine linearizable gets for each put.
    Mix { keys: usize, value_bytes: usize },
    /// Paged lists of all keys. All pages of a list use the revision of its first page.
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

/// One client's position in its workload.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) rng: Rng,
    /// The first key number and the revision of the next page. Revision 0 means the newest
    /// revision.
    pub(crate) page: (usize, u64),
}

impl Cursor {
    pub(crate) fn new(client: usize) -> Self {
        Self { rng: Rng::with_seed(client as u64), page: (0, 0) }
    }

    /// Advances to the next page, after a response whose header has the revision `current`. Returns
    /// the number of keys that this response must contain.
    pub(crate) fn advance_page(&mut self, keys: usize, limit: usize, current: u64) -> usize {
        let (from, revision) = self.page;
        let next = (from + limit, if revision == 0 { current } else { revision });
        self.page = if next.0 < keys { next } else { (0, 0) };
        limit.min(keys - from)
    }
}

/// Produces the encoded requests of one workload. All except ranges come from templates.
#[derive(Debug)]
pub(crate) struct RequestEncoder {
    load: Load,
    noise: RandomText,
    get: RequestTemplate,
    put: RequestTemplate,
    txn: RequestTemplate,
    /// The current page or range request. It is encoded each time, which is cheap compared with
    /// receiving its response.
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

    /// Returns the gRPC method and the encoded message of a client's next request.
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

    /// Checks that a response contains the expected keys, and advances the client to its next page.
    pub(crate) fn check(&self, cursor: &mut Cursor, response: &[u8]) -> Result<(), &'static str> {
        let is_valid = match self.load {
            Load::Get { .. } => bytes_field(response, 2).is_some(),
            // In a mixed workload, only the response header is checked, because the cursor does not
            // record whether a get or a put was sent.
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

/// Builds a put with a placeholder key and value, for a [`RequestTemplate`].
pub(crate) fn template_put(value_bytes: usize) -> PutRequest {
    PutRequest { key: first_key(), value: placeholder(value_bytes).into(), ..PutRequest::default() }
}

/// Builds a transaction that runs `put` if its key exists, and reads the key otherwise.
pub(crate) fn put_if_exists(put: PutRequest) -> TxnRequest {
    let exists = (CompareTarget::Version, CompareResult::Greater, TargetUnion::Version(0));
    write_or_read(put.key.clone(), exists, Request::RequestPut(put))
}

/// Builds the compare-and-swap transaction that Kubernetes uses. If the key was last modified at
/// `revision`, it writes `value`, or deletes the key if `value` is `None`. Otherwise it reads the
/// key.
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

/// Builds a transaction that runs `write` if the comparison on `key` holds, and reads the key
/// otherwise.
pub(crate) fn write_or_read(
    key: Bytes,
    (target, result, value): (CompareTarget, CompareResult, TargetUnion),
    write: Request,
) -> TxnRequest {
    let read = Request::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() });
    let target = target.into();
    let result = result.into();
    let target_union = Some(value);
    let compare = vec![Compare { result, target, key, target_union, ..Compare::default() }];
    let only = |operation| vec![RequestOp { request: Some(operation) }];
    TxnRequest { compare, success: only(write), failure: only(read) }
}

/// Encodes a linearizable get whose result does not matter. Its key need not exist.
pub(crate) fn probe_get() -> Vec<u8> {
    framed(&RangeRequest { key: first_key(), ..RangeRequest::default() })
}

/// Builds a range request that starts at key number `from`. A limit of 0 means no limit.
pub(crate) fn range_from(from: usize, limit: usize, revision: u64) -> RangeRequest {
    RangeRequest {
        key: key(PREFIX, from).into(),
        range_end: PREFIX_END.into(),
        limit: i64::try_from(limit).expect("a page is small"),
        revision: i64::try_from(revision).expect("a revision is a positive i64"),
        ..RangeRequest::default()
    }
}

/// Returns the number of keys in an encoded range response.
fn count_keys(response: &[u8]) -> usize {
    fields(response).filter(|(number, _)| *number == 2).count()
}

#[cfg(test)]
mod tests;
