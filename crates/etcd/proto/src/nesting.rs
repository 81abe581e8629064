//! Decodes nested transactions, with a limit that protects the stack.
//!
//! Transactions are etcd's only recursive messages. `prost` has a recursion limit, but it counts
//! all nested messages, and a log entry wraps a transaction one level deeper than a request does.
//! With that limit alone, a member could accept a request and then fail to decode its log entry.
//! The limit here counts only transactions, so it is the same for requests and entries.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{Compare, RequestOp};

/// The maximum nesting depth of transactions. A transaction of this depth needs at most a quarter
/// of a 2 MiB stack to be validated, applied and responded to, even in an unoptimized build. etcd
/// allows deeper nesting, but by default it limits a transaction to 128 operations.
pub const NESTING_MAX: usize = 200;

/// A transaction. If all comparisons hold, the operations in `success` are executed, otherwise
/// those in `failure`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnRequest {
    /// The comparisons.
    pub compare: Vec<Compare>,
    /// The operations to run if all comparisons hold.
    pub success: Vec<RequestOp>,
    /// The operations to run if any comparison fails.
    pub failure: Vec<RequestOp>,
}

const COMPARE_TAG: u32 = 1;
const SUCCESS_TAG: u32 = 2;
const FAILURE_TAG: u32 = 3;
/// The tag of a transaction in a [`RequestOp`].
const REQUEST_TXN_TAG: u32 = 4;

/// The tag, wire type and decoding context of the field that is being decoded.
struct FieldHeader {
    tag: u32,
    wire_type: WireType,
    /// `prost`'s own limit on nesting. Nested transactions do not count towards it.
    context: DecodeContext,
}

impl Message for TxnRequest {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        encoding::message::encode_repeated(COMPARE_TAG, &self.compare, buf);
        encoding::message::encode_repeated(SUCCESS_TAG, &self.success, buf);
        encoding::message::encode_repeated(FAILURE_TAG, &self.failure, buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.merge_with_depth(FieldHeader { tag, wire_type, context }, buf, NESTING_MAX)
    }

    fn encoded_len(&self) -> usize {
        encoding::message::encoded_len_repeated(COMPARE_TAG, &self.compare)
            + encoding::message::encoded_len_repeated(SUCCESS_TAG, &self.success)
            + encoding::message::encoded_len_repeated(FAILURE_TAG, &self.failure)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl TxnRequest {
    /// Merges a field, which may contain up to `depth_left` levels of nested transactions.
    fn merge_with_depth(
        &mut self,
        field: FieldHeader,
        buf: &mut impl Buf,
        depth_left: usize,
    ) -> Result<(), DecodeError> {
        let FieldHeader { tag, wire_type, context } = field;
        let ops = match tag {
            COMPARE_TAG => {
                let compare = &mut self.compare;
                return encoding::message::merge_repeated(wire_type, compare, buf, context);
            }
            SUCCESS_TAG => &mut self.success,
            FAILURE_TAG => &mut self.failure,
            _ => return encoding::skip_field(wire_type, tag, buf, context),
        };
        let mut op = RequestOp::default();
        for_each_field(wire_type, buf, &context, |field, buf| {
            merge_op(&mut op, field, buf, depth_left)
        })?;
        ops.push(op);
        Ok(())
    }
}

fn merge_op(
    op: &mut RequestOp,
    field: FieldHeader,
    buf: &mut Bytes,
    depth_left: usize,
) -> Result<(), DecodeError> {
    let FieldHeader { tag, wire_type, context } = field;
    if tag != REQUEST_TXN_TAG {
        return op.merge_field(tag, wire_type, buf, context);
    }
    let depth_left = depth_left.checked_sub(1).ok_or_else(too_deep_error)?;
    // If a message occurs twice, protobuf merges the second one into the first.
    if !matches!(op.request, Some(Request::RequestTxn(_))) {
        op.request = Some(Request::RequestTxn(TxnRequest::default()));
    }
    let Some(Request::RequestTxn(txn)) = &mut op.request else { return Ok(()) };
    for_each_field(wire_type, buf, &context, |field, buf| {
        txn.merge_with_depth(field, buf, depth_left)
    })
}

/// Passes each field of an embedded message to `merge`.
fn for_each_field(
    wire_type: WireType,
    buf: &mut impl Buf,
    context: &DecodeContext,
    mut merge: impl FnMut(FieldHeader, &mut Bytes) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let mut message = Bytes::new();
    encoding::bytes::merge(wire_type, &mut message, buf, context.clone())?;
    while message.has_remaining() {
        let (tag, wire_type) = encoding::decode_key(&mut message)?;
        merge(FieldHeader { tag, wire_type, context: context.clone() }, &mut message)?;
    }
    Ok(())
}

#[cold]
#[expect(deprecated, reason = "a message has no other way to create an error with a text")]
fn too_deep_error() -> DecodeError {
    DecodeError::new("transactions are nested too deep")
}

#[cfg(test)]
mod tests;
