//! Plans a rollback: compares an earlier view with the current one, and decides what to write for
//! each key that differs. A view reads the keys of a cluster or a snapshot file at one revision.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;

use bytes::Bytes;
use client::Client;
use prost::{Enumeration, Message};
use proto::mvccpb::KeyValue;
use recovery::Timeline;
use tempfile::NamedTempFile;

use super::RollbackError;
use super::file::{PlanFile, PlanReader, PlanWriter};
use super::order::{PASSES, WriteOrder, WritePass};
use crate::inspect::cursor::KeyCursor;
use crate::inspect::kubernetes::is_object;
use crate::inspect::{Diff, DiffOptions, KeyDiff, KeyScope, RevisionView};

/// The maximum number of leases whose liveness is cached while planning. They take about a
/// megabyte.
const CACHED_LEASES_MAX: usize = 1 << 16;

/// An upper bound on the encoding overhead for one key and value in a transaction.
const OVERHEAD_BYTES: usize = 64;

/// Options that select which keys a rollback changes.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct PlanOptions {
    /// Whether to restore only deleted keys, and leave existing keys as they are.
    pub restores_only_deleted: bool,
    /// Whether to also change keys that have or had a lease.
    pub includes_leased: bool,
    /// Whether the earlier view may come from another cluster, or from a discarded history.
    pub allows_other_history: bool,
    /// See [`DiffOptions::is_one_cluster`].
    pub is_one_cluster: bool,
}

/// What a plan does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[non_exhaustive]
pub enum StepAction {
    /// Creates a key that was deleted.
    Restore = 0,
    /// Writes the earlier value of a key.
    Revert = 1,
    /// Deletes a key that was created later.
    Delete = 2,
    /// Skips a key that has or had a lease.
    SkipLeased = 3,
    /// Skips a key whose earlier lease has expired.
    SkipExpired = 4,
    /// In an undo, skips a key that has changed since the rollback.
    SkipChanged = 5,
}

/// One step of a rollback plan: a key that differs from its earlier state, and what to do with it.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct PlanStep {
    /// What happens to the key; see [`Self::action`].
    #[prost(enumeration = "StepAction", tag = "1")]
    pub action: i32,
    /// The key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The key's record when the plan was made, or `None` if it did not exist.
    #[prost(message, optional, tag = "3")]
    pub current: Option<KeyValue>,
    /// The earlier record to restore, or `None` if the key did not exist then.
    #[prost(message, optional, tag = "4")]
    pub target: Option<KeyValue>,
}

/// The steps of a rollback, in key order.
#[derive(Debug)]
pub struct RollbackPlan {
    header: PlanHeader,
    file: PlanFile,
    pub(super) order: WriteOrder,
    /// The number of remaining writes.
    writes: u64,
    /// How many of the remaining writes are Kubernetes objects.
    kubernetes_objects: u64,
    /// The request size of the remaining writes that are not Kubernetes objects.
    pub(super) request_bytes: u64,
}

#[derive(Clone, Message)]
struct PlanHeader {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    /// The revision at which the current records were read.
    #[prost(int64, tag = "2")]
    revision: i64,
    /// The prefixes to roll back, sorted and without overlaps.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    prefixes: Vec<Bytes>,
    #[prost(bool, tag = "4")]
    is_exact: bool,
    /// The revision of the earlier records.
    #[prost(int64, tag = "5")]
    target_revision: i64,
    /// The cluster's timeline: an identifier of its history, which changes at a restore or forced
    /// start. Empty for etcd.
    #[prost(string, tag = "6")]
    timeline: String,
    /// Whether the steps are written in several passes. Release 0.1.4 writes them in key order.
    #[prost(bool, tag = "7")]
    has_passes: bool,
}

struct Planner<'a> {
    client: &'a Client,
    options: PlanOptions,
    writer: PlanWriter,
    lease_liveness: HashMap<i64, bool>,
}

/// Looks up the current records of keys in ascending order, in a single scan over the prefixes.
struct OrderedLookup<'a> {
    /// One cursor per prefix, in reverse order, so that the last one is read first.
    cursors: Vec<KeyCursor<'a>>,
    head: Option<KeyValue>,
}

impl PlanStep {
    /// Returns whether the step changes its key.
    pub fn is_write(&self) -> bool {
        matches!(self.action(), StepAction::Restore | StepAction::Revert | StepAction::Delete)
    }

    /// Returns the step's approximate size in a transaction. The key appears three times: in the
    /// comparison and in both branches.
    pub fn request_bytes(&self) -> u64 {
        let value = self.target.as_ref().map_or(0, |target| target.value.len());
        (3 * self.key.len() + value + OVERHEAD_BYTES) as u64
    }

