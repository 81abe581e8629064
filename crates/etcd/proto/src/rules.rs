//! Changes that etcd patch releases have made to how a committed entry is applied. Each change is
//! an [`ApplyRule`].
//!
//! etcdd follows all of these rules. An etcd release that lacks a rule applies some entries that
//! etcdd rejects, so their data can diverge if they are members of the same cluster.

use core::fmt;

/// The placeholder patch number for a minor version in which no release has the rule.
const NEVER: u16 = u16::MAX;

/// A rule for applying committed entries that some etcd releases lack. Most rules make a member
/// reject an entry that older releases apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ApplyRule {
    /// A permission with an invalid range cannot be granted.
    GrantedRanges,
    /// Permissions are checked in nested transactions. A release without this rule also lacks
    /// [`PermissionsInTransactions`](Self::PermissionsInTransactions).
    NestedPermissions,
    /// A put in a nested transaction is rejected while the NOSPACE alarm is active.
    NestedPutsNeedSpace,
    /// A role's permissions for the same key stay in the order in which they were granted. Unlike
    /// the other rules, this one changes an entry's effect, and no etcd release has it.
    PermissionOrder,
    /// Permissions are checked while an alarm is active.
    PermissionsDuringAlarms,
    /// Permissions are checked in nested transactions, and for the `prev_kv` and `lease` fields of
    /// puts in transactions.
    PermissionsInTransactions,
    /// The NOSPACE and CORRUPT alarms each stay in effect when the other is raised or cleared.
    SeparateAlarms,
    /// A transaction writes nothing if one of its range requests fails. Without this rule, only the
    /// member that received the request rejects the transaction.
    RangesInTransactions,
}

impl ApplyRule {
    /// Returns whether the etcd release `[major, minor, patch]` has the rule.
    #[must_use]
    pub fn is_in(self, release: [u16; 3]) -> bool {
        self.first_release(release).is_some_and(|first| first <= release)
    }

    /// Returns the first patch release of the given minor version that has the rule, if any.
    #[must_use]
    pub fn first_release(self, [major, minor, _]: [u16; 3]) -> Option<[u16; 3]> {
        // The first patch release of 3.4, 3.5, 3.6 and 3.7 that has the rule.
        let patches = match self {
            Self::GrantedRanges => [25, 8, 0, 0],
            Self::NestedPermissions => [42, 28, 9, 0],
            Self::NestedPutsNeedSpace => [NEVER, 33, 14, 1],
            Self::PermissionOrder => [NEVER; 4],
            // 3.5.33 lacks this rule. To be safe, 3.5.34 to 3.5.36 are assumed to lack it too.
            Self::PermissionsDuringAlarms => [NEVER, 37, 0, 0],
            Self::PermissionsInTransactions => [44, 30, 11, 0],
            Self::RangesInTransactions => [NEVER, NEVER, NEVER, 0],
            Self::SeparateAlarms => [NEVER, NEVER, 0, 0],
        };
        let patch = match (major, minor) {
            (..3, _) | (3, ..4) => NEVER,
            (3, 4..=7) => patches[usize::from(minor - 4)],
            _ => 0,
        };
        (patch != NEVER).then_some([major, minor, patch])
    }
}

/// Describes what a release without the rule does.
impl fmt::Display for ApplyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::GrantedRanges => "grants permissions with invalid ranges",
            Self::NestedPermissions => "checks no permissions in nested transactions",
            Self::NestedPutsNeedSpace => "applies nested puts during the alarm NOSPACE",
            Self::PermissionOrder => "may keep a role's former access after a narrower grant",
            Self::PermissionsDuringAlarms => "checks no permissions during an alarm",
            Self::PermissionsInTransactions => "does not check all permissions in transactions",
            Self::RangesInTransactions => "refuses a failed transaction on one member only",
            Self::SeparateAlarms => "ignores an alarm when another one begins or ends",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ApplyRule;

    #[test]
    fn each_minor_version_has_its_own_first_release() {
        let rule = ApplyRule::PermissionsInTransactions;
        for release in [[3, 4, 44], [3, 5, 30], [3, 6, 14], [3, 7, 0], [3, 8, 0]] {
            assert!(rule.is_in(release), "{release:?}");
        }
        for release in [[2, 9, 0], [3, 3, 99], [3, 5, 29], [3, 6, 10]] {
            assert!(!rule.is_in(release), "{release:?}");
        }
        let nested = ApplyRule::NestedPermissions;
        assert!(nested.is_in([3, 5, 28]) && nested.is_in([3, 6, 9]) && !nested.is_in([3, 5, 27]));
        assert_eq!(rule.first_release([3, 5, 1]), Some([3, 5, 30]));
        assert_eq!(ApplyRule::SeparateAlarms.first_release([3, 5, 33]), None);
    }
}
