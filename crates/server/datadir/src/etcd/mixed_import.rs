//! Reads the data directory of etcd into a new engine and a new log, while the other members run.
//!
//! ```text
//!   position        stored          commit          last
//!      ├───────────────┼───────────────┼───────────────┤
//!       only members    applied as      not applied
//!       and their names they are
//!               ├──────────── new log, unchanged ──────┤
//! ```
//!
//! This member can become the leader and send its entries to etcd, so none of them may change. What
//! it cannot apply exactly as etcd does is an error.

use std::path::Path;

use raftlog::Marker;
use state::database::MixedClusterState;
use state::open::V2Content;
use state::{Machine, Published, Version};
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

/// The oldest version of a cluster in which a member can run.
const CLUSTER_VERSION_MIN: Version = etcd_version(4);

/// Limit of the committed entries in the new log. etcd keeps as many for members that lag, so that
/// they need no snapshot.
pub(super) const RETAINED_ENTRIES_MAX: u64 = 5000;

/// Why an entry that only etcd can apply is not converted.
const ONLY_ETCD_CAN_APPLY: &str = "only etcd can apply it, and it is not in the database yet; start this \
    member with etcd, write any key with the v3 API, and stop it with SIGTERM";

/// Why a directory is not converted if etcd has applied the entry of `etcdctl migrate finish`. etcd
/// applies that entry without effect, and all later ones by the rules of an open cluster.
const MISSED_MIGRATION_FINISH: &str = "it has closed the cluster while this member ran etcd; remove this member, \
    and add it again with etcdd and an empty directory";

/// The conversion of one member of a running cluster.
pub(super) struct MixedImport<'a> {
    /// The data directory, for errors.
    pub(super) root: &'a Path,
    pub(super) files: EtcdFiles,
    /// Names an etcd that does not check all permissions in transactions.
    pub(super) outdated: Option<String>,
}

