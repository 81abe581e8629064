//! Examples of the tree's rules. The simulator combines them at random (`backups.rs` in `sim`).

use core::time::Duration;

use super::*;
use crate::ledger::BackupLedger;
use crate::retention::ChainAge;

/// Builds a tree from each backup's identity, chain and parents. The identity also serves as its
/// number and its Raft index.
fn tree(backups: &[(u64, u64, &[u64])]) -> BackupTree {
    let mut tree = BackupTree::default();
    for &(id, chain, parents) in backups {
        tree.insert(BackupNode { id, number: id, index: id, chain, parents: parents.into() });
    }
    tree
}

/// Production has saved 1, 2, 4, 5 and 6 in three chains, and a clone has continued 2 with 3.
fn with_clone() -> BackupTree {
    tree(&[(1, 1, &[]), (2, 1, &[1]), (3, 1, &[2]), (4, 4, &[2]), (5, 4, &[4]), (6, 6, &[5])])
}

fn ledger(identities: &[u64]) -> BackupLedger {
    BackupLedger { identities: identities.into(), ..BackupLedger::default() }
}

fn ids(nodes: Vec<&BackupNode>) -> Vec<u64> {
    nodes.iter().map(|node| node.id).collect()
}

/// Returns what the writer of `own` may delete at second 10. Each backup was saved at the second of
/// its identity, and `keep_for_s` gives the retention period of each chain.
fn expired(tree: &BackupTree, own: u64, keep_for_s: fn(u64) -> u64) -> Expiry {
    let age = |id: u64| ChainAge { wall: Duration::from_secs(10 - id), monotonic: None };
    tree.expired(own, 1, |chain| ChainRetention {
        start: age(chain[0].id),
        end: age(chain[chain.len() - 1].id),
        keep_for: Duration::from_secs(keep_for_s(chain[0].chain)),
        is_complete: chain[0].is_full(),
    })
}

#[test]
fn a_restore_must_choose_until_only_one_tip_is_live() {
    let mut tree = with_clone();
    assert_eq!(ids(tree.restore_candidates()), [3, 6]);
    tree.mark(3, TipState::Retired);
    assert_eq!(ids(tree.restore_candidates()), [6]);
    tree.insert(BackupNode { id: 7, number: 7, index: 4, chain: 1, parents: [3].into() });
    assert_eq!(ids(tree.restore_candidates()), [6, 7], "the clone still runs");
}

#[test]
fn of_two_concurrent_saves_the_one_with_the_newer_data_is_restored_and_continued() {
    let mut tree = tree(&[(1, 1, &[])]);
    let ancestry = tree.ancestry(&ledger(&[1]), &BTreeMap::new());
    let committed = ledger(&[1, 3, 2]);
    for id in [2, 3] {
        let parents = ancestry.parents(id, &committed).unwrap();
        tree.insert(BackupNode { id, number: ancestry.number, index: id, chain: 1, parents });
    }
    assert_eq!([tree.tips(), tree.restore_candidates()].map(ids), [[2], [3]]);
    assert_eq!(tree.ancestry(&committed, &BTreeMap::new()).parent.as_ref(), tree.get(3));
}

#[test]
fn a_save_fails_if_the_disk_is_rolled_back_before_its_commit() {
    let ancestry = with_clone().ancestry(&ledger(&[1, 2, 3]), &BTreeMap::new());
    assert_eq!(ancestry.parents(7, &ledger(&[1, 2, 3, 7])), Some([3].into()));
    assert_eq!(ancestry.parents(7, &ledger(&[1, 2, 7])), None);
}

#[test]
fn a_missing_backup_starts_a_chain_that_joins_both_parts() {
    let tree = tree(&[(1, 1, &[]), (3, 1, &[2])]);
    let ancestry = tree.ancestry(&ledger(&[1, 2, 3]), &BTreeMap::new());
    assert!(!ancestry.may_be_incremental);
    assert_eq!(ancestry.parents(4, &ledger(&[1, 2, 3, 4])), Some([3, 1].into()));
}

#[test]
fn a_chain_that_began_before_a_repair_is_not_extended() {
    let tree = tree(&[(1, 1, &[]), (3, 1, &[1])]);
    let mut ledger = ledger(&[1, 3]);
    assert!(tree.ancestry(&ledger, &BTreeMap::new()).may_be_incremental);
    ledger.add_corruption(7, 2);
    assert!(!tree.ancestry(&ledger, &BTreeMap::new()).may_be_incremental);
}

#[test]
fn without_a_ledger_an_inconclusive_comparison_claims_only_the_only_live_tip() {
    let unknown = [3, 6].map(|tip| (tip, Continuity::Unknown)).into();
    let mut tree = with_clone();
    assert_eq!(tree.ancestry(&ledger(&[]), &unknown).parent, None);
    tree.mark(6, TipState::Retired);
    let ancestry = tree.ancestry(&ledger(&[]), &unknown);
    assert!(!ancestry.may_be_incremental);
    assert_eq!(ancestry.parents(7, &ledger(&[])), Some([3].into()));
}

#[test]
fn shared_backups_expire_only_after_the_other_tip_is_released() {
    let mut tree = with_clone();
    for state in [TipState::Live, TipState::Retired] {
        tree.mark(3, state);
        assert_eq!(expired(&tree, 6, |_| 4).deleted, [4, 5]);
        assert!(expired(&tree, 3, |_| 0).deleted.is_empty());
    }
    tree.mark(3, TipState::Released);
    assert_eq!(expired(&tree, 6, |_| 4).deleted, [1, 2, 3, 4, 5]);
    assert_eq!(expired(&tree, 6, |_| 6).deleted, [1, 2, 3]);
}

#[test]
fn a_chain_that_outlives_its_descendants_is_released() {
    let tree = tree(&[(1, 1, &[]), (2, 2, &[1]), (3, 3, &[2]), (4, 4, &[3])]);
    assert_eq!(expired(&tree, 4, |_| 1), Expiry { released: [].into(), deleted: [1, 2, 3].into() });
    let expiry = expired(&tree, 4, |chain| if chain == 1 { 100 } else { 1 });
    assert_eq!(expiry, Expiry { released: [1].into(), deleted: [2, 3].into() });
}

#[test]
fn a_tip_with_older_data_than_its_parent_is_kept() {
    assert_eq!(expired(&tree(&[(2, 2, &[]), (1, 1, &[2])]), 1, |_| 0), Expiry::default());
}

#[test]
fn a_chain_that_looks_older_than_a_kept_ancestor_is_kept() {
    let mut tree = BackupTree::default();
    for (number, id, parent) in [(1, 9, 0), (2, 2, 9), (3, 3, 2)] {
        tree.insert(BackupNode { id, number, index: number, chain: id, parents: [parent].into() });
    }
    assert_eq!(expired(&tree, 3, |_| 5), Expiry::default());
}

#[test]
fn a_cycle_of_renamed_files_is_not_restorable() {
    let tree = tree(&[(2, 1, &[3]), (3, 1, &[2])]);
    assert_eq!((tree.restore_path(3), ids(tree.line(3))), (None, [2, 3].into()));
}
