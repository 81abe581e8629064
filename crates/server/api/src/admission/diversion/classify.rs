//! Classifies each request by what a member needs in order to serve it, such as a leader or free
//! disk space.
//!
//! The classification lets an unhealthy member [divert](super) only the requests that it cannot
//! serve. For example, a member that is low on disk space diverts puts, but still serves reads and
//! deletes.
//!
//! The RPC table in `calls.rs` selects one of this module's functions for each method that can be
//! diverted. A function returns `None` if any member can serve the request from its local state, as
//! with a serializable read.

use std::hash::{DefaultHasher, Hasher};

use lifecycle::ServingHealth;
use prost::Message;
use proto::etcdserverpb::{LeaseTimeToLiveRequest, MemberListRequest, RangeRequest, TxnRequest};
use services::Failover;
use state::Command;

/// A request's requirement, and a hash by which retries of the request are recognized.
#[derive(Clone, Copy)]
pub(crate) struct ClassifiedRequest {
    requirement: ServingRequirement,
    /// A hash of the request, which is the same for all attempts of a call.
    pub(super) hash: u64,
}

/// The condition that a member must meet to serve a request. The variants are ordered from weakest
/// to strongest, and each includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ServingRequirement {
    /// The member can reach the leader.
    Leader,
    /// The member has applied the committed entries, so it can serve linearizable reads.
    CurrentState,
    /// The member can append to its Raft log.
    WritableLog,
    /// The member has enough disk space to store more data.
    FreeSpace,
}

impl ClassifiedRequest {
    fn new(requirement: ServingRequirement, request: &impl Message) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(&request.encode_to_vec());
        Self { requirement, hash: hasher.finish() }
    }

    /// Returns whether a member with this health should serve the request instead of diverting it.
    /// `failover` describes how the client would retry.
    pub(super) fn should_be_served(self, health: ServingHealth, failover: Failover) -> bool {
        let weakest_unmet = match health {
            ServingHealth::Healthy | ServingHealth::Drained => return true,
            // A slow member still serves requests, so it diverts only clients that are known to
            // have another endpoint. For the others, diversion might only add latency.
            ServingHealth::Slow if failover != Failover::OtherEndpoint => return true,
            ServingHealth::Partitioned => ServingRequirement::Leader,
            ServingHealth::Slow | ServingHealth::Stalled | ServingHealth::StalledOutOfSpace => {
                ServingRequirement::CurrentState
            }
            ServingHealth::OutOfSpace => ServingRequirement::WritableLog,
            ServingHealth::LowOnSpace => ServingRequirement::FreeSpace,
        };
        self.requirement < weakest_unmet
    }
}

/// Classifies a linearizable read.
pub(crate) fn read(request: &impl Message) -> Option<ClassifiedRequest> {
    Some(ClassifiedRequest::new(ServingRequirement::CurrentState, request))
}

/// Classifies a write that needs no additional storage space.
pub(crate) fn write(request: &impl Message) -> Option<ClassifiedRequest> {
    Some(ClassifiedRequest::new(ServingRequirement::WritableLog, request))
}

/// Classifies a write that needs additional storage space.
pub(crate) fn growing_write(request: &impl Message) -> Option<ClassifiedRequest> {
    Some(ClassifiedRequest::new(ServingRequirement::FreeSpace, request))
}

/// Classifies a `LeaseTimeToLive` request. Fetching the TTL needs only the leader, but a request
/// for the attached keys counts as a linearizable read.
pub(crate) fn time_to_live(request: &LeaseTimeToLiveRequest) -> Option<ClassifiedRequest> {
    if request.keys {
        read(request)
    } else {
        Some(ClassifiedRequest::new(ServingRequirement::Leader, request))
    }
}

/// Classifies a range request. A serializable range is never diverted.
pub(crate) fn range(request: &RangeRequest) -> Option<ClassifiedRequest> {
    read(request).filter(|_| !request.serializable)
}

/// Classifies a transaction as a read, a write, or a write that needs additional storage space.
pub(crate) fn txn(request: &TxnRequest) -> Option<ClassifiedRequest> {
    if state::is_read_only(request) {
        read(request).filter(|_| !state::is_serializable(request))
    } else if state::cost(&Command { txn: Some(request.clone()), ..Command::default() }) > 0 {
        growing_write(request)
    } else {
        write(request)
    }
}

/// Classifies a `MemberList` request, which is diverted only if it is linearizable.
pub(crate) fn member_list(request: &MemberListRequest) -> Option<ClassifiedRequest> {
    read(request).filter(|_| request.linearizable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_go_client_is_diverted_only_for_requests_that_the_member_cannot_serve() {
        let request = LeaseTimeToLiveRequest::default();
        let requests =
            [time_to_live(&request), read(&request), write(&request), growing_write(&request)];
        for (health, expected) in [
            (ServingHealth::Drained, [true; 4]),
            (ServingHealth::Slow, [true; 4]),
            (ServingHealth::LowOnSpace, [true, true, true, false]),
            (ServingHealth::OutOfSpace, [true, true, false, false]),
            (ServingHealth::Stalled, [true, false, false, false]),
            (ServingHealth::Partitioned, [false; 4]),
        ] {
            let is_served = requests.map(|classified| {
                classified.unwrap().should_be_served(health, Failover::NextEndpoint)
            });
            assert_eq!(is_served, expected, "{health:?}");
        }
    }
}
