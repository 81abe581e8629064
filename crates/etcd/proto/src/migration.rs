//! The calls that move a cluster between etcd and etcdd.

/// The beginning of each error of a member that is out of service, because its data differs from
/// etcd's. Such a member has not begun the call that it refuses.
pub const OUT_OF_SERVICE: &str = "etcdd: this member is out of service";

/// The most levels of a key of the v2 API in an open cluster. The parser of JSON allows 128 levels,
/// and each directory takes two in a snapshot of etcd.
pub const V2_DEPTH_MAX: usize = 60;

/// An action of `Maintenance.Downgrade` that only etcdd knows. Its argument and its answer are in
/// the field `version`. Proxies pass these calls on, and etcd rejects them without an effect.
///
/// The numbers are far from etcd's, so that etcd can add actions of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationAction {
    /// Asks which program each member runs. Learners answer it, too. The answer looks like
    /// `{"open":"3.5","members":[{"id":1,"program":"etcd 3.5.33"}]}`, and `open` is `null` in a
    /// closed cluster.
    Status = 0x6d00,
    /// Closes the cluster for etcd.
    Finish = 0x6d01,
    /// Opens the cluster for the version of etcd in the argument, such as `3.6`. Without an
    /// argument, it is the version from which the cluster came, or else the newest.
    Reopen = 0x6d02,
    /// Asks for the result of `HashKV` on any member, also on a learner. The argument is the
    /// member's id and the revision, both decimal, with a space between them. The answer looks like
    /// `{"hash":7,"compacted":2,"newest":9}`. Learners answer it, too.
    Hash = 0x6d03,
}

impl MigrationAction {
    /// The action with this number in `DowngradeRequest::action`.
    #[must_use]
    pub fn of(number: i32) -> Option<Self> {
        let all = [Self::Status, Self::Finish, Self::Reopen, Self::Hash];
        all.into_iter().find(|action| action.number() == number)
    }

    /// The number for `DowngradeRequest::action`.
    #[must_use]
    pub fn number(self) -> i32 {
        self as i32
    }

    /// Whether the action changes nothing.
    #[must_use]
    pub fn only_reads(self) -> bool {
        matches!(self, Self::Status | Self::Hash)
    }
}