impl MixedImport<'_> {
    /// Writes the target's engine and log. The number is `--max-learners`.
    pub(super) fn into_member(
        self,
        (chosen, learners_max): (&ChosenStores, usize),
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let state = self.initial_state()?;
        let retained_after = self.check_log(state.open_version)?;
        let empty = chosen.engine.open_for_tools(&target.scratch.join("empty"))?;
        let any_state = machine::published(&empty)?;
        let v2 = self.replay_v2_store(&any_state, learners_max)?;

        let EtcdFiles { opened, database, .. } = &self.files;
        let backend = database.load_mixed(&state, chosen, target, on_progress)?;
        let mut machine = machine::open(&backend, learners_max)?;
        self.replay_membership(&mut machine)?;
        drop(machine);
        v2.write(&*backend, state.version)?;
        let mut machine = machine::open(&backend, learners_max)?;
        self.apply_committed(&mut machine)?;
        self.check_state(machine.published(), state.open_version)?;
        machine::finish_compaction(&mut machine)?;
        backend.sync()?;

        let position = log::position_at(opened, retained_after);
        let marker = Marker { position, ..machine::marker(machine.published()) };
        // The segment does not get the name of etcd's last one, as it does in `import.rs`. etcd
        // must not start on a backup that is copied over it, because it would lose votes.
        let log_dir = target.member.join(log_dir_name(&chosen.names.log));
        let new = chosen.log.create(&log_site(&log_dir), opened.identity)?;
        log::copy(opened, new, &marker, &mut Ok)
    }

    /// The state that the database is loaded with. It has the cluster's version at `stored`, and
    /// gets the v2 store later.
    fn initial_state(&self) -> Result<MixedClusterState, Error> {
        let EtcdFiles { opened, database, stored, position, members, v2_store, .. } = &self.files;
        let mut version = v2_store.version.or(database.file().cluster_version()?);
        let mut newest = version;
        log::for_each_entry(opened, position.index, &mut |entry| {
            if entry.index <= opened.hard_state.commit {
                newest = version_and_member_set_by(&entry).0.or(newest);
            }
            if entry.index <= *stored {
                version = newest;
            }
            Ok(())
        })?;
        match newest {
            Some(open_version) if (CLUSTER_VERSION_MIN..=NEWEST_VERSION).contains(&open_version) => {
                let (members, applied) = (members.clone(), *position);
                Ok(MixedClusterState { members, applied, version, open_version, v2: V2Content::default() })
            }
            Some(version) if version > etcd_version(0) => Err(self.cannot_convert(&format!(
                "the cluster's version is {version}; it must be from {CLUSTER_VERSION_MIN} to {NEWEST_VERSION}"
            ))),
            Some(_) | None => Err(self.cannot_convert(
                "the cluster has no version yet; if this directory is a restored snapshot, stop \
                 the members that still have their old data; otherwise start all its members with \
                 etcd, and wait until /version shows one",
            )),
        }
    }

    /// Checks the entries that the database lacks. Returns the index after which the new log
    /// begins.
    fn check_log(&self, version: Version) -> Result<Index, Error> {
        let EtcdFiles { opened, stored, log, .. } = &self.files;
        let commit = opened.hard_state.commit;
        let oldest = Index(commit.0.saturating_sub(RETAINED_ENTRIES_MAX));
        let mut retained_after = opened.marker.position.index.max(oldest);
        log::for_each_entry(opened, retained_after.min(*stored), &mut |entry| {
            let is_fatal = entries::could_stop_member(&entry, version, log)?;
            if is_fatal && entry.index > *stored {
                return Err(entries::entry_error(&entry, log, ONLY_ETCD_CAN_APPLY));
            }
            // The marker has the present members. A peer that would stop gets a snapshot instead.
            if entry.index <= commit && (is_fatal || entry.kind != EntryKind::Normal) {
                retained_after = retained_after.max(entry.index);
            }
            Ok(())
        })?;
        Ok(retained_after)
    }

    /// The v2 store after the entries that the database has. `any_state` can be any state.
    fn replay_v2_store(
        &self,
        any_state: &Published,
        learners_max: usize,
    ) -> Result<V2Content, Error> {
        let EtcdFiles { opened, stored, position, members, v2_store, log, .. } = &self.files;
        let mut v2 = V2Replay::new(v2_store, members.clone(), learners_max);
        log::for_each_entry(opened, position.index, &mut |entry| {
            if entry.index <= *stored {
                v2.apply_entry(&entry, any_state, log)?;
            }
            Ok(())
        })?;
        v2.content()
    }

    /// Applies the changes of members and of their names among the entries that the database has.
    fn replay_membership(&self, machine: &mut Machine) -> Result<(), Error> {
        let EtcdFiles { opened, stored, position, log, .. } = &self.files;
        log::for_each_entry(opened, opened.marker.position.index, &mut |entry| {
            if entry.index <= *stored {
                if entries::finishes_migration(&entry, &machine.published().members) {
                    return Err(entries::entry_error(&entry, log, MISSED_MIGRATION_FINISH));
                }
                if entry.index > position.index {
                    let translated =
                        entries::from_etcd(entry, *stored, &machine.published().auth, log)?;
                    machine.apply(Time::default(), &[translated])?;
                }
            }
            Ok(())
        })
    }

    /// Applies the committed entries that the database lacks.
    fn apply_committed(&self, machine: &mut Machine) -> Result<(), Error> {
        let EtcdFiles { opened, stored, log, .. } = &self.files;
        log::for_each_entry(opened, *stored, &mut |entry| {
            if entry.index <= opened.hard_state.commit {
                let applied = machine.apply(Time::default(), std::slice::from_ref(&entry))?;
                // Older patches of etcd apply such an entry, and newer ones refuse it.
                if !applied.divergence_risks.is_empty() {
                    return Err(entries::entry_error(&entry, log, ONLY_ETCD_CAN_APPLY));
                }
            }
            Ok(())
        })
    }

    /// Checks that a member with this state can run beside etcd.
    fn check_state(&self, published: &Published, version: Version) -> Result<(), Error> {
        let has_auth = published.auth.is_enabled();
        let why = match (published.downgrade, &self.outdated) {
            (Some(target), _) => format!(
                "a downgrade to {target} is in progress; start this member with etcd, and finish \
                 or cancel it"
            ),
            _ if has_auth && version < PASSWORD_HASH_VERSION_MIN => format!(
                "authentication is enabled, and the cluster's version is {version}; upgrade etcd \
                 to 3.5 first, or stop all members and move them together"
            ),
            (None, Some(outdated)) if has_auth => format!(
                "authentication is enabled, and a member does not check all permissions in \
                 transactions ({outdated}); upgrade etcd to its newest patch first, or accept the \
                 risk with --unsafe-allow-outdated-etcd"
            ),
            (None, _) => return Ok(()),
        };
        Err(self.cannot_convert(&why))
    }

    fn cannot_convert(&self, why: &str) -> Error {
        let root = self.root.display();
        Error::DataDir(format!("{root} cannot be converted while other members run: {why}"))
    }
}