    /// Returns whether the key belongs to Kubernetes, and so must be written in its own revision.
    pub fn is_kubernetes_object(&self) -> bool {
        self.current.iter().chain(&self.target).any(|record| is_object(&self.key, &record.value))
    }

    pub(super) fn pass(&self) -> WritePass {
        let [current, target] = [&self.current, &self.target]
            .map(|state| state.as_ref().map(|record| record.value.len()));
        match (self.is_kubernetes_object(), target > current) {
            (true, false) => WritePass::ShrinkingObjects,
            (false, false) => WritePass::ShrinkingKeys,
            (false, true) => WritePass::GrowingKeys,
            (true, true) => WritePass::GrowingObjects,
        }
    }

    /// Returns whether `live_record` shows that the key has not changed since the plan was made.
    pub(super) fn is_unchanged(&self, live_record: Option<&KeyValue>) -> bool {
        live_record.map(|record| record.mod_revision)
            == self.current.as_ref().map(|record| record.mod_revision)
    }

    pub(super) fn is_at_target(&self, live_record: Option<&KeyValue>) -> bool {
        has_same_content(live_record, self.target.as_ref())
    }
}

impl RollbackPlan {
    /// Plans the writes that make these prefixes of `current` equal to those of `earlier`.
    ///
    /// # Errors
    ///
    /// Fails if a view cannot be read, or if `TMPDIR` has no space.
    pub async fn between(
        earlier: &RevisionView,
        current: &RevisionView,
        prefixes: &[Bytes],
        options: PlanOptions,
    ) -> Result<Self, RollbackError> {
        let mut prefixes = prefixes.to_vec();
        let is_exact = current.scope == KeyScope::Exact;
        prefixes.sort();
        prefixes
            .dedup_by(|next, previous| next == previous || !is_exact && next.starts_with(previous));
        let header = PlanHeader {
            cluster_id: current.cluster_id,
            revision: current.revision(),
            prefixes,
            is_exact,
            target_revision: earlier.revision(),
            timeline: fetch_timeline(&current.client).await?,
            has_passes: true,
        };
        let mut planner = Planner::new(&current.client, &header, options)?;
        let diff_options =
            DiffOptions { is_one_cluster: options.is_one_cluster, ..Default::default() };
        for prefix in &header.prefixes {
            let mut changes = Diff::new(earlier, current, prefix, diff_options);
            while let Some(KeyDiff { key, old, new }) = changes.next().await? {
                if !options.allows_other_history
                    && new.as_ref().is_some_and(|new| {
                        !could_descend_from(new, old.as_ref(), earlier.revision())
                    })
                {
                    return Err(RollbackError::OtherHistory(key));
                }
                planner
                    .add(PlanStep { key, current: new, target: old, ..PlanStep::default() })
                    .await?;
            }
        }
        Self::from_file(planner.writer.finish()?)
    }

    /// Opens and verifies a saved plan, and checks that it was made for this cluster.
    ///
    /// # Errors
    ///
    /// Fails if the file is not readable and writable, is damaged, or is for another cluster.
    pub async fn load(path: &Path, client: &Client) -> Result<Self, RollbackError> {
        let mut plan =
            Self::from_file(PlanFile::Saved(File::options().read(true).write(true).open(path)?))?;
        let view = plan.current_view(client).await?;
        let revision = plan.revision();
        // etcd has no timeline to compare, and reuses revisions after a restore. To detect a
        // restored etcd, check the records: any record that was last modified before the plan was
        // made must equal the plan's copy.
        let mut records = OrderedLookup::new(&view, &plan.header);
        let mut steps = plan.all_steps()?;
        while let Some(step) = steps.next::<PlanStep>()? {
            let live_record = records.find(&step.key).await?;
            let predates_plan =
                live_record.as_ref().is_some_and(|record| record.mod_revision <= revision);
            if predates_plan && live_record != step.current {
                return Err(RollbackError::OtherCluster);
            }
        }
        drop(steps);
        Ok(plan)
    }

    /// Plans the writes that undo the applied steps of this plan.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`between`](Self::between).
    pub async fn undo(&mut self, client: &Client) -> Result<Self, RollbackError> {
        let options = PlanOptions { includes_leased: true, ..PlanOptions::default() };
        let invert = |step: PlanStep| {
            step.is_write().then_some(PlanStep {
                current: step.target,
                target: step.current,
                ..step
            })
        };
        self.replan(client, options, self.header.revision, invert).await
    }

    /// Rebases a plan between two past revisions onto the current revision. Keys whose contents
    /// have changed since then are skipped.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`between`](Self::between).
    pub async fn rebase(
        &mut self,
        client: &Client,
        options: PlanOptions,
    ) -> Result<Self, RollbackError> {
        self.replan(client, options, self.header.target_revision, Some).await
    }

