//! The immutable state that the state machine publishes to readers after each batch of entries.
//!
//! Below [`Level::TIMELINES`], a [`Timeline`] is *provisional*, and may be dropped again.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use auth::Auth;
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use mvcc::{Interval, KeyView, RevisionKey};
use proto::OUT_OF_SERVICE;
use proto::autopilotpb::Registry;
use proto::inspectpb::UsageRequest;
use recovery::Timeline;
use recovery::ledger::BackupLedger;
use units::{ConfState, LeaseId, NodeId, Position, Revision, injected_bug};
use v2store::Summary;

use crate::level::{CommonVersion, INITIAL_VERSION, Level, Version};
use crate::records::alarm::Alarms;
use crate::records::attached::LastAttached;
use crate::records::limits::Limits;
use crate::records::members::{Member, Members};
use crate::records::out_of_service::OutOfService;
use crate::records::{backups, quota};

/// The state after a batch of entries. Any number of readers can use it, on any thread, and it
/// never changes.
#[derive(Clone, Debug)]
pub struct Published {
    /// A view of the keys at one revision, from which all other tables can be read too. It is not a
    /// snapshot in Raft's sense.
    pub snapshot: KeyView,
    /// The last applied entry.
    pub applied: Position,
    /// The voters and learners after that entry.
    pub conf_state: Arc<ConfState>,
    /// The names and addresses of the members.
    pub members: Arc<Members>,
    /// The active alarms.
    pub alarms: Arc<Alarms>,
    /// The users and roles.
    pub auth: Arc<Auth>,
    /// The cluster version; `None` until the leader has set it.
    pub cluster_version: Option<Version>,
    /// The target version, if a downgrade is enabled.
    pub downgrade: Option<Version>,
    /// The command level: the set of commands and rules that the cluster uses.
    pub level: Level,
    /// The number of leases.
    pub leases: usize,
    /// The index at which each lease last gained a key.
    pub(crate) last_attached: Arc<LastAttached>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) v2: Summary,
    pub(crate) mixed_version: Option<Version>,
    pub(crate) floor: Option<Position>,
    pub(crate) out_of_service: Option<Arc<OutOfService>>,
}

impl Published {
    /// Returns whether the first change in `revision` deletes a key that was attached to `lease`.
    pub fn deletes_leased_key(&self, revision: Revision, lease: LeaseId) -> Result<bool, Fault> {
        let reader = self.snapshot.reader();
        let first = RevisionKey::first(revision);
        let mut key = None;
        self.snapshot.each_change(first..=first, &mut |change| {
            key = Some(change.key().to_vec());
            Step::Stop
        })?;
        let (Some(key), Ok(before)) = (key, reader.resolve(Revision(revision.0 - 1))) else {
            return Ok(false);
        };
        Ok(reader.get(&key, before)?.is_some_and(|record| record.meta.lease == lease)
            && reader.get(&key, revision)?.is_none())
    }

