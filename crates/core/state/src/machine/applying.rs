//! The [`ReplicatedState`] itself: opens the stored state, applies committed entries in batches,
//! and compacts history incrementally. Each batch is written atomically, and then published to
//! readers as an immutable [`Published`] state. A [`Group`] collects the writes of one batch.
//!
//! In a mixed cluster, a member that cannot apply an entry as etcd does goes [out of
//! service](crate::mixed::OutOfService).

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroUsize;
use core::{fmt, mem};

use backend::{Backend, Fault, View};
use lease::{Lessor, RenewalOutcome};
use mvcc::{Budget, Changes, Compaction, Group, Heads, KeyView, LargeRevision};
use proto::etcdserverpb::AlarmType;
use units::{Entry, Index, LeaseId, Revision, Time, injected_bug};

use crate::Command;
use crate::apply::chunks::{BATCH_BYTES_MAX, UnfinishedCommand};
use crate::apply::context::ApplyContext;
use crate::apply::entries::{BatchResults, OnIncompatible};
use crate::apply::leases;
use crate::apply::stats::ApplyStats;
use crate::codec::entry::target_level;
use crate::config::Config;
use crate::divergence::DivergenceRisk;
use crate::halt::{Halt, check_level};
use crate::level::{CommonVersion, Level};
use crate::outcome::Completion;
use crate::permit::LeaseWriterCache;
use crate::published::Published;
use crate::queries::response::ResponseCollector;
use crate::records::alarm::Alarms;
use crate::records::attached::LastAttached;
use crate::records::limits::Limits;
use crate::records::members::Members;
use crate::records::out_of_service::read_mixed_record;
use crate::records::users::{self, AuthCommandReport, TokenChange};
use crate::records::{downgrade, registry, timeline};
use crate::retention::AutoCompactor;
use crate::tables::{
    APPLIED, CLUSTER, CLUSTER_VERSION, META, damaged, encode_position, read_conf_state, read_floor,
    read_position,
};

/// The replicated state machine, on top of a storage engine. It has a single owner. Readers use the
/// immutable state that it has [published](Self::published).
pub struct ReplicatedState {
    backend: Arc<dyn Backend>,
    config: Config,
    batch_bytes_max: usize,
    pub(crate) lessor: Lessor,
    published: Arc<Published>,
    lease_writers: LeaseWriterCache,
    /// An active alarm that etcd 3.4 and 3.5 ignore. This is used only to detect a
    /// [`DivergenceRisk`].
    ignored_alarm: Option<AlarmType>,
    /// The cache of each key's newest version, for the next batch. A running batch takes ownership
    /// of the cache, so the cache is lost if the batch fails.
    heads: Heads,
    /// The compaction in progress.
    compaction: Option<Compaction>,
    /// Decides when to compact automatically, if that is enabled.
    compactor: Option<AutoCompactor>,
}

/// The result of applying a batch of entries.
#[derive(Clone, Debug)]
pub struct AppliedBatch {
    /// The result of each entry that has a request ID, in log order. Successful commands that no
    /// caller is waiting for are omitted.
    pub completions: Vec<Completion>,
    /// The index of each membership change, in order, and whether the change took effect.
    pub conf_changes: Vec<(Index, bool)>,
    /// The events for watchers, one element per new revision, without gaps.
    pub events: Vec<Arc<Changes>>,
    /// The revision that follows `events`, if it has too many events to keep in memory.
    pub large_revision: Option<LargeRevision>,
    /// The state after the batch. It has been written to the engine, but is not yet durable.
    pub published: Arc<Published>,
    /// The revision of a compaction in the batch, below which reads are refused. If it is set, call
    /// [`ReplicatedState::compaction_step`] to remove the history.
    pub compacted: Option<Revision>,
    /// The compacted revision before the batch. It is set only if that earlier compaction has
    /// finished and the batch contains exactly one new compaction. Only then can
    /// [`hash_compaction`](crate::read::hash_compaction) be used.
    pub compacted_before: Option<Revision>,
    /// The commands that this member must propose as a result of the batch: a NOSPACE alarm, if the
    /// quota was reached.
    pub proposals: Vec<Command>,
    /// The auth tokens that were issued or invalidated, in log order.
    pub token_changes: Vec<TokenChange>,
    /// The commands that changed, or tried to change, users and roles, in log order.
    pub auth_reports: Vec<AuthCommandReport>,
    /// Counters for metrics.
    pub stats: ApplyStats,
    /// The entries that an etcd member of a mixed cluster may have applied differently, usually
    /// because it runs an old patch release.
    pub divergence_risks: Vec<DivergenceRisk>,
}

