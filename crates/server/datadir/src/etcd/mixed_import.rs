//! Imports an etcd data directory into a new engine and Raft log while the other members keep
//! running. The member then continues in a mixed cluster of etcd and etcdd.
//!
//! In the diagram, `membership_position` is the entry at which etcd recorded the membership, and
//! `consistent_index` is the last entry whose effect is in etcd's database. The labels show how the
//! import applies each range of entries to the new engine.
//!
//! ```text
//!   membership_position     consistent_index        commit           last
//!      ├──────────────────────────┼────────────────────┼───────────────┤
//!        only membership changes    applied in full      not applied
//!        and member attributes
//!                    ├──────────── copied unchanged to the new log ────┤
//! ```
//!
//! This member can become the leader and replicate its entries to etcd, so no entry may be
//! modified. The import fails on any entry that etcdd cannot apply exactly as etcd does.

use std::path::Path;

use raftlog::Marker;
use state::database::MixedClusterState;
use state::mixed::V2Content;
use state::{Published, ReplicatedState, Version};
use units::{EntryKind, Index, Time};

use super::database::{NEWEST_VERSION, etcd_version};
use super::entries::{self, PASSWORD_HASH_VERSION_MIN};
use super::import::EtcdFiles;
use super::v2::{V2Replay, version_and_member_set_by};
use crate::convert::log_site;
use crate::directory::log_dir_name;
use crate::progress::ProgressFn;
use crate::target::TargetDir;
use crate::{ChosenStores, Error, log, machine};

/// The oldest cluster version with which etcdd can run in a mixed cluster.
const CLUSTER_VERSION_MIN: Version = etcd_version(4);

/// The maximum number of committed entries in the new log. etcd retains the same number, so that
/// slow followers can catch up without a snapshot.
pub(super) const RETAINED_ENTRIES_MAX: u64 = 5000;

/// The error text for an entry that only etcd can apply, and that is not in the database yet.
const ONLY_ETCD_CAN_APPLY: &str = "only etcd can apply it, and it is not in the database yet; \
    start this member with etcd, write any key with the v3 API, and stop it with SIGTERM";

/// The error text for a directory in which etcd has applied the `etcdctl migrate finish` entry,
/// which makes the cluster etcdd-only. etcd treats that entry as a no-op, so it may have applied
/// later entries differently from the other members.
const MISSED_MIGRATION_FINISH: &str = "it has finished the migration while this member ran etcd; \
    remove this member, and add it again with etcdd and an empty directory";

/// The import of one etcd member of a running cluster.
pub(super) struct MixedImport<'a> {
    /// The data directory, for error messages.
    pub(super) root: &'a Path,
    pub(super) files: EtcdFiles,
    /// A description of a peer whose etcd is too old to check all permissions in transactions.
    /// `None` if there is no such peer.
    pub(super) outdated_peer: Option<String>,
}

