//! The queue of outgoing requests in the Kubernetes workload. Each request is tagged with its
//! purpose, so that its response can be dispatched.

use std::collections::VecDeque;

use super::objects::ObjectKind;
use super::updates::Update;

/// The kind of traffic on a connection. Separate connections keep large responses from delaying
/// small ones. Real API servers likewise have a connection per resource type.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ConnectionRole {
    Updates,
    Lists,
    Watches,
}

impl ConnectionRole {
    /// The number of roles.
    pub(super) const COUNT: usize = 3;
}

/// The purpose of a request, which determines the component that handles its response.
#[derive(Debug)]
pub(super) enum RequestPurpose {
    /// An update of an object.
    Update(Update),
    /// A lease grant for keys of this kind.
    Lease(ObjectKind),
    /// The next page of a list.
    Page,
    /// The transaction by which API servers agree on which of them compacts.
    CompactionClaim,
    /// A compaction.
    Compaction,
    /// A status request for the member at this position.
    Status(usize),
    /// A request whose sender blocks until the response arrives.
    Direct,
}

/// A request that has not been sent yet.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) role: ConnectionRole,
    /// The member to send the request to, or `None` if any member will do.
    pub(super) member: Option<usize>,
    pub(super) path: &'static str,
    pub(super) message: Vec<u8>,
    pub(super) call: RequestPurpose,
}

/// A queue of requests to send.
#[derive(Debug, Default)]
pub(super) struct Outbox(pub(super) VecDeque<QueuedRequest>);

impl Outbox {
    /// Queues a request for any member.
    pub(super) fn push(
        &mut self,
        role: ConnectionRole,
        path: &'static str,
        message: Vec<u8>,
        call: RequestPurpose,
    ) {
        self.0.push_back(QueuedRequest { role, member: None, path, message, call });
    }

    /// Queues a request for a specific member.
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
