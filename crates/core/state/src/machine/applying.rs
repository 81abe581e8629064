//! Opening a machine, applying entries, and compacting in steps.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroUsize;
use core::{fmt, mem};

use backend::{Backend, Fault, View};
use lease::{Lessor, Renewal};
use mvcc::{Budget, Changes, Compaction, Group, Heads, LargeRevision, Snapshot};
use proto::etcdserverpb::AlarmType;
use units::{Entry, Index, LeaseId, Revision, Time, planted};

use crate::Command;
use crate::apply::entries::{IfIncompatible, Results};
use crate::apply::leases;
use crate::apply::pieces::{BATCH_BYTES_MAX, Unfinished};
use crate::apply::tally::Tally;
use crate::apply::work::Work;
use crate::codec::entry::raised_by;
use crate::config::Config;
use crate::doubt::Doubt;
use crate::halt::{Halt, check};
use crate::level::{CommonVersion, Level};
use crate::permit::Writers;
use crate::published::Published;
use crate::queries::answer::Answering;
use crate::records::alarm::Alarms;
use crate::records::attached::Attached;
use crate::records::limits::Limits;
use crate::records::members::Members;
use crate::records::out_of_service::read_open;
use crate::records::users::{self, AuthCommandReport, TokenChange};
use crate::records::{downgrade, registry, timeline};
use crate::retention::Compactor;
use crate::tables::{
    APPLIED, CLUSTER, CLUSTER_VERSION, META, damaged, encode_position, read_conf_state, read_floor,
    read_position,
};
use crate::verdict::Completion;

/// The replicated state machine over an engine. It has one owner; readers use the state that it has
/// [published](Self::published).
pub struct Machine {
    backend: Arc<dyn Backend>,
    config: Config,
    batch_bytes_max: usize,
    pub(crate) lessor: Lessor,
    published: Arc<Published>,
    writers: Writers,
    /// An active alarm that etcd 3.4 and 3.5 ignore. It only decides about a [`Doubt`].
    ignored_alarm: Option<AlarmType>,
    /// The cache of heads for the next group. A running group takes it, so it is lost if the group
    /// fails.
    heads: Heads,
    /// The running compaction.
    compaction: Option<Compaction>,
    /// Decides when to compact automatically, if that is enabled.
    compactor: Option<Compactor>,
}

/// The result of applying a group of entries.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The result of each entry that has a request id, in the order of the log. Successful commands
    /// for which no caller waits are left out.
    pub completions: Vec<Completion>,
    /// For each membership change, in order, whether it takes effect.
    pub changes: Vec<(Index, bool)>,
    /// The events for watchers, one element for each new revision, without gaps.
    pub events: Vec<Arc<Changes>>,
    /// The revision after these, if it has too many events to keep them in memory.
    pub unlisted: Option<LargeRevision>,
    /// The state after the group. It is written to the engine, but not yet durable.
    pub published: Arc<Published>,
    /// The revision of a compaction in the group, below which reads are refused. If it is present,
    /// call [`Machine::compaction_step`] to remove the history.
    pub compacted: Option<Revision>,
    /// The compacted revision before the group, if that compaction has finished and the group
    /// contains exactly one new compaction. Only then can
    /// [`hash_compaction`](crate::read::hash_compaction) be used.
    pub compacted_before: Option<Revision>,
    /// The commands that this member must propose because of the group: an alarm, if the quota is
    /// reached.
    pub proposals: Vec<Command>,
    /// The changes of the tokens that members accept, in the order of the log.
    pub tokens: Vec<TokenChange>,
    /// The commands about users and roles, in the order of the log.
    pub managed: Vec<AuthCommandReport>,
    /// What the entries have done, for metrics.
    pub tally: Tally,
    /// The entries that this member has refused, and that an outdated etcd would have applied.
    pub doubts: Vec<Doubt>,
}

/// The result of one step of a compaction.
#[derive(Clone, Debug)]
pub struct Compacted {
    /// The state after the step. Reads give the same results as before.
    pub published: Arc<Published>,
    /// The revision of the compaction, if this step has finished it.
    pub finished: Option<Revision>,
    /// How many old versions the step has removed.
    pub dropped: u64,
}