impl MixedImport<'_> {
    /// Writes the target's engine and log. `learners_max` is `--max-learners`.
    pub(super) fn write_data_dir(
        self,
        (stores, learners_max): (&ChosenStores, usize),
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let state = self.initial_state()?;
        let retained_after = self.check_log(state.mixed_version)?;
        let empty_engine = stores.engine.open_for_tools(&target.scratch.join("empty"))?;
        let empty_state = machine::published(&empty_engine)?;
        let v2 = self.replay_v2_store(&empty_state, learners_max)?;

        let EtcdFiles { opened_log, database, .. } = &self.files;
        let backend = database.load_mixed(&state, stores, target, on_progress)?;
        let mut machine = machine::open(&backend, learners_max)?;
        self.replay_membership(&mut machine)?;
        drop(machine);
        v2.write(&*backend, state.version)?;
        let mut machine = machine::open(&backend, learners_max)?;
        self.apply_committed(&mut machine)?;
        self.check_state(machine.published(), state.mixed_version)?;
        machine::finish_compaction(&mut machine)?;
        backend.sync()?;

        let position = log::position_at(opened_log, retained_after);
        let marker = Marker { position, ..machine::marker(machine.published()) };
        // Unlike in `import.rs`, the segment is not renamed to match etcd's last one. If an old
        // backup is copied over this log, etcd must fail to start: the backup lacks the votes that
        // this member has cast since.
        let log_dir = target.member.join(log_dir_name(&stores.names.log));
        let new = stores.log.create(&log_site(&log_dir), opened_log.identity)?;
        log::copy(opened_log, new, &marker, &mut Ok)
    }

    /// Returns the cluster state to load the database with. It has the cluster version as of the
    /// consistent index. Its v2 store is empty, and is written later.
    fn initial_state(&self) -> Result<MixedClusterState, Error> {
        let EtcdFiles {
            opened_log,
            database,
            consistent_index,
            membership_position,
            members,
            v2_store,
            ..
        } = &self.files;
        let mut version = v2_store.version.or(database.file().cluster_version()?);
        let mut newest = version;
        log::for_each_entry(opened_log, membership_position.index, &mut |entry| {
            if entry.index <= opened_log.hard_state.commit {
                newest = version_and_member_set_by(&entry).0.or(newest);
            }
            if entry.index <= *consistent_index {
                version = newest;
            }
            Ok(())
        })?;
        match newest {
            Some(mixed_version)
                if (CLUSTER_VERSION_MIN..=NEWEST_VERSION).contains(&mixed_version) =>
            {
                let members = members.clone();
                let applied = *membership_position;
                Ok(MixedClusterState {
                    members,
                    applied,
                    version,
                    mixed_version,
                    v2: V2Content::default(),
                })
            }
            Some(version) if version > etcd_version(0) => Err(self.cannot_convert(&format!(
                "the cluster's version is {version}; it must be from {CLUSTER_VERSION_MIN} to \
                 {NEWEST_VERSION}"
            ))),
            Some(_) | None => Err(self.cannot_convert(
                "the cluster has no version yet; if this directory is a restored snapshot, stop \
                 the members that still have their old data; otherwise start all its members with \
                 etcd, and wait until /version shows one",
            )),
        }
    }

    /// Checks that etcdd can apply the entries that are not in the database yet. Returns the index
    /// after which the new log starts.
    fn check_log(&self, version: Version) -> Result<Index, Error> {
        let EtcdFiles { opened_log, consistent_index, log, .. } = &self.files;
        let commit = opened_log.hard_state.commit;
        let oldest = Index(commit.0.saturating_sub(RETAINED_ENTRIES_MAX));
        let mut retained_after = opened_log.marker.position.index.max(oldest);
        log::for_each_entry(opened_log, retained_after.min(*consistent_index), &mut |entry| {
            let is_fatal = entries::could_stop_member(&entry, version, log)?;
            if is_fatal && entry.index > *consistent_index {
                return Err(entries::entry_error(&entry, log, ONLY_ETCD_CAN_APPLY));
            }
            // Start the new log after the last membership change, because the log's snapshot marker
            // contains the current membership. Also start after any entry that etcdd cannot apply,
            // so that a lagging etcdd peer receives a snapshot instead of that entry.
            if entry.index <= commit && (is_fatal || entry.kind != EntryKind::Normal) {
                retained_after = retained_after.max(entry.index);
            }
            Ok(())
        })?;
        Ok(retained_after)
    }

    /// Returns the v2 store as of the consistent index. `empty_state` is only needed to validate
    /// membership changes.
    fn replay_v2_store(
        &self,
        empty_state: &Published,
        learners_max: usize,
    ) -> Result<V2Content, Error> {
        let EtcdFiles {
            opened_log,
            consistent_index,
            membership_position,
            members,
            v2_store,
            log,
            ..
        } = &self.files;
        let mut v2 = V2Replay::new(v2_store, members.clone(), learners_max);
        log::for_each_entry(opened_log, membership_position.index, &mut |entry| {
            if entry.index <= *consistent_index {
                v2.apply_entry(&entry, empty_state, log)?;
            }
            Ok(())
        })?;
        v2.content()
    }

    /// Applies only the membership changes and member attributes among the entries up to the
    /// consistent index.
    fn replay_membership(&self, machine: &mut ReplicatedState) -> Result<(), Error> {
        let EtcdFiles { opened_log, consistent_index, membership_position, log, .. } = &self.files;
        log::for_each_entry(opened_log, opened_log.marker.position.index, &mut |entry| {
            if entry.index <= *consistent_index {
                if entries::finishes_migration(&entry, &machine.published().members) {
                    return Err(entries::entry_error(&entry, log, MISSED_MIGRATION_FINISH));
                }
                if entry.index > membership_position.index {
                    let translated = entries::from_etcd(
                        entry,
                        *consistent_index,
                        &machine.published().auth,
                        log,
                    )?;
                    machine.apply(Time::default(), &[translated])?;
                }
            }
            Ok(())
        })
    }

    /// Applies the committed entries that are not in the database yet.
    fn apply_committed(&self, machine: &mut ReplicatedState) -> Result<(), Error> {
        let EtcdFiles { opened_log, consistent_index, log, .. } = &self.files;
        log::for_each_entry(opened_log, *consistent_index, &mut |entry| {
            if entry.index <= opened_log.hard_state.commit {
                let applied = machine.apply(Time::default(), std::slice::from_ref(&entry))?;
                // A divergence risk means that older etcd patch releases apply the entry, while
                // newer ones reject it.
                if !applied.divergence_risks.is_empty() {
                    return Err(entries::entry_error(&entry, log, ONLY_ETCD_CAN_APPLY));
                }
            }
            Ok(())
        })
    }

    /// Checks that a member with this state can run alongside etcd.
    fn check_state(&self, published: &Published, version: Version) -> Result<(), Error> {
        let has_auth = published.auth.is_enabled();
        let reason = match (published.downgrade, &self.outdated_peer) {
            (Some(target), _) => format!(
                "a downgrade to {target} is in progress; start this member with etcd, and finish \
                 or cancel it"
            ),
            _ if has_auth && version < PASSWORD_HASH_VERSION_MIN => format!(
                "authentication is enabled, and the cluster's version is {version}; upgrade etcd \
                 to 3.5 first, or stop all members and move them together"
            ),
            (None, Some(outdated_peer)) if has_auth => format!(
                "authentication is enabled, and a member does not check all permissions in \
                 transactions ({outdated_peer}); upgrade etcd to its newest patch first, or accept \
                 the \
                 risk with --unsafe-allow-outdated-etcd"
            ),
            (None, _) => return Ok(()),
        };
        Err(self.cannot_convert(&reason))
    }

    fn cannot_convert(&self, reason: &str) -> Error {
        let root = self.root.display();
        Error::DataDir(format!("{root} cannot be converted while other members run: {reason}"))
    }
}
