//! Response types in which each `KeyValue` and `Event` is already encoded.
//!
//! Protobuf encodes an embedded message and a `bytes` field in the same way: a length, followed by
//! the bytes. The types here have `bytes` fields where those in
//! [`etcdserverpb`](crate::etcdserverpb) have a `KeyValue` or an `Event`. This lets a server splice
//! its stored records into a response without decoding and re-encoding them. The bytes are not
//! validated, so the caller must pass encoded messages of the type that each field documents.
//!
//! A range response can be large. Its records are written in wire format as they are read (see
//! [`Records`]), so that sending the response does not copy them again.

mod range;
mod records;

use alloc::{string::String, vec::Vec};

use bytes::Bytes;
use prost::{Message, Oneof};

pub use self::range::RangeResponse;
pub use self::records::Records;
use crate::etcdserverpb::ResponseHeader;

/// The spliced form of
/// [`etcdserverpb::RangeStreamResponse`](crate::etcdserverpb::RangeStreamResponse).
#[derive(Clone, Eq, Hash, Message, PartialEq)]
pub struct RangeStreamResponse {
    /// One chunk of the range.
    #[prost(message, optional, tag = "1")]
    pub range_response: Option<RangeResponse>,
}

/// The spliced form of [`etcdserverpb::PutResponse`](crate::etcdserverpb::PutResponse).
#[derive(Clone, Eq, Hash, Message, PartialEq)]
pub struct PutResponse {
    /// The responding member, with its revision and term.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// An encoded `mvccpb.KeyValue`: the key before the put.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub prev_kv: Option<Bytes>,
}

/// The spliced form of
/// [`etcdserverpb::DeleteRangeResponse`](crate::etcdserverpb::DeleteRangeResponse).
#[derive(Clone, Eq, Hash, Message, PartialEq)]
pub struct DeleteRangeResponse {
    /// The responding member, with its revision and term.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// How many keys were deleted.
    #[prost(int64, tag = "2")]
    pub deleted: i64,
    /// Encoded `mvccpb.KeyValue`s: the keys before the deletion.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub prev_kvs: Vec<Bytes>,
}

/// The spliced form of [`etcdserverpb::TxnResponse`](crate::etcdserverpb::TxnResponse).
#[derive(Clone, Eq, Hash, Message, PartialEq)]
pub struct TxnResponse {
    /// The responding member, with its revision and term.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// Whether all comparisons held. This decides which operations were executed.
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
    /// The response to each executed operation, in order.
    #[prost(message, repeated, tag = "3")]
    pub responses: Vec<ResponseOp>,
}

/// The spliced form of [`etcdserverpb::ResponseOp`](crate::etcdserverpb::ResponseOp).
#[derive(Clone, Eq, Hash, Message, PartialEq)]
pub struct ResponseOp {
    /// The response to one operation.
    #[prost(oneof = "Response", tags = "1, 2, 3, 4")]
    pub response: Option<Response>,
}

/// The spliced form of
/// [`etcdserverpb::response_op::Response`](crate::etcdserverpb::response_op::Response).
#[derive(Clone, Eq, Hash, Oneof, PartialEq)]
pub enum Response {
    /// The response to a range request.
    #[prost(message, tag = "1")]
    ResponseRange(RangeResponse),
    /// The response to a put.
    #[prost(message, tag = "2")]
    ResponsePut(PutResponse),
    /// The response to a delete.
    #[prost(message, tag = "3")]
    ResponseDeleteRange(DeleteRangeResponse),
    /// The response to a nested transaction.
    #[prost(message, tag = "4")]
    ResponseTxn(TxnResponse),
}

/// The spliced form of [`etcdserverpb::WatchResponse`](crate::etcdserverpb::WatchResponse).
#[derive(Clone, Eq, Hash, Message, PartialEq)]
pub struct WatchResponse {
    /// The responding member, with its revision and term.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The watch's ID within its stream.
    #[prost(int64, tag = "2")]
    pub watch_id: i64,
    /// Whether this is the response to a create request.
    #[prost(bool, tag = "3")]
    pub created: bool,
    /// Whether the watch was canceled.
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// The oldest revision that is not compacted, if the watch needed an older one. Otherwise 0.
    #[prost(int64, tag = "5")]
    pub compact_revision: i64,
    /// Why the watch was canceled.
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    /// Whether the next response has more events of the same revision.
    #[prost(bool, tag = "7")]
    pub fragment: bool,
    /// Encoded `mvccpb.Event`s.
    #[prost(bytes = "bytes", repeated, tag = "11")]
    pub events: Vec<Bytes>,
}

#[cfg(test)]
mod tests;
