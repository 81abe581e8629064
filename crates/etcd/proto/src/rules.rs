//! The rules for applying an entry that patch releases of etcd have added.
//!
//! etcdd follows all of them. A release of etcd that lacks a rule applies some entries that etcdd
//! refuses, and their data differs from then on.

use core::fmt;

/// The first release of a minor version that has a rule, if none has it.
const NEVER: u16 = u16::MAX;

/// A rule by which newer releases of etcd refuse a committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ApplyRule {
    /// A permission with an invalid range cannot be granted.
    GrantedRanges,
    /// Permissions are checked in nested transactions. A release without this rule also lacks
    /// [`PermissionsInTransactions`](Self::PermissionsInTransactions).
    NestedPermissions,
    /// A put in a nested transaction is refused during the alarm NOSPACE.
    NestedPutsNeedSpace,
    /// The permissions of a role that have the same key stay in the order of their grants. Unlike
    /// the other rules, this one changes the effect of an entry, and no release has it.
    PermissionOrder,
    /// Permissions are checked while an alarm is active.
    PermissionsDuringAlarms,
    /// Permissions are checked in nested transactions, and for `prev_kv` and the leases of puts in
    /// transactions.
    PermissionsInTransactions,
    /// Each of the alarms NOSPACE and CORRUPT stays in force when the other one begins or ends.
    SeparateAlarms,
    /// A transaction writes nothing if one of its ranges fails. Without this rule, only the member
    /// whose client waits refuses it.
    RangesInTransactions,
}

impl ApplyRule {
    /// Whether the release with these three numbers has the rule.
    #[must_use]
    pub fn is_in(self, release: [u16; 3]) -> bool {
        self.first_release(release).is_some_and(|first| first <= release)
    }

    /// The first release that has the rule, among those with the minor version of this release.
    #[must_use]
    pub fn first_release(self, [major, minor, _]: [u16; 3]) -> Option<[u16; 3]> {
        // The patch numbers for 3.4, 3.5, 3.6 and 3.7.
        let patches = match self {
            Self::GrantedRanges => [25, 8, 0, 0],
            Self::NestedPermissions => [42, 28, 9, 0],
            Self::NestedPutsNeedSpace => [NEVER, 33, 14, 1],
            Self::PermissionOrder => [NEVER; 4],
            // 3.5.33 lacks it. The patches in between count as lacking it, which is the safe guess.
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

/// What a release without the rule does.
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
