//! What a request needs from the cluster. The table of calls names one of these functions after
//! `needs`. They return `None` for a request that a member answers alone.

use std::hash::{DefaultHasher, Hasher};

use lifecycle::Fitness;
use prost::Message;
use proto::etcdserverpb::{LeaseTimeToLiveRequest, MemberListRequest, RangeRequest, TxnRequest};
use services::Failover;
use state::Command;

/// A request that a member cannot always serve.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    requirement: Requirement,
    /// It is equal for all attempts of a call.
    pub(super) digest: u64,
}

/// Each requirement includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Requirement {
    Leader,
    CurrentState,
    WritableLog,
    FreeSpace,
}

impl Demand {
    fn new(requirement: Requirement, request: &impl Message) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(&request.encode_to_vec());
        Self { requirement, digest: hasher.finish() }
    }

    pub(super) fn is_met_by(self, fitness: Fitness, failover: Failover) -> bool {
        let missing = match fitness {
            Fitness::Fit | Fitness::Drained => return true,
            // Refusals would add to the latency of a client with one endpoint.
            Fitness::Slow if failover != Failover::OtherEndpoint => return true,
            Fitness::CutOff => Requirement::Leader,
            Fitness::Slow | Fitness::Behind | Fitness::Full => Requirement::CurrentState,
            Fitness::OutOfSpace => Requirement::WritableLog,
            Fitness::LowOnSpace => Requirement::FreeSpace,
        };
        self.requirement < missing
    }
}

pub(crate) fn read(request: &impl Message) -> Option<Demand> {
    Some(Demand::new(Requirement::CurrentState, request))
}

pub(crate) fn write(request: &impl Message) -> Option<Demand> {
    Some(Demand::new(Requirement::WritableLog, request))
}

pub(crate) fn space(request: &impl Message) -> Option<Demand> {
    Some(Demand::new(Requirement::FreeSpace, request))
}

pub(crate) fn time_to_live(request: &LeaseTimeToLiveRequest) -> Option<Demand> {
    if request.keys { read(request) } else { Some(Demand::new(Requirement::Leader, request)) }
}

pub(crate) fn range(request: &RangeRequest) -> Option<Demand> {
    read(request).filter(|_| !request.serializable)
}

pub(crate) fn txn(request: &TxnRequest) -> Option<Demand> {
    if state::is_read_only(request) {
        read(request).filter(|_| !state::is_serializable(request))
    } else if state::cost(&Command { txn: Some(request.clone()), ..Command::default() }) > 0 {
        space(request)
    } else {
        write(request)
    }
}

pub(crate) fn members(request: &MemberListRequest) -> Option<Demand> {
    read(request).filter(|_| request.linearizable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_go_client_is_refused_only_what_the_member_cannot_do() {
        let request = LeaseTimeToLiveRequest::default();
        let demands = [time_to_live(&request), read(&request), write(&request), space(&request)];
        for (fitness, served) in [
            (Fitness::Drained, [true; 4]),
            (Fitness::Slow, [true; 4]),
            (Fitness::LowOnSpace, [true, true, true, false]),
            (Fitness::OutOfSpace, [true, true, false, false]),
            (Fitness::Behind, [true, false, false, false]),
            (Fitness::CutOff, [false; 4]),
        ] {
            let found = demands.map(|it| it.unwrap().is_met_by(fitness, Failover::NextEndpoint));
            assert_eq!(found, served, "{fitness:?}");
        }
    }
}
