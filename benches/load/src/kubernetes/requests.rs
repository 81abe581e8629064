//! Requests that wait to be sent, each with its purpose.

use std::collections::VecDeque;

use super::objects::ObjectKind;
use super::updates::Update;

/// The purpose of a connection. Separate connections prevent that large responses delay small ones.
/// API servers also have a connection for each resource.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ConnectionRole {
    Updates,
    Lists,
    Watches,
}

impl ConnectionRole {
    /// How many roles there are.
    pub(super) const COUNT: usize = 3;
}

/// The purpose of a request. It determines which component handles the response.
#[derive(Debug)]
pub(super) enum RequestPurpose {
    /// An update of an object.
    Update(Update),
    /// A lease for keys of this kind.
    Lease(ObjectKind),
    /// The next page of a list.
    Page,
    /// The transaction by which API servers agree on which of them compacts.
    CompactionClaim,
    /// A compaction.
    Compaction,
    /// The status of the member with this position.
    Status(usize),
    /// A request whose sender waits for the response.
    Direct,
}

/// A request that has not been sent.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) role: ConnectionRole,
    /// The member that receives the request. `None` for any.
    pub(super) member: Option<usize>,
    pub(super) path: &'static str,
    pub(super) message: Vec<u8>,
    pub(super) call: RequestPurpose,
}

/// A queue of requests to send.
#[derive(Debug, Default)]
pub(super) struct Outbox(pub(super) VecDeque<QueuedRequest>);

impl Outbox {
    /// Adds a request to any member.
    pub(super) fn push(
        &mut self,
        role: ConnectionRole,
        path: &'static str,
        message: Vec<u8>,
        call: RequestPurpose,
    ) {
        self.0.push_back(QueuedRequest { role, member: None, path, message, call });
    }

    /// Adds a request to a certain member.
    pub(super) fn push_to_member(
        &mut self,
        member: usize,
        path: &'static str,
        message: Vec<u8>,
        call: RequestPurpose,
    ) {
        let role = ConnectionRole::Lists;
        self.0.push_back(QueuedRequest { role, member: Some(member), path, message, call });
    }
}
