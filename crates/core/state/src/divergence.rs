//! Entries about whose effect releases of etcd disagree.

use proto::ApplyRule;
use units::Index;

/// An entry that this member has refused only because of a rule. A release of etcd without that
/// rule has applied the entry, so its state differs from this member's. For
/// [`ApplyRule::PermissionOrder`], both have applied the entry, and the effects can differ. For
/// [`ApplyRule::RangesInTransactions`], this member has applied it, and some etcd has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DivergenceRisk {
    /// The index of the entry.
    pub index: Index,
    /// The rule that has decided it.
    pub rule: ApplyRule,
}
