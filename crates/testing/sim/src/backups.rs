//! Simulates clusters that share a backup target, by the rules of [`recovery::tree`].
//!
//! A cluster is a log of unique entries, and a backup stores a part of that log. Saves and prunes
//! are *jobs* that take one step at a time, so they overlap, and can crash at any point. Meanwhile
//! clusters are cloned, rolled back, forced, restored and repaired. One step counts as one second.
//!
//! `checks.rs` has the invariants:
//!
//! - A backup restores the state that its cluster had.
//! - A restore without a name lacks no saved write, unless an operator has retired it.
//! - Pruning loses no saved write, and honors the retention that each backup records.
//! - A single cluster makes no second tip, unless a prune overtakes one of its saves.

mod checks;
mod events;
mod jobs;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use recovery::ledger::BackupLedger;
use recovery::tree::{Ancestry, BackupNode, BackupTree, Expiry, TipState};
use units::Time;

use crate::random::Random;
use crate::tally::{RunLog, Tally};
use crate::violation::Violation;

/// The number of steps in a run. It is enough for dozens of backups, and for them to expire.
const STEPS: u64 = 600;

/// The first cluster is production. The others are its clones and restore drills.
const CLUSTERS: usize = 3;

/// The number of jobs that can run at once.
const JOBS_MAX: usize = 4;

/// The retention periods that a cluster can have, in steps.
const RETENTION_STEPS: [u64; 3] = [10, 60, 150];

struct BackupRun<'a> {
    random: Random,
    tally: &'a mut Tally,
    /// The true time, in steps.
    now: u64,
    /// Whether the clusters have ledgers. Otherwise they stand for etcd.
    has_ledgers: bool,
    /// Whether each save keeps only the newest chain, as `--keep=1` does.
    prunes_manually: bool,
    clusters: [Option<ModelCluster>; CLUSTERS],
    /// The running jobs, each with its cluster.
    jobs: Vec<(usize, Job)>,
    backups: BTreeMap<u64, StoredBackup>,
    /// The chains that may be extended. Pruning closes a chain before it deletes from it.
    open_chains: BTreeSet<u64>,
    marks: Vec<(u64, TipState)>,
    /// The backups that were saved before a tip that an operator has retired or released.
    given_up: BTreeMap<u64, TipState>,
    /// Whether something has happened that justifies a second tip.
    may_fork: bool,
    /// Whether an etcd has taken a tip for its own without proof, which can lose writes.
    has_guessed: bool,
    has_pruned: bool,
}

#[derive(Clone, Default)]
struct ModelCluster {
    disk: ClusterDisk,
    /// An earlier state of the disk.
    disk_snapshot: Option<ClusterDisk>,
    /// Whether the member that backups are read from has corrupt data, unnoticed.
    is_corrupt: bool,
    clock_error: i64,
    keep_for: u64,
}

#[derive(Clone, Default)]
struct ClusterDisk {
    log: Vec<u64>,
    ledger: BackupLedger,
}

#[derive(Clone)]
struct StoredBackup {
    node: BackupNode,
    /// The cluster's log when the backup was read. A restore must yield it.
    state: Vec<u64>,
    /// Where the entries that this backup stores begin in `state`.
    first_entry: usize,
    is_corrupt: bool,
    /// The Raft index of the last repair before the save began.
    repaired_at: u64,
    /// The identities that the cluster had committed, up to this backup's own.
    committed: Vec<u64>,
    /// Whether the save has reported success.
    is_confirmed: bool,
    keep_for: u64,
    wall_time: i64,
    true_time: u64,
}