impl Machine {
    /// Opens the state in an engine. An empty engine has the state before the first entry. If a
    /// crash has interrupted a large entry, this writes its remaining changes.
    ///
    /// # Errors
    ///
    /// A fault of the engine, a malformed record, or a cluster level that this program does not
    /// know.
    pub fn open(backend: Arc<dyn Backend>, config: Config) -> Result<Self, Halt> {
        let view = backend.view();
        let common = read_common(&*view)?;
        let level = common.map_or(Level::FIRST, |common| common.level);
        check(level, config.level)?;
        let mut lessor = Lessor::new(config.lease);
        leases::restore(&mut lessor, &*view)?;
        let (applied, unfinished) = read_position(&*view)?;
        let v2 = v2store::Store::open(&*view)?.summary();
        let (open_version, out_of_service) = read_open(&*view)?;
        let published = Arc::new(Published {
            applied,
            attached: Arc::new(Attached::new(applied.index)),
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
            open_version,
            out_of_service,
            floor: read_floor(&*view)?,
            snapshot: Snapshot::open(view)?,
        });
        let compaction = Compaction::pending(published.snapshot.store());
        let (writers, heads) = (Writers::default(), Heads::new());
        let mut machine = Self {
            backend,
            config,
            batch_bytes_max: BATCH_BYTES_MAX,
            lessor,
            published,
            writers,
            ignored_alarm: None,
            heads,
            compaction,
            compactor: None,
        };
        machine.follow_retention();
        if !unfinished.is_empty() {
            let Unfinished { changes, rest } = Unfinished::read(unfinished)?;
            let group = Group::resume(&machine.published.snapshot, changes);
            machine.run_group(Time::ZERO, group, None, |work| {
                check(raised_by(&rest), config.level)?;
                work.finish_command(&rest)?;
                Ok(Some(Results::default()))
            })?;
        }
        Ok(machine)
    }

    /// Sets the memory of changes after which a batch is written. It has no effect on the state.
    #[must_use]
    pub fn with_batch_bytes_max(self, bytes: NonZeroUsize) -> Self {
        Self { batch_bytes_max: bytes.get(), ..self }
    }

    /// Empties the cache of the newest versions of keys, and limits its memory.
    pub fn limit_cache(&mut self, bytes_max: usize) {
        self.heads = Heads::within(bytes_max);
    }

    /// The newest published state.
    #[must_use]
    pub fn published(&self) -> &Arc<Published> {
        &self.published
    }

    /// Applies committed entries for which no caller waits, in as many [groups](Self::apply_group)
    /// as they need. Returns the result of the last group.
    ///
    /// # Errors
    ///
    /// A [`Halt`], also at an entry that would take a member out of service.
    pub fn apply(&mut self, now: Time, entries: &[Entry]) -> Result<Applied, Halt> {
        loop {
            let applied = self.apply_some(now, entries, &|_| false, IfIncompatible::Halt, None)?;
            if entries.last().is_none_or(|last| last.index <= applied.published.applied.index) {
                return Ok(applied);
            }
        }
    }

    /// Applies committed entries until they take too much memory, at least one, and publishes the
    /// new state. Entries that are already applied are skipped; the others must follow the applied
    /// index without a gap. `is_awaited` says whether a caller waits for a request id. In an open
    /// cluster, an entry that cannot be applied as in etcd takes the state out of service.
    ///
    /// # Errors
    ///
    /// A [`Halt`]: the member must stop.
    pub fn apply_group(
        &mut self,
        now: Time,
        entries: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
    ) -> Result<Applied, Halt> {
        self.apply_some(now, entries, is_awaited, IfIncompatible::LeaveService, None)
    }

    /// Like [`apply_group`](Self::apply_group). During a large command, it calls `keep_alive`
    /// regularly, with a function that works like [`Machine::keep_alive`].
    ///
    /// # Errors
    ///
    /// A [`Halt`]: the member must stop.
    #[doc(hidden)]
    pub fn apply_group_renewing(
        &mut self,
        now: Time,
        entries: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
        mut keep_alive: impl FnMut(&mut dyn FnMut(Time, LeaseId) -> Renewal),
    ) -> Result<Applied, Halt> {
        let renew = &mut |lessor: &mut Lessor| keep_alive(&mut |now, id| lessor.renew(now, id));
        self.apply_some(now, entries, is_awaited, IfIncompatible::LeaveService, Some(renew))
    }

