//! The published state, which readers use.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use auth::Auth;
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use mvcc::{Interval, RevisionKey, Snapshot};
use proto::OUT_OF_SERVICE;
use proto::autopilotpb::Registry;
use proto::inspectpb::UsageRequest;
use recovery::Timeline;
use recovery::ledger::BackupLedger;
use units::{ConfState, LeaseId, NodeId, Position, Revision, planted};
use v2store::Summary;

use crate::level::{CommonVersion, INITIAL_VERSION, Level, Version};
use crate::records::alarm::Alarms;
use crate::records::attached::LastAttached;
use crate::records::limits::Limits;
use crate::records::members::{Member, Members};
use crate::records::out_of_service::OutOfService;
use crate::records::{backups, quota};

/// The state after a group of entries. Any number of readers can use it on any thread. It does not
/// change for as long as they hold it.
#[derive(Clone, Debug)]
pub struct Published {
    /// The keyspace, with the view from which all other tables can be read.
    pub snapshot: Snapshot,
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
    /// The cluster's version; `None` until the leader has set it.
    pub cluster_version: Option<Version>,
    /// The target of the downgrade that is enabled.
    pub downgrade: Option<Version>,
    /// The cluster's level: the commands and rules that are in use.
    pub level: Level,
    /// The number of leases.
    pub leases: usize,
    /// When leases have last got a key.
    pub(crate) last_attached: Arc<LastAttached>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) v2: Summary,
    pub(crate) open_version: Option<Version>,
    pub(crate) floor: Option<Position>,
    pub(crate) out_of_service: Option<Arc<OutOfService>>,
}

impl Published {
    /// Whether a revision begins with the deletion of a key that had this lease.
    #[doc(hidden)]
    pub fn deletes_leased_key(&self, revision: Revision, lease: LeaseId) -> Result<bool, Fault> {
        let (reader, first, mut key) = (self.snapshot.reader(), RevisionKey::first(revision), None);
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

    /// Whether the cluster was just founded, restored, converted or closed for etcd, so that its
    /// leader may raise the level unasked. No release has one of these levels as its newest.
    ///
    /// A restored cluster with limits is not recognized.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.cluster_version <= Some(INITIAL_VERSION)
            || [Level::LOADED, Level::V2, Level::MIGRATION].contains(&self.level)
    }