    /// Calls `visit` for each key that an earlier run has processed, but that is not in its target
    /// state. Either that run skipped the key, or the key has been changed since, possibly by an
    /// undo. Resuming the plan does not write such a key again.
    ///
    /// # Errors
    ///
    /// Fails if `visit` fails, or if the plan or the keys cannot be read.
    pub async fn for_each_unrestored<E: From<RollbackError>>(
        &mut self,
        client: &Client,
        mut visit: impl FnMut(PlanStep) -> Result<(), E>,
    ) -> Result<(), E> {
        let view = self.current_view(client).await?;
        let mut records = OrderedLookup::new(&view, &self.header);
        let order = self.order;
        let mut steps = self.all_steps()?;
        for index in 0..order.step_count {
            let step: PlanStep = steps.next()?.ok_or(RollbackError::Damaged)?;
            let is_finished = order.position(index, step.pass()) < steps.finished_position;
            if is_finished
                && step.is_write()
                && !step.is_at_target(records.find(&step.key).await?.as_ref())
            {
                visit(step)?;
            }
        }
        Ok(())
    }

    /// Moves the plan to a new file that only its owner can read. Progress is recorded there.
    ///
    /// # Errors
    ///
    /// Fails if the file already exists, or cannot be written.
    pub fn save(&mut self, path: &Path) -> Result<(), RollbackError> {
        let directory = Path::new(".").join(path.parent().unwrap_or(path));
        let file = NamedTempFile::with_prefix_in("rollback-", &directory)?;
        self.file.copy_to(file.as_file())?;
        self.file = PlanFile::Saved(file.persist_noclobber(path).map_err(|failure| failure.error)?);
        Ok(())
    }

    /// Returns the cluster's revision when the plan was made.
    pub fn revision(&self) -> i64 {
        self.header.revision
    }

    /// Returns the revision that the plan rolls back to.
    pub fn target_revision(&self) -> i64 {
        self.header.target_revision
    }

    /// Returns the number of keys that remain to be written.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Returns how many of the remaining writes are Kubernetes objects.
    pub fn kubernetes_objects(&self) -> u64 {
        self.kubernetes_objects
    }

    /// Calls `visit` for every unfinished step, in key order.
    ///
    /// # Errors
    ///
    /// Fails if `visit` fails, or if the plan cannot be read.
    pub fn for_each<E: From<RollbackError>>(
        &mut self,
        mut visit: impl FnMut(PlanStep) -> Result<(), E>,
    ) -> Result<(), E> {
        let order = self.order;
        let mut steps = self.all_steps()?;
        for index in 0..order.step_count {
            let step: PlanStep = steps.next()?.ok_or(RollbackError::Damaged)?;
            if order.position(index, step.pass()) >= steps.finished_position {
                visit(step)?;
            }
        }
        Ok(())
    }

    /// Builds a new plan against the current revision, from the steps that `convert` returns.
    async fn replan(
        &mut self,
        client: &Client,
        options: PlanOptions,
        target_revision: i64,
        convert: fn(PlanStep) -> Option<PlanStep>,
    ) -> Result<Self, RollbackError> {
        let view = self.current_view(client).await?;
        let header = PlanHeader {
            revision: view.revision(),
            target_revision,
            has_passes: true,
            ..self.header.clone()
        };
        let mut planner = Planner::new(client, &header, options)?;
        let mut records = OrderedLookup::new(&view, &header);
        let mut steps = self.all_steps()?;
        while let Some(step) = steps.next()? {
            let Some(step) = convert(step) else { continue };
            let current = records.find(&step.key).await?;
            if has_same_content(current.as_ref(), step.current.as_ref()) {
                planner.add(PlanStep { current, ..step }).await?;
            } else if !step.is_at_target(current.as_ref()) {
                planner.writer.push(&PlanStep {
                    action: StepAction::SkipChanged.into(),
                    current,
                    ..step
                })?;
            }
        }
        Self::from_file(planner.writer.finish()?)
    }

