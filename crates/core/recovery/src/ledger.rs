//! The replicated record of a cluster's own backups. It lets the cluster detect that another
//! cluster writes to the same backup target (a directory or a bucket).
//!
//! Before the manifest of a backup is written, the cluster commits an ID for that backup, called
//! its *identity*. A clone of the cluster, or a cluster whose disks were rolled back, lacks the
//! identities that were committed later. So it can detect that another writer saved those backups,
//! without relying on clocks or addresses.
//!
//! An identity consists of a 32-bit sequence number, followed by 32 random bits.

use alloc::vec::Vec;

use prost::Message;
use serde::{Deserialize, Serialize};

/// The maximum number of identities that a cluster retains (8 kB in total). The latest one is
/// usually enough. Older ones are needed if writing a manifest fails after its identity is
/// committed, or if the cluster switches back to an earlier target.
const IDENTITIES_MAX: usize = 1_024;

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

impl BackupLedger {
    /// Returns an identity for the next backup. It is never 0.
    #[must_use]
    pub fn next_identity(&self, random: u32) -> u64 {
        let sequence = self.identities.last().map_or(0, |last| last >> 32) + 1;
        sequence.min(u32::MAX.into()) << 32 | u64::from(random)
    }

    /// Returns whether `identity` is so old that the ledger may have dropped it.
    #[must_use]
    pub fn may_have_dropped(&self, identity: u64) -> bool {
        self.identities.len() == IDENTITIES_MAX && identity >> 32 <= self.identities[0] >> 32
    }

    /// Records the identity of a backup.
    pub fn add_identity(&mut self, identity: u64) {
        push_bounded(&mut self.identities, identity, IDENTITIES_MAX);
    }

    /// Records that a member's data was corrupt before this Raft index.
    pub fn add_corruption(&mut self, member: u64, index: u64) {
        self.corruptions.retain(|earlier| earlier.member != member);
        push_bounded(&mut self.corruptions, Corruption { member, index }, CORRUPTIONS_MAX);
    }
}

fn push_bounded<T>(items: &mut Vec<T>, item: T, length_max: usize) {
    items.push(item);
    items.drain(..items.len().saturating_sub(length_max));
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
}
