//! How a [`Command`] carries a request of the v2 API.
//!
//! `Command` is released and gets no field. The request is therefore in a range with an empty key,
//! which no client can send, and which changes nothing in a program that does not know it.
//!
//! ```text
//!   range_end      the encoded request
//!   limit          the bytes that it stores, for the quota; 0 if it removes
//!   serializable   whether it comes from the log of etcd
//! ```

use prost::Message;
use proto::etcdserverpb::RangeRequest;
use v2store::Request;

use crate::Command;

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
