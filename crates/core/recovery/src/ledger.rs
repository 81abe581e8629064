//! The replicated record of a cluster's own backups. It lets the cluster detect that another
//! cluster writes to the same backup target.
//!
//! Before the manifest of a backup is written, the cluster commits an ID for that backup, called
//! its *identity*. A clone of the cluster, or a cluster whose disks were rolled back, lacks the
//! identities that were committed later. So it can detect that another writer saved those backups,
//! without relying on clocks or addresses.
//!
//! The upper 32 bits of an identity are the same for all backups in a target, and the lower 32 bits
//! are random. So frequent backups to one target do not displace the identities of another.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use prost::Message;
use serde::{Deserialize, Serialize};

/// The maximum number of identities that a cluster retains (8 kB in total).
const IDENTITIES_MAX: usize = 1_024;

/// The number of a target's latest identities that a full ledger drops last. One is usually enough.
/// More are needed if saves run concurrently, or fail after they have committed their identity.
const IDENTITIES_PER_TARGET: usize = 16;

/// The bits of an identity that identify the target.
const TARGET_BITS: u64 = u64::MAX << 32;

/// The maximum number of members whose last corruption is retained. It is small because every
/// backup manifest contains this list.
const CORRUPTIONS_MAX: usize = 16;

/// The replicated record of a cluster's backups. Snapshot files do not contain it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BackupLedger {
    /// The identities of the latest backups, oldest first.
    #[prost(fixed64, repeated, tag = "1")]
    pub identities: Vec<u64>,
    /// The last corruption of each member, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub corruptions: Vec<Corruption>,
}

/// A CORRUPT alarm, or the repair of a member.
#[derive(Clone, Copy, PartialEq, Eq, Message, Deserialize, Serialize)]
pub struct Corruption {
    /// The member's ID; 0 if the alarm does not identify a member.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The Raft index of the alarm or the repair.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// Returns an identity for the next backup in a target. It is never 0. `previous` is the identity
/// that the target's newest backup records.
#[must_use]
pub fn next_identity(previous: Option<u64>, random: u64) -> u64 {
    (previous.unwrap_or(random) & TARGET_BITS | random & !TARGET_BITS).max(1)
}

impl BackupLedger {
    /// Returns whether the ledger has any identity from the same target as `identity`.
    #[must_use]
    pub fn knows_target_of(&self, identity: u64) -> bool {
        self.identities.iter().any(|known| known & TARGET_BITS == identity & TARGET_BITS)
    }

    /// Records the identity of a backup. A full ledger drops the oldest identity of a target that
    /// has more than it needs, or else the oldest of all.
    pub fn add_identity(&mut self, identity: u64) {
        self.identities.push(identity);
        if self.identities.len() <= IDENTITIES_MAX {
            return;
        }
        let mut counts = BTreeMap::<u64, usize>::new();
        for identity in &self.identities {
            *counts.entry(identity & TARGET_BITS).or_default() += 1;
        }
        let is_surplus = |identity: &u64| counts[&(identity & TARGET_BITS)] > IDENTITIES_PER_TARGET;
        self.identities.remove(self.identities.iter().position(is_surplus).unwrap_or(0));
    }

    /// Records that a member's data was corrupt before this Raft index.
    pub fn add_corruption(&mut self, member: u64, index: u64) {
        self.corruptions.retain(|earlier| earlier.member != member);
        self.corruptions.push(Corruption { member, index });
        self.corruptions.drain(..self.corruptions.len().saturating_sub(CORRUPTIONS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_ledger_drops_its_oldest_records() {
        let mut ledger = BackupLedger::default();
        for number in 0..2_000 {
            ledger.add_identity(number);
            ledger.add_corruption(number / 2, number);
        }
        assert_eq!(ledger.identities, Vec::from_iter(976..2_000));
        assert_eq!(ledger.corruptions.len(), CORRUPTIONS_MAX);
        assert_eq!(ledger.corruptions[0], Corruption { member: 984, index: 1_969 });
    }

    #[test]
    fn a_busy_target_does_not_displace_the_identities_of_another() {
        let mut ledger = BackupLedger::default();
        let weekly = 1 << 32;
        let busy = 2 << 32;
        (0..20).for_each(|number| ledger.add_identity(next_identity(Some(weekly), number)));
        (0..2_000).for_each(|number| ledger.add_identity(next_identity(Some(busy), number)));
        let expected = (weekly + 4..weekly + 20).chain(busy + 992..busy + 2_000);
        assert_eq!(ledger.identities, Vec::from_iter(expected));
    }

    #[test]
    fn a_ledger_with_too_many_targets_forgets_the_least_recently_used() {
        let mut ledger = BackupLedger::default();
        (1..=1_025).for_each(|target| ledger.add_identity(next_identity(None, target << 32)));
        assert_eq!([1 << 32, 2 << 32].map(|it| ledger.knows_target_of(it + 7)), [false, true]);
    }
}