/// The next step of a save, or of the prune that follows it.
enum Job {
    /// Lists the target, and finds the parent.
    Plan {
        lists_all: bool,
    },
    /// Reads the cluster's data: all of it, or what follows `base_entries` entries.
    Read {
        ancestry: Ancestry,
        base_entries: Option<usize>,
        repaired_at: u64,
    },
    /// Commits the identity. The connection of the read is still open.
    Commit(Ancestry, StoredBackup),
    WriteManifest(StoredBackup),
    Confirm(BackupNode),
    /// Finds the expired backups for the writer of this tip, and closes their chains.
    Close(u64),
    /// Lists the target again, and gives up unless the same backups have expired.
    Recheck(u64, Expiry),
    /// Releases the backups that outlive their children.
    Release(Expiry),
    Delete(VecDeque<u64>),
}

/// Runs one sequence of saves, prunes and disasters.
pub(crate) fn run(
    mut random: Random,
    tally: &mut Tally,
    log: &mut RunLog,
) -> Result<(), Violation> {
    let event_permille = *random.pick(&[0, 10, 40]);
    let production = ModelCluster { keep_for: *random.pick(&RETENTION_STEPS), ..<_>::default() };
    let has_ledgers = random.permille(800);
    let prunes_manually = random.permille(300);
    let mut run = BackupRun {
        random,
        tally,
        now: 0,
        has_ledgers,
        prunes_manually,
        clusters: [Some(production), None, None],
        jobs: Vec::new(),
        backups: BTreeMap::new(),
        open_chains: BTreeSet::new(),
        marks: Vec::new(),
        given_up: BTreeMap::new(),
        // Without a ledger, concurrent saves cannot know of each other.
        may_fork: !has_ledgers,
        has_guessed: false,
        has_pruned: false,
    };
    for now in 0..STEPS {
        run.now = now;
        let at = run.random.below(CLUSTERS);
        let what = match run.random.permille(event_permille) {
            true => format!("cluster {at} {}", run.inject_event(at)),
            false => run.work(at)?,
        };
        log.add(Time::ZERO, || format!("step {now}: {what}"));
    }
    Ok(())
}

impl BackupRun<'_> {
    /// Writes to a cluster, and starts a save, advances a job or crashes one. Returns a description
    /// for the log.
    fn work(&mut self, at: usize) -> Result<String, Violation> {
        if let Some(cluster) = &mut self.clusters[at] {
            cluster.disk.log.push(self.random.next());
            if self.jobs.is_empty() || self.jobs.len() < JOBS_MAX && self.random.permille(200) {
                self.jobs.push((at, Job::Plan { lists_all: false }));
            }
        }
        if self.jobs.is_empty() {
            return Ok("nothing".to_owned());
        }
        let (owner, job) = self.jobs.swap_remove(self.random.below(self.jobs.len()));
        let what = format!("cluster {owner}: {job}");
        if self.random.permille(30) {
            return Ok(format!("{what} crashes"));
        }
        let next = self.advance(owner, job)?;
        self.jobs.extend(next.map(|job| (owner, job)));
        Ok(what)
    }

    /// Lists the whole target.
    fn tree(&self) -> BackupTree {
        let mut tree = BackupTree::default();
        self.backups.values().for_each(|backup| tree.insert(backup.node.clone()));
        self.marks.iter().for_each(|(tip, state)| tree.mark(*tip, *state));
        tree
    }

    fn cluster(&mut self, at: usize) -> &mut ModelCluster {
        self.clusters[at].as_mut().expect("the cluster exists")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_sequences_violate_no_invariant_and_cover_each_situation() {
        let mut tally = Tally::default();
        for seed in 1..=300 {
            let mut log = RunLog::new(true);
            if let Err(violation) = run(Random::new(seed), &mut tally, &mut log) {
                panic!("{}\nseed {seed}: {violation}", log.into_lines().join("\n"));
            }
        }
        let situations = Vec::from_iter(tally.iter().map(|(what, _)| &what["backups: ".len()..]));
        let expected = "cloned, drill, expired, forced, outlived its children, \
            overtaken by a prune, released line expired, repaired, \
            restored, rolled back, second tip, several parents";
        assert_eq!(situations.join(", "), expected);
    }
}