    pub(super) fn all_steps(&mut self) -> Result<PlanReader<'_>, RollbackError> {
        let mut frames = self.file.read()?;
        frames.next::<PlanHeader>()?;
        Ok(frames)
    }

    /// Loads a plan and counts its writes. This reads the whole file, so that corruption is
    /// detected before the first write.
    pub(crate) fn from_file(mut file: PlanFile) -> Result<Self, RollbackError> {
        let mut frames = file.read()?;
        let header: PlanHeader = frames.next()?.ok_or(RollbackError::Damaged)?;
        let mut order =
            WriteOrder { step_count: 0, pass_count: if header.has_passes { PASSES } else { 1 } };
        while frames.next::<()>()?.is_some() {
            order.step_count += 1;
        }
        drop(frames);
        let mut writes = 0;
        let mut kubernetes_objects = 0;
        let mut request_bytes = 0;
        let mut plan = Self { header, file, order, writes, kubernetes_objects, request_bytes };
        plan.for_each::<RollbackError>(|step| {
            writes += u64::from(step.is_write());
            match step.is_write() {
                true if step.is_kubernetes_object() => kubernetes_objects += 1,
                true => request_bytes += step.request_bytes(),
                false => {}
            }
            Ok(())
        })?;
        Ok(Self { writes, kubernetes_objects, request_bytes, ..plan })
    }

    /// Opens a view of the current revision, and checks that the plan was made for this cluster.
    async fn current_view(&self, client: &Client) -> Result<RevisionView, RollbackError> {
        let PlanHeader { cluster_id, revision, prefixes, is_exact, timeline, .. } = &self.header;
        let scope = if *is_exact { KeyScope::Exact } else { KeyScope::Prefix };
        let first = prefixes.first().ok_or(RollbackError::Damaged)?;
        let view =
            RevisionView::open_scoped(client.clone(), "the cluster".to_owned(), (scope, first), 0)
                .await?;
        let timelines =
            [timeline, &fetch_timeline(client).await?].map(|text| text.parse::<Timeline>());
        let is_same_cluster = matches!(
            timelines,
            [Ok(planned), Ok(live)] if !planned.compare(&live).differs()
        ) && view.cluster_id == *cluster_id
            && view.revision() >= *revision;
        if is_same_cluster { Ok(view) } else { Err(RollbackError::OtherCluster) }
    }
}

impl<'a> Planner<'a> {
    fn new(
        client: &'a Client,
        header: &PlanHeader,
        options: PlanOptions,
    ) -> Result<Self, RollbackError> {
        Ok(Self {
            client,
            options,
            writer: PlanWriter::new(header)?,
            lease_liveness: HashMap::new(),
        })
    }

    async fn add(&mut self, mut step: PlanStep) -> Result<(), RollbackError> {
        let is_leased = step.current.iter().chain(&step.target).any(|record| record.lease != 0);
        let action = match (&step.current, &step.target) {
            (Some(_), _) if self.options.restores_only_deleted => return Ok(()),
            _ if is_leased && !self.options.includes_leased => StepAction::SkipLeased,
            (_, None) => StepAction::Delete,
            (_, Some(target))
                if target.lease != 0 && !self.is_lease_alive(target.lease).await? =>
            {
                StepAction::SkipExpired
            }
            (None, _) => StepAction::Restore,
            (Some(_), _) => StepAction::Revert,
        };
        step.set_action(action);
        Ok(self.writer.push(&step)?)
    }

    async fn is_lease_alive(&mut self, lease: i64) -> Result<bool, RollbackError> {
        if let Some(is_alive) = self.lease_liveness.get(&lease) {
            return Ok(*is_alive);
        }
        if self.lease_liveness.len() == CACHED_LEASES_MAX {
            self.lease_liveness.clear();
        }
        let is_alive = self.client.time_to_live(lease).await?.ttl >= 0;
        self.lease_liveness.insert(lease, is_alive);
        Ok(is_alive)
    }
}

impl<'a> OrderedLookup<'a> {
    fn new(view: &'a RevisionView, header: &PlanHeader) -> Self {
        Self {
            cursors: header.prefixes.iter().rev().map(|prefix| view.scan(prefix)).collect(),
            head: None,
        }
    }

    async fn find(&mut self, key: &Bytes) -> Result<Option<KeyValue>, RollbackError> {
        while self.head.as_ref().is_none_or(|head| head.key < key)
            && let Some(cursor) = self.cursors.last_mut()
        {
            self.head = cursor.next().await?;
            self.cursors.pop_if(|_| self.head.is_none());
        }
        Ok(self.head.take_if(|head| head.key == key))
    }
}

async fn fetch_timeline(client: &Client) -> Result<String, RollbackError> {
    Ok(client.revision_times().await?.unwrap_or_default().timeline)
}

/// Returns whether writes after `revision` could have changed the record `old` into the different
/// record `new`. If not, the two records come from different histories.
fn could_descend_from(new: &KeyValue, old: Option<&KeyValue>, revision: i64) -> bool {
    let is_same_generation = old.is_some_and(|old| old.create_revision == new.create_revision);
    new.mod_revision > revision && (new.create_revision > revision || is_same_generation)
}

fn has_same_content(left: Option<&KeyValue>, right: Option<&KeyValue>) -> bool {
    left.map(|record| (&record.value, record.lease))
        == right.map(|record| (&record.value, record.lease))
}
