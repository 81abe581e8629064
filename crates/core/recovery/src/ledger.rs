//! The replicated record of a cluster's own backups, which places each new one in the
//! [tree](crate::tree).
//!
//! Before the manifest of a backup is written, the cluster commits an ID for that backup, called
//! its *identity*. A clone of the cluster, or a cluster whose disks were rolled back, lacks the
//! identities that were committed later.
//!
//! The upper bits of an identity are the same for all backups in a target, and the others are
//! random. So frequent backups to one target do not displace the identities of another.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use prost::Message;
use serde::{Deserialize, Serialize};

/// The maximum number of identities that a cluster retains (8 kB in total).
const IDENTITIES_MAX: usize = 1_024;

/// The number of a target's latest identities that a full ledger drops last. One is usually enough.
/// More are needed if saves run concurrently, or fail after they have committed their identity.
const IDENTITIES_PER_TARGET: usize = 16;

/// The bits of an identity that identify the target. The random bits keep the names of a million
/// backups apart.
pub const TARGET_BITS: u64 = u64::MAX << 48;

/// The bits that identify the target until the cluster has enabled the tree.
pub const FLAT_TARGET_BITS: u64 = u64::MAX << 32;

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

/// Returns an identity for the backup that follows the one with `previous`. It is never 0.
#[must_use]
pub fn next_identity(previous: Option<u64>, random: u64, target_bits: u64) -> u64 {
    (previous.unwrap_or(random) & target_bits | random & !target_bits).max(1)
}

impl BackupLedger {
    /// Returns whether saves that have failed after their commit are about to displace this
    /// identity. It must then be committed again, or the next backup would lose its parent.
    #[must_use]
    pub fn is_displacing(&self, identity: u64) -> bool {
        let of_target = self.identities.iter().filter(|it| (*it ^ identity) & TARGET_BITS == 0);
        of_target.rev().position(|it| *it == identity) >= Some(IDENTITIES_PER_TARGET / 2)
    }

    /// Records the identity of a backup. A full ledger drops the oldest identity of a target that
    /// has more than it needs, or else the oldest of all.
    pub fn add_identity(&mut self, identity: u64, target_bits: u64) {
        self.identities.push(identity);
        if self.identities.len() <= IDENTITIES_MAX {
            return;
        }
        let mut counts = BTreeMap::<u64, usize>::new();
        for identity in &self.identities {
            *counts.entry(identity & target_bits).or_default() += 1;
        }
        let is_surplus = |identity: &u64| counts[&(identity & target_bits)] > IDENTITIES_PER_TARGET;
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
            ledger.add_identity(number, TARGET_BITS);
            ledger.add_corruption(number / 2, number);
        }
        assert_eq!(ledger.identities, Vec::from_iter(976..2_000));
        assert_eq!(ledger.corruptions.len(), CORRUPTIONS_MAX);
        assert_eq!(ledger.corruptions[0], Corruption { member: 984, index: 1_969 });
    }

    #[test]
    fn a_busy_target_does_not_displace_the_identities_of_another() {
        let mut ledger = BackupLedger::default();
        let weekly = 1 << 48;
        let busy = 2 << 48;
        (0..20).for_each(|number| ledger.add_identity(weekly + number, TARGET_BITS));
        (0..2_000).for_each(|number| ledger.add_identity(busy + number, TARGET_BITS));
        let expected = (weekly + 4..weekly + 20).chain(busy + 992..busy + 2_000);
        assert_eq!(ledger.identities, Vec::from_iter(expected));
    }

    #[test]
    fn failing_saves_do_not_displace_their_parent() {
        let mut ledger = BackupLedger::default();
        (1..=1_024).for_each(|target| ledger.add_identity(target << 48, TARGET_BITS));
        let parent = 1_024 << 48;
        for random in 1..2_000 {
            if ledger.is_displacing(parent) {
                ledger.add_identity(parent, TARGET_BITS);
            }
            ledger.add_identity(next_identity(Some(parent), random, TARGET_BITS), TARGET_BITS);
            assert!(ledger.identities.contains(&parent));
        }
        assert!(!ledger.is_displacing(1 << 48), "a forgotten identity must not return");
    }
}