/// The result of one compaction step.
#[derive(Clone, Debug)]
pub struct CompactionProgress {
    /// The state after the step. Reads give the same results as before.
    pub published: Arc<Published>,
    /// The revision of the compaction, if this step finished it.
    pub finished: Option<Revision>,
    /// The number of old versions that the step removed.
    pub dropped: u64,
}

impl ReplicatedState {
    /// Opens the state stored in an engine. An empty engine yields the state before the first
    /// entry. If a crash interrupted a large entry, this writes its remaining changes.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does, a record is malformed, or this release does not support
    /// the cluster's command [`Level`].
    pub fn open(backend: Arc<dyn Backend>, config: Config) -> Result<Self, Halt> {
        let view = backend.view();
        let common = read_common_version(&*view)?;
        let level = common.map_or(Level::FIRST, |common| common.level);
        check_level(level, config.level)?;
        let mut lessor = Lessor::new(config.lease);
        leases::restore(&mut lessor, &*view)?;
        let (applied, unfinished) = read_position(&*view)?;
        let v2 = v2store::Store::open(&*view)?.summary();
        let (mixed_version, out_of_service) = read_mixed_record(&*view)?;
        let published = Arc::new(Published {
            applied,
            last_attached: Arc::new(LastAttached::new(applied.index)),
            conf_state: Arc::new(read_conf_state(&*view)?),
            members: Arc::new(Members::open(&*view)?),
            alarms: Arc::new(Alarms::open(&*view)?),
            auth: Arc::new(users::open(&*view)?),
            limits: Arc::new(Limits::open(&*view)?),
            registry: Arc::new(registry::open(&*view)?),
            timeline: Arc::new(timeline::open(&*view)?),
            cluster_version: common.map(|common| common.version),
            downgrade: downgrade::open(&*view)?,
            level,
            leases: lessor.count(),
            v2,
            mixed_version,
            out_of_service,
            floor: read_floor(&*view)?,
            snapshot: KeyView::open(view)?,
        });
        let compaction = Compaction::pending(published.snapshot.store());
        let lease_writers = LeaseWriterCache::default();
        let heads = Heads::new();
        let mut machine = Self {
            backend,
            config,
            batch_bytes_max: BATCH_BYTES_MAX,
            lessor,
            published,
            lease_writers,
            ignored_alarm: None,
            heads,
            compaction,
            compactor: None,
        };
        machine.update_compactor();
        if !unfinished.is_empty() {
            let UnfinishedCommand { changes, continuation } =
                UnfinishedCommand::decode(unfinished)?;
            let batch = Group::resume(&machine.published.snapshot, changes);
            machine.run_batch(Time::ZERO, batch, None, |cx| {
                check_level(target_level(&continuation), config.level)?;
                cx.finish_command(&continuation)?;
                Ok(Some(BatchResults::default()))
            })?;
        }
        Ok(machine)
    }

