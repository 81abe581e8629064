//! What a request needs from the cluster. The table of calls names one of these functions after
//! `needs`. They return `None` for a request that a member answers alone.

use std::hash::{DefaultHasher, Hasher};

use lifecycle::ServingHealth;
use prost::Message;
use proto::etcdserverpb::{LeaseTimeToLiveRequest, MemberListRequest, RangeRequest, TxnRequest};
use services::Failover;
use state::Command;

/// A request that a member cannot always serve.
#[derive(Clone, Copy)]
pub(crate) struct RequestDemand {
    requirement: ServingRequirement,
    /// It is equal for all attempts of a call.
    pub(super) digest: u64,
}

/// Each requirement includes the ones before it.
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

    pub(super) fn is_met_by(self, health: ServingHealth, failover: Failover) -> bool {
        let missing = match health {
            ServingHealth::Healthy | ServingHealth::Drained => return true,
            // Refusals would add to the latency of a client with one endpoint.
            ServingHealth::Slow if failover != Failover::OtherEndpoint => return true,
            ServingHealth::Partitioned => ServingRequirement::Leader,
            ServingHealth::Slow | ServingHealth::Behind | ServingHealth::BehindAndFull => {
                ServingRequirement::CurrentState
            }
            ServingHealth::OutOfSpace => ServingRequirement::WritableLog,
            ServingHealth::LowOnSpace => ServingRequirement::FreeSpace,
        };
        self.requirement < missing
    }
}

pub(crate) fn read(request: &impl Message) -> Option<RequestDemand> {
    Some(RequestDemand::new(ServingRequirement::CurrentState, request))
}

pub(crate) fn write(request: &impl Message) -> Option<RequestDemand> {
    Some(RequestDemand::new(ServingRequirement::WritableLog, request))
}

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
            (ServingHealth::Behind, [true, false, false, false]),
            (ServingHealth::Partitioned, [false; 4]),
        ] {
            let found = demands.map(|it| it.unwrap().is_met_by(health, Failover::NextEndpoint));
            assert_eq!(found, served, "{health:?}");
        }
    }
}