    /// Returns whether the cluster was just bootstrapped, restored, converted or migrated from
    /// etcd. Its leader may then raise the level without an operator.
    ///
    /// Such a cluster has no cluster version yet, or is at one of three starting levels. No release
    /// has one of those as its highest level, so an upgrade never leaves a cluster at one of them.
    ///
    /// A restored cluster that has prefix quotas or rate limits is not recognized as new.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.cluster_version <= Some(INITIAL_VERSION)
            || [Level::LOADED, Level::V2, Level::MIGRATION].contains(&self.level)
    }

    /// Returns whether the cluster is so new that one of its bootstrap members could still turn out
    /// to run etcd. That is the case if it is not marked as mixed, is at the first level, and no
    /// leader has seen the versions of all members yet.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.mixed_version.is_none()
            && self.level == Level::FIRST
            && self.cluster_version <= Some(INITIAL_VERSION)
    }

    /// Returns whether clients have stored anything: keys, leases, users, roles or limits.
    #[must_use]
    pub fn has_client_data(&self) -> bool {
        self.snapshot.revision().0 > 1
            || self.leases > 0
            || self.auth.users().chain(self.auth.roles()).next().is_some()
            || self.v2.is_used
            || !self.limits.is_empty()
    }

    /// Returns whether the keyspace must be hashed as in releases up to 0.1.2, because such a
    /// release may be a member. This is false at the first level, where the hash must match etcd's.
    pub(crate) fn uses_legacy_hash(&self) -> bool {
        (Level(1)..Level::CORRECTED).contains(&self.level) && !self.is_new()
    }

    /// Computes the version and level that the cluster should have. `supported` lists what each
    /// member supports, with `None` for a member that did not respond. Returns `None` if nothing
    /// has to change, which is always so in a mixed cluster. Only a downgrade lowers the version,
    /// and the level is never lowered.
    #[must_use]
    pub fn agreed(&self, supported: &[Option<CommonVersion>]) -> Option<CommonVersion> {
        if self.mixed_version.is_some() {
            return None;
        }
        // Raise nothing unless all members have responded, because a missing member may support
        // only the current level.
        let all_responded = supported.iter().all(Option::is_some) || injected_bug!(LevelUnasked);
        let supported = || supported.iter().flatten().filter(|_| all_responded);
        let lowest_version = supported().map(|member| member.version).min();
        let lowest_version = lowest_version.map(Version::without_patch);
        let version = match self.downgrade {
            Some(target) if lowest_version.and_then(Version::previous) == Some(target) => target,
            Some(_) => self.cluster_version.unwrap_or(INITIAL_VERSION),
            None => self.cluster_version.max(lowest_version).unwrap_or(INITIAL_VERSION),
        };
        let level =
            supported().map(|member| member.level).min().unwrap_or_default().max(self.level);
        let has_changed = self.cluster_version != Some(version) || self.level != level;
        let lacks_timeline = level >= Level::TIMELINES && self.timeline.id.is_none();
        (has_changed || lacks_timeline).then_some(CommonVersion { version, level })
    }

    /// Returns the version that this member reports to etcd in a [mixed cluster](crate::mixed), or
    /// `None` in an etcdd-only cluster. This does not read the engine.
    #[must_use]
    pub fn mixed_version(&self) -> Option<Version> {
        self.mixed_version
    }

    /// Returns the reason why this state's keys, leases and users must not be served, or `None` if
    /// they can be trusted. This does not read the engine.
    #[must_use]
    pub fn out_of_service(&self) -> Option<&OutOfService> {
        self.out_of_service.as_deref()
    }

    /// Formats [`out_of_service`](Self::out_of_service) as a message for the operator, including
    /// the command to replace the member `node`.
    #[must_use]
    pub fn out_of_service_notice(&self, node: NodeId) -> Option<String> {
        let reason = self.out_of_service()?;
        let is_other_voter = |member: &&Member| member.id != node.0 && !member.is_learner;
        let other_voters = self.members.current.values().filter(is_other_voter);
        let urls: Vec<&str> =
            other_voters.filter_map(|voter| Some(&**voter.client_urls.first()?)).collect();
        Some(format!(
            "{OUT_OF_SERVICE} {reason}; it still votes, so keep it running until you replace it: \
             run `etcdctl --endpoints={} member remove {node}`, and add a member that runs etcd",
            urls.join(",")
        ))
    }

    /// Returns the log floor: the last entry that switched between a mixed and an etcdd-only
    /// cluster, or forked the timeline. A peer that lacks this entry must get a snapshot, because
    /// it may not be able to apply older entries. This does not read the engine.
    #[must_use]
    pub fn floor(&self) -> Option<Position> {
        self.floor
    }

    /// Reads the cluster's replicated record of its backups.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn backup_ledger(&self) -> Result<BackupLedger, Fault> {
        backups::read(&**self.snapshot.view())
    }

    /// Returns the registry. Published states share the `Arc` until it changes.
    #[must_use]
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Returns the timeline, which identifies the cluster's history since its last bootstrap,
    /// restore or forced start. Published states share the `Arc` until it changes.
    #[must_use]
    pub fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline
    }

    /// Returns the timeline to store in snapshots and backups. A provisional timeline may still be
    /// dropped, so it is stored only if it shows that the cluster is a fork.
    #[must_use]
    pub fn saved_timeline(&self) -> Option<&Timeline> {
        let is_saved = self.level >= Level::TIMELINES || !self.timeline.ancestors.is_empty();
        is_saved.then_some(&self.timeline)
    }

    /// Returns the timeline that the peers of `node` must be on. Returns `None` if the timeline is
    /// provisional and `node` is still replaying entries from before it was added, because a later
    /// entry may drop that timeline.
    #[must_use]
    pub fn enforced_timeline(&self, node: NodeId) -> Option<&Arc<Timeline>> {
        let is_enforced =
            self.level >= Level::TIMELINES || self.members.current.contains_key(&node);
        is_enforced.then_some(&self.timeline)
    }

    /// Returns the prefix quotas with their usage, and the per-user rate limits. This does not read
    /// the engine.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns whether [`read::usage`](crate::read::usage) can serve the request from the counters
    /// of a prefix quota, without reading the engine.
    #[must_use]
    pub fn is_counted(&self, request: &UsageRequest) -> bool {
        let interval = Interval::new(request.key.clone(), request.range_end.clone());
        let is_newest = request.revision <= 0 || request.revision == self.snapshot.revision().0;
        is_newest && self.limits.usage(&interval).is_some()
    }

    /// Returns the same state, read through another view of the engine.
    #[must_use]
    pub fn with_view(&self, view: Arc<dyn View>) -> Self {
        let snapshot = KeyView::new(view, Arc::clone(self.snapshot.store()));
        Self { snapshot, ..self.clone() }
    }

    /// Returns whether a compaction is still in progress.
    #[must_use]
    pub fn is_compacting(&self) -> bool {
        let store = self.snapshot.store();
        store.finished < store.compacted
    }

    /// Returns the size to which the storage quota applies: live data, history, leases and v2
    /// nodes, in bytes. It is the same on all members whose compactions have made the same
    /// progress.
    #[must_use]
    pub fn size(&self) -> u64 {
        quota::size(self.snapshot.store(), self.leases, self.v2)
    }

    /// Returns the index and size of the v2 store. This does not read the engine.
    #[must_use]
    pub fn v2_summary(&self) -> Summary {
        self.v2
    }

    /// Opens the v2 store for reading.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn v2(&self) -> Result<v2store::Store<'_>, Fault> {
        v2store::Store::open(&**self.snapshot.view())
    }
}

/// A stand-in view for a closed engine, on which every read fails.
struct ClosedView;

impl Published {
    /// Returns the same state without its engine view, because a view may keep the engine's files
    /// open. Any read that needs the engine then fails.
    #[must_use]
    pub fn closed(&self) -> Self {
        self.with_view(Arc::new(ClosedView))
    }
}

fn closed_fault(table: Table) -> Fault {
    Fault::Io { doing: format!("reading {}", table.name), error: "the engine is closed".into() }
}

impl View for ClosedView {
    fn get(&self, table: Table, _key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Err(closed_fault(table))
    }

    fn scan(
        &self,
        table: Table,
        _bounds: Bounds<'_>,
        _direction: Direction,
        _projection: Projection,
        _visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        Err(closed_fault(table))
    }
}