    /// Reads only the members and the command level of an engine. Unlike [`open`](Self::open), this
    /// never writes.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn stored_members(backend: &dyn Backend) -> Result<(Members, Level), Fault> {
        let view = backend.view();
        let level = read_common_version(&*view)?.map_or(Level::FIRST, |common| common.level);
        Ok((Members::open(&*view)?, level))
    }

    /// Sets how much memory pending changes may use before a batch is written. This has no effect
    /// on the resulting state.
    #[must_use]
    pub fn with_batch_bytes_max(self, bytes: NonZeroUsize) -> Self {
        Self { batch_bytes_max: bytes.get(), ..self }
    }

    /// Clears the cache of each key's newest version, and sets its memory limit.
    pub fn set_cache_limit(&mut self, bytes_max: usize) {
        self.heads = Heads::within(bytes_max);
    }

    /// Returns the latest published state.
    #[must_use]
    pub fn published(&self) -> &Arc<Published> {
        &self.published
    }

    /// Applies committed entries that no caller is waiting for, in as many
    /// [batches](Self::apply_group) as needed. Returns the result of the last batch.
    ///
    /// # Errors
    ///
    /// Returns a [`Halt`] if the member must stop. Unlike [`apply_group`](Self::apply_group), this
    /// also halts at an entry that would take the member out of service.
    pub fn apply(&mut self, now: Time, entries: &[Entry]) -> Result<AppliedBatch, Halt> {
        loop {
            let applied =
                self.apply_next_batch(now, entries, &|_| false, OnIncompatible::Halt, None)?;
            if entries.last().is_none_or(|last| last.index <= applied.published.applied.index) {
                return Ok(applied);
            }
        }
    }

    /// Applies one batch of committed entries, and publishes the new state. The batch has at least
    /// one entry, and ends at the memory limit. Entries that are already applied are skipped; the
    /// others must follow the applied index without a gap. `is_awaited` returns whether a caller is
    /// waiting for a request ID. In a mixed cluster, an entry that cannot be applied as etcd does
    /// takes the member out of service.
    ///
    /// # Errors
    ///
    /// Returns a [`Halt`] if the member must stop.
    pub fn apply_group(
        &mut self,
        now: Time,
        entries: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
    ) -> Result<AppliedBatch, Halt> {
        self.apply_next_batch(now, entries, is_awaited, OnIncompatible::LeaveService, None)
    }

    /// Like [`apply_group`](Self::apply_group), but lets leases be renewed while a large command is
    /// written in chunks. It calls `keep_alive` for each chunk, and passes it a function that works
    /// like [`ReplicatedState::keep_alive`].
    ///
    /// # Errors
    ///
    /// Returns a [`Halt`] if the member must stop.
    pub fn apply_group_renewing_leases(
        &mut self,
        now: Time,
        entries: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
        mut keep_alive: impl FnMut(&mut dyn FnMut(Time, LeaseId) -> RenewalOutcome),
    ) -> Result<AppliedBatch, Halt> {
        let renew = &mut |lessor: &mut Lessor| keep_alive(&mut |now, id| lessor.renew(now, id));
        self.apply_next_batch(now, entries, is_awaited, OnIncompatible::LeaveService, Some(renew))
    }

    /// Takes the member [out of service](Published::out_of_service). Has no effect in an etcdd-only
    /// cluster.
    ///
    /// # Errors
    ///
    /// Returns a [`Halt`] if the member must stop.
    pub fn leave_service(&mut self, now: Time, reason: String) -> Result<(), Halt> {
        let batch = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        let result = self.run_batch(now, batch, None, |cx| {
            cx.leave_service(reason);
            Ok(Some(BatchResults::default()))
        });
        result.map(drop)
    }

    /// Marks a [newly bootstrapped](Published::is_undecided) cluster as mixed, because one of its
    /// bootstrap members runs etcd of this version. Has no effect on any other cluster.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn bootstrap_as_mixed(&mut self, now: Time, version: crate::Version) -> Result<(), Halt> {
        if !self.published.is_undecided() {
            return Ok(());
        }
        let batch = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        self.run_batch(now, batch, None, |cx| {
            cx.bootstrap_as_mixed(version)?;
            Ok(Some(BatchResults::default()))
        })?;
        // Sync at once, because this change is not in the log and is not replayed after a crash.
        // Nor could it be made again: after etcd's next entries, the cluster no longer counts as
        // newly bootstrapped.
        Ok(self.backend.sync()?)
    }

    fn apply_next_batch(
        &mut self,
        now: Time,
        entries: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
        on_incompatible: OnIncompatible,
        after_chunk: Option<&mut dyn FnMut(&mut Lessor)>,
    ) -> Result<AppliedBatch, Halt> {
        let applied = self.published.applied.index;
        let unapplied = &entries[entries.partition_point(|entry| entry.index <= applied)..];
        let batch = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        self.run_batch(now, batch, after_chunk, |cx| {
            (!unapplied.is_empty())
                .then(|| cx.apply_entries(unapplied, is_awaited, on_incompatible))
                .transpose()
        })
    }

    /// Runs commands, writes their effects together with the applied position, and publishes the
    /// new state. `run` returns `None` if there is nothing to write.
    fn run_batch(
        &mut self,
        now: Time,
        batch: Group,
        after_chunk: Option<&mut dyn FnMut(&mut Lessor)>,
        run: impl FnOnce(&mut ApplyContext<'_>) -> Result<Option<BatchResults>, Halt>,
    ) -> Result<AppliedBatch, Halt> {
        let mut cx = ApplyContext::new(self, batch, now);
        cx.after_chunk = after_chunk.map(|hook| hook as _);
        let results = run(&mut cx)?;
        let proposals = cx.follow_up_proposals();
        cx.mark_applied(&[]);
        let ApplyContext { batch, members, conf_state, alarms, auth, limits, .. } = cx;
        let ApplyContext { token_changes, auth_reports, .. } = cx;
        let ApplyContext { cluster_version, downgrade, level, registry, timeline, .. } = cx;
        let events = cx.events;
        let compacted = cx.compacted;
        let stats = cx.stats;
        let applied = cx.position;
        let compacted_before = cx.compacted_before;
        let v2 = cx.v2;
        let mixed_version = cx.mixed_version;
        let floor = cx.floor;
        let divergence_risks = cx.divergence_risks;
        let large_revision = batch.unlisted().cloned();
        let out_of_service = cx.out_of_service;
        let (writes, store, heads) = batch.finish();
        if results.is_some() {
            if injected_bug!(EarlyAppliedIndex) {
                let mut early = backend::Batch::new();
                early.put(META, APPLIED, encode_position(applied));
                self.backend.write(early)?;
            }
            self.backend.write(writes)?;
            self.published = Arc::new(Published {
                // Take the view after the write, so that it contains the whole batch.
                snapshot: KeyView::new(self.backend.view(), Arc::new(store)),
                applied,
                conf_state,
                members,
                alarms,
                auth,
                limits,
                registry,
                timeline,
                cluster_version,
                downgrade,
                level,
                leases: self.lessor.count(),
                last_attached: Arc::clone(&self.published.last_attached),
                v2,
                mixed_version,
                floor,
                out_of_service,
            });
        }
        self.update_compactor();
        self.heads = heads;
        let (completions, conf_changes) = results.unwrap_or_default();
        Ok(AppliedBatch {
            completions,
            conf_changes,
            events,
            large_revision,
            published: self.published.clone(),
            compacted,
            compacted_before,
            proposals,
            token_changes,
            auth_reports,
            stats,
            divergence_risks,
        })
    }

    /// Performs one small step of the pending compaction. Returns `None` if there is none. Call
    /// this repeatedly when there is no other work. After a crash, the compaction restarts from the
    /// beginning.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The member must then stop.
    pub fn compaction_step(&mut self, budget: Budget) -> Result<Option<CompactionProgress>, Fault> {
        let pending = self.compaction.take();
        let pending = pending.or_else(|| Compaction::pending(self.published.snapshot.store()));
        let Some(mut compaction) = pending else {
            return Ok(None);
        };
        let mut batch = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        let done = compaction.step(&mut batch, budget)?;
        let finished = done.then_some(compaction.to());
        self.compaction = (!done).then_some(compaction);
        let dropped = batch.operations().dropped;
        let (writes, store, heads) = batch.finish();
        self.backend.write(writes)?;
        self.heads = heads;
        let snapshot = KeyView::new(self.backend.view(), Arc::new(store));
        self.published = Arc::new(Published { snapshot, ..Published::clone(&self.published) });
        Ok(Some(CompactionProgress { published: self.published.clone(), finished, dropped }))
    }

    /// Returns whether a compaction is pending.
    #[must_use]
    pub fn has_compaction(&self) -> bool {
        self.published.is_compacting()
    }

    /// Resets the compactor if the retention setting has changed.
    fn update_compactor(&mut self) {
        let retention = self.config.or_shared(self.published.registry()).retention;
        if retention != self.compactor.as_ref().map(|compactor| compactor.retention) {
            // A proposal can be lost, so a compaction is retried after the same delay as a lease
            // revocation.
            self.compactor =
                retention.map(|mode| AutoCompactor::new(mode, self.config.lease.retry));
        }
    }

    /// Returns the time at which to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let compactor = self.compactor.as_ref().map(AutoCompactor::deadline);
        self.lessor.deadline().into_iter().chain(compactor).min()
    }

    /// Handles the deadlines that have passed, and returns the commands to propose: revocations of
    /// expired leases, lease checkpoints, and an automatic compaction. Only the leader gets any.
    /// Checkpoints must enter the log in the order returned, and only in this member's current
    /// term.
    pub fn handle_timeout(&mut self, now: Time) -> Vec<Command> {
        let mut commands = self.due_lease_commands(now);
        let keyspace = &self.published.snapshot;
        let is_leader = self.is_primary();
        commands.extend(
            self.compactor
                .as_mut()
                .and_then(|compactor| compactor.poll_compaction(now, keyspace, is_leader)),
        );
        commands
    }
}

