//! What a request needs from the cluster. The table of calls names one of these functions after
//! `needs`. They return `None` for a request that a member answers alone.

use std::hash::{DefaultHasher, Hasher};

use lifecycle::Fitness;
use prost::Message;
use proto::etcdserverpb::{MemberListRequest, RangeRequest, TxnRequest};

/// A request that only a current member can serve.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    writes: bool,
    /// It is equal for all attempts of a call.
    pub(super) digest: u64,
}

impl Demand {
    pub(super) fn is_met_by(self, fitness: Fitness) -> bool {
        if self.writes { fitness == Fitness::Fit } else { fitness.is_current() }
    }
}

pub(crate) fn read(request: &impl Message) -> Option<Demand> {
    let mut hasher = DefaultHasher::new();
    hasher.write(&request.encode_to_vec());
    Some(Demand { writes: false, digest: hasher.finish() })
}

pub(crate) fn write(request: &impl Message) -> Option<Demand> {
    Some(Demand { writes: true, ..read(request)? })
}

pub(crate) fn range(request: &RangeRequest) -> Option<Demand> {
    read(request).filter(|_| !request.serializable)
}

pub(crate) fn txn(request: &TxnRequest) -> Option<Demand> {
    if state::is_read_only(request) {
        read(request).filter(|_| !state::is_serializable(request))
    } else {
        write(request)
    }
}

pub(crate) fn members(request: &MemberListRequest) -> Option<Demand> {
    read(request).filter(|_| request.linearizable)
}