    /// Takes the state out of service, unless its cluster is closed.
    ///
    /// # Errors
    ///
    /// A [`Halt`]: the member must stop.
    pub fn leave_service(&mut self, now: Time, why: String) -> Result<(), Halt> {
        let group = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        let left = self.run_group(now, group, None, |work| {
            work.leave_service(why);
            Ok(Some(Results::default()))
        });
        left.map(drop)
    }

    /// Opens a cluster that [is undecided](Published::is_undecided) for etcd of this version. The
    /// call has no effect on any other state.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn open_for_founder(&mut self, now: Time, version: crate::Version) -> Result<(), Halt> {
        if !self.published.is_undecided() {
            return Ok(());
        }
        let group = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        self.run_group(now, group, None, |work| {
            work.open_for_founder(version)?;
            Ok(Some(Results::default()))
        })?;
        // No entry repeats this after a crash, and etcd's later entries decide the cluster.
        Ok(self.backend.sync()?)
    }

    fn apply_some(
        &mut self,
        now: Time,
        entries: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
        if_incompatible: IfIncompatible,
        after_piece: Option<&mut dyn FnMut(&mut Lessor)>,
    ) -> Result<Applied, Halt> {
        let applied = self.published.applied.index;
        let fresh = &entries[entries.partition_point(|entry| entry.index <= applied)..];
        let group = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        self.run_group(now, group, after_piece, |work| {
            (!fresh.is_empty())
                .then(|| work.entries(fresh, is_awaited, if_incompatible))
                .transpose()
        })
    }

    /// Runs commands, writes their effects together with the applied position, and publishes the
    /// new state. `run` returns `None` if there is nothing to write.
    fn run_group(
        &mut self,
        now: Time,
        group: Group,
        after_piece: Option<&mut dyn FnMut(&mut Lessor)>,
        run: impl FnOnce(&mut Work<'_>) -> Result<Option<Results>, Halt>,
    ) -> Result<Applied, Halt> {
        let mut work = Work::new(self, group, now);
        work.after_piece = after_piece.map(|hook| hook as _);
        let results = run(&mut work)?;
        let proposals = work.proposals();
        work.mark_applied(&[]);
        let Work { group, members, conf_state, alarms, auth, limits, tokens, managed, .. } = work;
        let Work { cluster_version, downgrade, level, registry, timeline, .. } = work;
        let (events, compacted, tally) = (work.events, work.compacted, work.tally);
        let (applied, compacted_before, v2) = (work.position, work.compacted_before, work.v2);
        let (open_version, floor, doubts) = (work.open_version, work.floor, work.doubts);
        let (unlisted, out_of_service) = (group.unlisted().cloned(), work.out_of_service);
        let (batch, store, heads) = group.finish();
        if results.is_some() {
            if planted!(EarlyAppliedIndex) {
                let mut early = backend::Batch::new();
                early.put(META, APPLIED, encode_position(applied));
                self.backend.write(early)?;
            }
            self.backend.write(batch)?;
            self.published = Arc::new(Published {
                // The view is taken after the write, so that it contains the whole group.
                snapshot: Snapshot::new(self.backend.view(), Arc::new(store)),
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
                attached: Arc::clone(&self.published.attached),
                v2,
                open_version,
                floor,
                out_of_service,
            });
        }
        self.follow_retention();
        self.heads = heads;
        let (completions, changes) = results.unwrap_or_default();
        Ok(Applied {
            completions,
            changes,
            events,
            unlisted,
            published: self.published.clone(),
            compacted,
            compacted_before,
            proposals,
            tokens,
            managed,
            tally,
            doubts,
        })
    }

    /// Does one small step of the compaction that is due, and returns `None` if there is none. Call
    /// this repeatedly when there is no other work. After a crash the compaction starts again from
    /// the beginning.
    ///
    /// # Errors
    ///
    /// A fault of the engine: the member must stop.
    pub fn compaction_step(&mut self, budget: Budget) -> Result<Option<Compacted>, Fault> {
        let pending = self.compaction.take();
        let pending = pending.or_else(|| Compaction::pending(self.published.snapshot.store()));
        let Some(mut compaction) = pending else {
            return Ok(None);
        };
        let mut group = Group::new(&self.published.snapshot, mem::take(&mut self.heads));
        let done = compaction.step(&mut group, budget)?;
        let finished = done.then_some(compaction.to());
        self.compaction = (!done).then_some(compaction);
        let dropped = group.operations().dropped;
        let (batch, store, heads) = group.finish();
        self.backend.write(batch)?;
        self.heads = heads;
        let snapshot = Snapshot::new(self.backend.view(), Arc::new(store));
        self.published = Arc::new(Published { snapshot, ..Published::clone(&self.published) });
        Ok(Some(Compacted { published: self.published.clone(), finished, dropped }))
    }

    /// Whether a compaction is due.
    #[must_use]
    pub fn has_compaction(&self) -> bool {
        self.published.is_compacting()
    }

    /// Restarts automatic compaction if the retention has changed.
    fn follow_retention(&mut self) {
        let wanted = self.config.or_shared(self.published.registry()).retention;
        if wanted != self.compactor.as_ref().map(|compactor| compactor.retention) {
            // A command can be lost, so a compaction is retried like the revocation of a lease.
            self.compactor = wanted.map(|it| Compactor::new(it, self.config.lease.retry));
        }
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let compactor = self.compactor.as_ref().map(Compactor::deadline);
        self.lessor.deadline().into_iter().chain(compactor).min()
    }

    /// Handles the deadlines that have passed. Returns the commands to propose: revocations of
    /// expired leases, checkpoints, and an automatic compaction. Only the leader has any.
    /// Checkpoints must enter the log in their order, and only in this member's current term.
    pub fn handle_timeout(&mut self, now: Time) -> Vec<Command> {
        let mut commands = self.due_for_leases(now);
        let (keys, leads) = (&self.published.snapshot, self.is_primary());
        commands.extend(self.compactor.as_mut().and_then(|one| one.due(now, keys, leads)));
        commands
    }
}