impl<'a> ApplyContext<'a> {
    /// Creates the context for a new batch from the published state.
    fn new(machine: &'a mut ReplicatedState, batch: Group, now: Time) -> Self {
        let ReplicatedState {
            backend,
            config,
            batch_bytes_max,
            lessor,
            published: previous,
            lease_writers,
            ignored_alarm,
            ..
        } = machine;
        Self {
            batch,
            backend: &**backend,
            batch_bytes_max: *batch_bytes_max,
            collector: ResponseCollector::NotAwaited,
            response_bytes: 0,
            last_attached: &previous.last_attached,
            lessor,
            after_chunk: None,
            config,
            now,
            members: previous.members.clone(),
            conf_state: previous.conf_state.clone(),
            alarms: previous.alarms.clone(),
            auth: previous.auth.clone(),
            limits: previous.limits.clone(),
            registry: previous.registry.clone(),
            timeline: previous.timeline.clone(),
            lease_writers,
            token_changes: Vec::new(),
            auth_reports: Vec::new(),
            position: previous.applied,
            cluster_version: previous.cluster_version,
            downgrade: previous.downgrade,
            level: previous.level,
            v2: previous.v2,
            mixed_version: previous.mixed_version,
            floor: previous.floor,
            out_of_service: previous.out_of_service.clone(),
            divergence_risks: Vec::new(),
            ignored_alarm,
            events: Vec::new(),
            compacted: None,
            compacted_before: None,
            quota_exceeded: false,
            stats: ApplyStats::default(),
        }
    }
}

fn read_common_version(view: &dyn View) -> Result<Option<CommonVersion>, Fault> {
    let Some(text) = view.get(CLUSTER, CLUSTER_VERSION)? else {
        return Ok(None);
    };
    let common = str::from_utf8(&text).ok().and_then(CommonVersion::read);
    common.map(Some).ok_or_else(|| damaged(CLUSTER, "the version cannot be read"))
}

impl fmt::Debug for ReplicatedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedState")
            .field("published", &self.published)
            .finish_non_exhaustive()
    }
}
