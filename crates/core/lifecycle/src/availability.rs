//! Whether a running member can serve. Calls, streams and health pages all ask here.

use journal::FaultKind;

/// What a call, a stream or a health check needs. All of them need data that is right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requirements {
    /// A member that answers more than the calls of etcd's learners.
    pub voter: bool,
    /// A journal that accepts writes, if the member has one.
    pub journal: bool,
    /// A leader.
    pub leader: bool,
}

impl Requirements {
    /// Only the member's own data.
    pub const DATA: Self = Self { voter: false, journal: false, leader: false };

    /// A member that is no learner, or serves as one.
    pub const VOTER: Self = Self { voter: true, ..Self::DATA };

    /// A member that knows a leader.
    pub const LEADER: Self = Self { leader: true, ..Self::DATA };

    /// Everything that a linearizable read needs.
    pub const LINEARIZABLE: Self = Self { journal: true, ..Self::LEADER };
}

/// Why a member cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnavailableReason {
    /// Its data differs from that of the members that run etcd.
    OutOfService,
    /// It is a learner.
    Learner,
    /// Its journal refuses writes.
    Journal(FaultKind),
    /// It knows no leader.
    NoLeader,
}

/// What is wrong with a member at one moment. The default has nothing wrong, so an owner reads only
/// the facts that a [`Requirements`] names.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServingStatus {
    /// See [`state::Published::out_of_service`].
    pub is_out_of_service: bool,
    /// Whether it is a learner without `--learner-serves`.
    pub is_limited_learner: bool,
    /// The fault because of which its journal refuses requests.
    pub journal_fault: Option<FaultKind>,
    /// Whether it knows no leader.
    pub lacks_leader: bool,
}

impl ServingStatus {
    /// The first obstacle to this need. The order is etcd's, and decides the error.
    #[inline]
    #[must_use]
    pub fn unavailable_reason(self, required: Requirements) -> Option<UnavailableReason> {
        if self.is_out_of_service {
            Some(UnavailableReason::OutOfService)
        } else if required.voter && self.is_limited_learner {
            Some(UnavailableReason::Learner)
        } else if let Some(fault) = self.journal_fault.filter(|_| required.journal) {
            Some(UnavailableReason::Journal(fault))
        } else {
            (required.leader && self.lacks_leader).then_some(UnavailableReason::NoLeader)
        }
    }
}