impl<'a> Work<'a> {
    /// The state before the first entry of a group.
    fn new(machine: &'a mut Machine, group: Group, now: Time) -> Self {
        let Machine {
            backend,
            config,
            batch_bytes_max,
            lessor,
            published: former,
            writers,
            ignored_alarm,
            ..
        } = machine;
        Self {
            group,
            backend: &**backend,
            batch_bytes_max: *batch_bytes_max,
            answering: Answering::Unwanted,
            answered_bytes: 0,
            attached: &former.attached,
            lessor,
            after_piece: None,
            config,
            now,
            members: former.members.clone(),
            conf_state: former.conf_state.clone(),
            alarms: former.alarms.clone(),
            auth: former.auth.clone(),
            limits: former.limits.clone(),
            registry: former.registry.clone(),
            timeline: former.timeline.clone(),
            writers,
            tokens: Vec::new(),
            managed: Vec::new(),
            position: former.applied,
            cluster_version: former.cluster_version,
            downgrade: former.downgrade,
            level: former.level,
            v2: former.v2,
            open_version: former.open_version,
            floor: former.floor,
            out_of_service: former.out_of_service.clone(),
            doubts: Vec::new(),
            ignored_alarm,
            events: Vec::new(),
            compacted: None,
            compacted_before: None,
            exceeded: false,
            tally: Tally::default(),
        }
    }
}

fn read_common(view: &dyn View) -> Result<Option<CommonVersion>, Fault> {
    let Some(text) = view.get(CLUSTER, CLUSTER_VERSION)? else {
        return Ok(None);
    };
    let common = str::from_utf8(&text).ok().and_then(CommonVersion::read);
    common.map(Some).ok_or_else(|| damaged(CLUSTER, "the version cannot be read"))
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("published", &self.published).finish_non_exhaustive()
    }
}
