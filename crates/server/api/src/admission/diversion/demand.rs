//! Classifies requests by what a member needs in order to serve them, so that an unhealthy member
//! diverts only the requests that it cannot serve.
//!
//! The RPC table in `calls.rs` names one of these functions after `needs`. They return `None` for a
//! request that a member can serve without the rest of the cluster.

use std::hash::{DefaultHasher, Hasher};

use lifecycle::ServingHealth;
use prost::Message;
use proto::etcdserverpb::{LeaseTimeToLiveRequest, MemberListRequest, RangeRequest, TxnRequest};
use services::Failover;
use state::Command;

/// What a request requires of the member, with a hash that identifies retries of the request.
#[derive(Clone, Copy)]
pub(crate) struct RequestDemand {
    requirement: ServingRequirement,
    /// A hash of the request, which is the same for all attempts of a call.
    pub(super) digest: u64,
}

/// What the member must have to serve a request. Each variant implies the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ServingRequirement {
    Leader,
    CurrentState,
    WritableLog,
    FreeSpace,
}

impl RequestDemand {
    fn new(requirement: ServingRequirement, request: &impl Message) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(&request.encode_to_vec());
        Self { requirement, digest: hasher.finish() }
    }

    /// Returns whether a member in this state of health should serve the request itself.
    pub(super) fn is_met_by(self, health: ServingHealth, failover: Failover) -> bool {
        let missing = match health {
            ServingHealth::Healthy | ServingHealth::Drained => return true,
            // Rejections would only add latency for a client that has a single endpoint.
            ServingHealth::Slow if failover != Failover::OtherEndpoint => return true,
            ServingHealth::Partitioned => ServingRequirement::Leader,
            ServingHealth::Slow | ServingHealth::Stalled | ServingHealth::StalledOutOfSpace => {
                ServingRequirement::CurrentState
            }
            ServingHealth::OutOfSpace => ServingRequirement::WritableLog,
            ServingHealth::LowOnSpace => ServingRequirement::FreeSpace,
        };
        self.requirement < missing
    }
}

/// Classifies a linearizable read.
pub(crate) fn read(request: &impl Message) -> Option<RequestDemand> {
    Some(RequestDemand::new(ServingRequirement::CurrentState, request))
}

/// Classifies a write that needs no additional storage space.
pub(crate) fn write(request: &impl Message) -> Option<RequestDemand> {
    Some(RequestDemand::new(ServingRequirement::WritableLog, request))
}

/// Classifies a write that needs additional storage space.
pub(crate) fn space(request: &impl Message) -> Option<RequestDemand> {
    Some(RequestDemand::new(ServingRequirement::FreeSpace, request))
}

pub(crate) fn time_to_live(request: &LeaseTimeToLiveRequest) -> Option<RequestDemand> {
    if request.keys {
        read(request)
    } else {
        Some(RequestDemand::new(ServingRequirement::Leader, request))
    }
}

pub(crate) fn range(request: &RangeRequest) -> Option<RequestDemand> {
    read(request).filter(|_| !request.serializable)
}

pub(crate) fn txn(request: &TxnRequest) -> Option<RequestDemand> {
    if state::is_read_only(request) {
        read(request).filter(|_| !state::is_serializable(request))
    } else if state::cost(&Command { txn: Some(request.clone()), ..Command::default() }) > 0 {
        space(request)
    } else {
        write(request)
    }
}

pub(crate) fn members(request: &MemberListRequest) -> Option<RequestDemand> {
    read(request).filter(|_| request.linearizable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_go_client_is_diverted_only_for_requests_that_the_member_cannot_serve() {
        let request = LeaseTimeToLiveRequest::default();
        let demands = [time_to_live(&request), read(&request), write(&request), space(&request)];
        for (health, served) in [
            (ServingHealth::Drained, [true; 4]),
            (ServingHealth::Slow, [true; 4]),
            (ServingHealth::LowOnSpace, [true, true, true, false]),
            (ServingHealth::OutOfSpace, [true, true, false, false]),
            (ServingHealth::Stalled, [true, false, false, false]),
            (ServingHealth::Partitioned, [false; 4]),
        ] {
            let found = demands.map(|it| it.unwrap().is_met_by(health, Failover::NextEndpoint));
            assert_eq!(found, served, "{health:?}");
        }
    }
}
