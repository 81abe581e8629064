//! How a [`Command`] carries a request of the v2 API, or a change of the limits for tenants.
//!
//! `Command` is released and gets no field. The request is therefore in a range with an empty key,
//! which no client can send, and which changes nothing in a program that does not know it.
//!
//! ```text
//!   range_end      the encoded request
//!   limit          the bytes that it stores, for the quota; 0 if it removes
//!   serializable   whether it comes from the log of etcd
//! ```
//!
//! A change of limits is the key of a range with a sort target that no client can send.

use prost::Message;
use proto::etcdserverpb::RangeRequest;
use proto::limits::LimitChange;
use v2store::Request;

use crate::Command;

/// The sort target of a range that carries a change of limits.
const LIMITS_TARGET: i32 = b'L' as i32;

/// A request of the v2 API that is not decoded yet.
#[derive(Clone, Copy)]
pub(crate) struct Envelope<'a>(&'a RangeRequest);

impl<'a> Envelope<'a> {
    pub(crate) fn of(command: &'a Command) -> Option<Self> {
        command.range.as_ref().filter(|range| range.key.is_empty()).map(Self)
    }

    /// Returns `None` if the request removes.
    pub(crate) fn stored_bytes(self) -> Option<u64> {
        (self.0.limit != 0).then_some(self.0.limit.unsigned_abs())
    }

    pub(crate) fn is_imported(self) -> bool {
        self.0.serializable
    }

    pub(crate) fn bytes(self) -> usize {
        self.0.range_end.len()
    }

    /// Returns `None` if the request is malformed.
    pub(crate) fn open(self) -> Option<Request> {
        Request::decode(self.0.range_end.clone()).ok()
    }
}

/// The command for a request of the v2 API.
#[must_use]
pub fn command(request: &Request) -> Command {
    let range = RangeRequest {
        range_end: request.encode_to_vec().into(),
        limit: i64::try_from(request.stored_bytes().unwrap_or(0)).unwrap_or(i64::MAX),
        serializable: request.imported_after.is_some(),
        ..RangeRequest::default()
    };
    Command { range: Some(range), ..Command::default() }
}

/// The request of the v2 API in a command, if it has one.
#[must_use]
pub fn request(command: &Command) -> Option<Request> {
    Envelope::of(command)?.open()
}

/// The command that changes the [`Limits`](crate::Limits). It needs the role `root`.
///
/// It is refused with [`KeyNotFound`](crate::Refusal::KeyNotFound) if the limit to delete does not
/// exist, and with [`KeyLength`](crate::Refusal::KeyLength) if the change is not valid or there
/// would be too many limits.
#[must_use]
pub fn change_limits(change: &LimitChange) -> Command {
    let key = change.to_bytes().into();
    let range = RangeRequest { key, sort_target: LIMITS_TARGET, ..RangeRequest::default() };
    Command { range: Some(range), ..Command::default() }
}

/// The encoded change of limits in a command, if it has one.
pub(crate) fn limit_change(command: &Command) -> Option<&[u8]> {
    let range = command.range.as_ref()?;
    (range.sort_target == LIMITS_TARGET).then_some(&range.key[..])
}
