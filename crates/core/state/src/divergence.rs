//! Reports of log entries that different etcd releases apply differently. In a mixed cluster, such
//! an entry can make the members diverge.

use proto::ApplyRule;
use units::Index;

/// An entry that may have had a different effect on an etcd member than on this one.
///
/// Usually, this member refused the entry only because of `rule`, a check that some etcd releases
/// lack, so such a release applied the entry. There are two exceptions:
/// - With [`ApplyRule::PermissionOrder`], both members applied the entry, but the effects can
///   differ.
/// - With [`ApplyRule::RangesInTransactions`], this member applied the entry, and an etcd member
///   may have refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DivergenceRisk {
    /// The index of the entry.
    pub index: Index,
    /// The rule that determined the entry's effect.
    pub rule: ApplyRule,
}