    /// Whether this closed cluster is so new that etcd can still be one of its founders: no leader
    /// has learned the versions of all members, so no entry has needed a level.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.open_version.is_none()
            && self.level == Level::FIRST
            && self.cluster_version <= Some(INITIAL_VERSION)
    }

    /// Whether clients have stored anything: keys, leases, users, roles or limits.
    #[must_use]
    pub fn has_client_data(&self) -> bool {
        self.snapshot.revision().0 > 1
            || self.leases > 0
            || self.auth.users().chain(self.auth.roles()).next().is_some()
            || self.v2.is_used
            || !self.limits.is_empty()
    }

    /// Whether the keyspace is hashed as by releases up to 0.1.2, because they may be members.
    /// Beside etcd, its hash matters more.
    pub(crate) fn uses_legacy_hash(&self) -> bool {
        (Level(1)..Level::CORRECTED).contains(&self.level) && !self.is_new()
    }

    /// The version and the level that the cluster should have, given what each member knows; `None`
    /// stands for a member that does not answer. Returns `None` if nothing has to change. Only a
    /// downgrade lowers the version. The level is never lowered. An open cluster keeps both.
    #[must_use]
    pub fn agreed(&self, known: &[Option<CommonVersion>]) -> Option<CommonVersion> {
        if self.open_version.is_some() {
            return None;
        }
        // A member that does not answer may know only the current level, so nothing is raised then.
        let all_responded = known.iter().all(Option::is_some) || planted!(LevelUnasked);
        let known = || known.iter().flatten().filter(|_| all_responded);
        let lowest = known().map(|one| one.version).min();
        let lowest = lowest.map(Version::without_patch);
        let version = match self.downgrade {
            Some(target) if lowest.and_then(Version::previous) == Some(target) => target,
            Some(_) => self.cluster_version.unwrap_or(INITIAL_VERSION),
            None => self.cluster_version.max(lowest).unwrap_or(INITIAL_VERSION),
        };
        let level = known().map(|one| one.level).min().unwrap_or_default().max(self.level);
        let has_changed = self.cluster_version != Some(version) || self.level != level;
        let lacks_timeline = level >= Level::TIMELINES && self.timeline.id.is_none();
        (has_changed || lacks_timeline).then_some(CommonVersion { version, level })
    }

    /// The version that this member reports to etcd if the cluster is [open](crate::open); `None`
    /// if it is closed. This does not read the engine.
    #[must_use]
    pub fn open_version(&self) -> Option<Version> {
        self.open_version
    }

    /// Why the keys, leases and users of this state must not be served; `None` if they are right.
    /// This does not read the engine.
    #[must_use]
    pub fn out_of_service(&self) -> Option<&OutOfService> {
        self.out_of_service.as_deref()
    }

    /// The same for an operator, with the command that replaces the member `node`.
    #[must_use]
    pub fn out_of_service_notice(&self, node: NodeId) -> Option<String> {
        let reason = self.out_of_service()?;
        let is_other_voter = |member: &&Member| member.id != node.0 && !member.is_learner;
        let others = self.members.current.values().filter(is_other_voter);
        let urls: Vec<&str> = others.filter_map(|one| Some(&**one.client_urls.first()?)).collect();
        Some(format!(
            "{OUT_OF_SERVICE} {reason}; it still votes, so keep it running until you replace it: \
             run `etcdctl --endpoints={} member remove {node}`, and add a member that runs etcd",
            urls.join(",")
        ))
    }

    /// The entry that has last closed or opened the cluster. A peer that lacks it must get a
    /// snapshot, because it may not be able to apply older entries. This does not read the engine.
    #[must_use]
    pub fn floor(&self) -> Option<Position> {
        self.floor
    }

    /// Whether only entries have led from an earlier state to this one, and no snapshot or repair.
    #[doc(hidden)]
    #[must_use]
    pub fn descends_from(&self, earlier: &Self) -> bool {
        Arc::ptr_eq(&self.last_attached, &earlier.last_attached)
    }

    /// What the cluster knows about its backups.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    #[doc(hidden)]
    pub fn backup_ledger(&self) -> Result<BackupLedger, Fault> {
        backups::read(&**self.snapshot.view())
    }

    /// The replicated state of the autopilot. States share it until it changes.
    #[must_use]
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// The cluster's timeline. States share it while it does not change.
    #[must_use]
    pub fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline
    }

    /// The timeline for snapshots and backups. A provisional one may still be dropped, so it counts
    /// only if it shows that the cluster is a fork.
    #[must_use]
    pub fn saved_timeline(&self) -> Option<&Timeline> {
        let is_saved = self.level >= Level::TIMELINES || !self.timeline.ancestors.is_empty();
        is_saved.then_some(&self.timeline)
    }

    /// The timeline to which a member restricts its peers. A member that replays the entries from
    /// before it was added has none, because the cluster may have dropped that timeline since.
    #[must_use]
    pub fn enforced_timeline(&self, node: NodeId) -> Option<&Arc<Timeline>> {
        let is_binding = self.level >= Level::TIMELINES || self.members.current.contains_key(&node);
        is_binding.then_some(&self.timeline)
    }

    /// The quotas of prefixes with their usage, and the limits of users. This does not read the
    /// engine.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Whether [`read::usage`](crate::read::usage) answers the request from the counts of a quota,
    /// without reading the engine.
    #[must_use]
    pub fn is_counted(&self, request: &UsageRequest) -> bool {
        let interval = Interval::new(request.key.clone(), request.range_end.clone());
        let is_newest = request.revision <= 0 || request.revision == self.snapshot.revision().0;
        is_newest && self.limits.usage(&interval).is_some()
    }

    /// The same state, read through another view of the engine.
    #[must_use]
    pub fn with_view(&self, view: Arc<dyn View>) -> Self {
        let snapshot = Snapshot::new(view, Arc::clone(self.snapshot.store()));
        Self { snapshot, ..self.clone() }
    }

    /// Whether a compaction has not finished yet.
    #[must_use]
    pub fn is_compacting(&self) -> bool {
        let store = self.snapshot.store();
        store.finished < store.compacted
    }

    /// The size of live data, history, leases and v2 nodes in bytes, to which the quota applies. It
    /// is the same on every member whose compactions have made the same progress.
    #[must_use]
    pub fn size(&self) -> u64 {
        quota::size(self.snapshot.store(), self.leases, self.v2)
    }

    /// The index and the size of the store of the v2 API. This does not read the engine.
    #[must_use]
    pub fn v2_summary(&self) -> Summary {
        self.v2
    }

    /// The store of the v2 API.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn v2(&self) -> Result<v2store::Store<'_>, Fault> {
        v2store::Store::open(&**self.snapshot.view())
    }
}

/// The view of an engine that is closed.
struct ClosedView;

impl Published {
    /// The same state without its view of the engine, because a view may keep the engine's files
    /// open. Reading from the engine then fails.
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
