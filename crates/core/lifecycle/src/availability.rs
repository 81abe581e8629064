//! Decides whether a running member can serve a request. RPCs, streams and health checks all use
//! this one check.

use journal::FaultKind;

/// The conditions that an RPC, a stream or a health check requires. All of them also require that
/// the member's data is correct.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requirements {
    /// The member must serve all RPCs, not only those that an etcd learner serves.
    pub voter: bool,
    /// With `--consensus=journal`, the journal must accept writes.
    pub journal: bool,
    /// The member must know a leader.
    pub leader: bool,
}

impl Requirements {
    /// Requires only the member's local data.
    pub const DATA: Self = Self { voter: false, journal: false, leader: false };

    /// Requires a voter, or a learner that serves all RPCs.
    pub const VOTER: Self = Self { voter: true, ..Self::DATA };

    /// Requires a known leader.
    pub const LEADER: Self = Self { leader: true, ..Self::DATA };

    /// Requires everything that a linearizable read needs.
    pub const LINEARIZABLE: Self = Self { journal: true, ..Self::LEADER };
}

/// Why a member cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnavailableReason {
    /// The member is in a mixed cluster, and its data differs from that of the members that run
    /// etcd.
    OutOfService,
    /// The member is a learner.
    Learner,
    /// The journal rejects writes because of this kind of database error.
    Journal(FaultKind),
    /// The member knows no leader.
    NoLeader,
}

/// The problems that a member has at one moment. The default value has none, so a caller only has
/// to fill in the fields that its [`Requirements`] refer to.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServingStatus {
    /// Whether the member's data must not be served. See [`state::Published::out_of_service`].
    pub is_out_of_service: bool,
    /// Whether the member is a learner that serves only the RPCs that an etcd learner serves,
    /// because `--learner-serves` is not set.
    pub is_limited_learner: bool,
    /// The database error that makes the journal reject requests, if any.
    pub journal_fault: Option<FaultKind>,
    /// Whether the member knows no leader.
    pub lacks_leader: bool,
}

impl ServingStatus {
    /// Returns the first requirement that is not met. The checks are in etcd's order, which decides
    /// the error that clients see.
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
