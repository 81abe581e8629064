//! Applies a single command: checks alarms, permissions and the storage quota, and then dispatches
//! on the operation.
//!
//! A command is refused until the cluster has reached the [`Level`] that introduced it. A mixed
//! cluster stays at the first level. Reopening an etcdd-only cluster makes it mixed again, and
//! resets its level.

use alloc::format;
use alloc::sync::Arc;

use backend::Fault;
use mvcc::Store;
use proto::autopilotpb::Registry;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, CompactionResponse, PutRequest};
use proto::limits::LimitChange;
use proto::membershippb::Attributes;
use recovery::TimelineRelation;
use units::Revision;

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::apply::keys::{check_put, current_revision};
use crate::apply::stats::CommandKind;
use crate::codec::entry::{introduced_at, target_level};
use crate::codec::operation::{CommandOp, Encoded};
use crate::halt::Halt;
use crate::level::{CommonVersion, ETCDD_ONLY_ID, Level, Version};
use crate::outcome::Outcome;
use crate::permit::{self, PermissionRules};
use crate::queries::response::ResponseCollector;
use crate::records::alarm::{self, Alarms};
use crate::records::limits::KeyChange;
use crate::records::members::apply_attributes;
use crate::records::quota::{self, StorageQuota, cost, txn_cost};
use crate::records::{backups, downgrade, registry, timeline};
use crate::refusal::{Refusal, header};
use crate::tables::{
    CLUSTER, CLUSTER_VERSION, FLOOR, MIXED_VERSION, TIMELINE, V2_INDEX, encode_position,
};

impl ApplyContext<'_> {
    /// Applies one command, and counts it for metrics. `data` is the payload of its log entry.
    pub(crate) fn apply_command(
        &mut self,
        command: &Command,
        data: &[u8],
    ) -> Result<Result<Outcome, Refusal>, Halt> {
        let operations_before = self.batch.operations();
        let result = if self.level == Level::FIRST {
            self.apply_as_etcd(command, data)?
        } else if introduced_at(CommandOp::of(command)) > self.level {
            // Members of older releases skip commands that they do not know. Until the cluster
            // reaches the command's level, all members must do the same.
            Err(Refusal::Unsupported)
        } else {
            self.check_and_execute(command)?
        };
        self.stats.record(
            CommandKind::of(command),
            has_succeeded(&result),
            operations_before,
            self.batch.operations(),
        );
        match self.collector {
            ResponseCollector::Collecting(bytes) => self.response_bytes += bytes,
            ResponseCollector::TooLarge => return Ok(result.map(|_| Outcome::Done)),
            ResponseCollector::NotAwaited => {}
        }
        Ok(result)
    }

    /// Checks alarms, then permissions, then the storage quota, and then executes the command. This
    /// is the order of etcd's chain of appliers.
    pub(crate) fn check_and_execute(
        &mut self,
        command: &Command,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let operation = CommandOp::of(command);
        if let CommandOp::V2(write) = operation {
            return self.apply_v2(command, write);
        }
        if let Err(refusal) = check_alarms(&self.alarms, operation) {
            return Ok(Err(refusal));
        }
        if let CommandOp::ChangeLimits(change) = operation {
            return self.change_limits(command, change);
        }
        if self.auth.is_enabled()
            && let Err(refusal) = permit::command(
                &self.auth,
                PermissionRules::of(self.level, self.mixed_version),
                command,
                self.batch.tables(),
                self.lease_writers,
            )?
        {
            return Ok(Err(refusal));
        }
        let fits = self.fits_quota(cost(command));
        // The quota may differ between members, so the command runs even if it exceeds the quota.
        // Only its result changes, below.
        let result = self.execute(command, operation)?;
        // End the command even if it was refused. It then changed nothing, and creates no revision.
        self.events.extend(self.batch.end());
        if !fits && has_succeeded(&result) {
            self.quota_exceeded = true;
            return Ok(Err(Refusal::NoSpace));
        }
        Ok(result)
    }

    /// Returns whether this member's quota has space for a command of this cost. Call this before
    /// the command runs, because the cost estimates what the command adds to the current size.
    pub(crate) fn fits_quota(&self, cost: u64) -> bool {
        let quota = StorageQuota { bytes_max: self.config.quota_bytes }.or_shared(&self.registry);
        quota.allows(quota::size(self.batch.store(), self.lessor.count(), self.v2), cost)
    }

    /// Executes a command that has passed the checks in
    /// [`check_and_execute`](Self::check_and_execute).
    pub(crate) fn execute(
        &mut self,
        command: &Command,
        operation: CommandOp<'_>,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        Ok(match operation {
            CommandOp::Put(request) => self.checked_put(request)?,
            CommandOp::Txn(request) => self.apply_txn(request)?,
            CommandOp::DeleteRange(request) => {
                Ok(Outcome::DeleteRange(self.delete_range(request, &|| command.clone())?))
            }
            CommandOp::Range(request) => {
                self.batch.note_range();
                self.collector.range(&self.batch.reader(), request)?.map(Outcome::Range)
            }
            CommandOp::Alarm(request) => {
                self.record_corruption(request)?;
                self.apply_alarm(request)
            }
            CommandOp::ChangeUsers(change) => self.apply_user_change(command, change),
            CommandOp::LogIn(request) => self.log_in(request).map(Outcome::Authenticate),
            CommandOp::Checkpoint(request) => {
                self.checkpoint(command.id, request);
                Ok(Outcome::Done)
            }
            CommandOp::Compact(request) => {
                self.compact(Revision(request.revision)).map(Outcome::Compact)
            }
            CommandOp::Grant(request) => self.grant(request).map(Outcome::LeaseGrant),
            CommandOp::RecordOrigin(version, request) => {
                self.store_origin(version);
                self.apply_alarm(request)
            }
            CommandOp::Revoke(request) => self.revoke(request)?.map(Outcome::LeaseRevoke),
            CommandOp::SetAttributes(request) => {
                let empty_attributes = Attributes::default();
                let attributes = request.member_attributes.as_ref().unwrap_or(&empty_attributes);
                let tables = self.batch.tables_mut();
                apply_attributes(request.member_id, attributes, &mut self.members, tables);
                Ok(Outcome::Done)
            }
            CommandOp::SetDowngrade(request) => downgrade::apply(request, self.batch.tables_mut())
                .map(|target| {
                    self.downgrade = target;
                    Outcome::Done
                }),
            CommandOp::SetVersion(request) => self.apply_set_version(command, &request.ver)?,
            CommandOp::Transition(transition, members) => {
                self.apply_transition(command, transition, members)?
            }
            // These have no effect in etcd either.
            CommandOp::ReadUsers(_) | CommandOp::TestDowngrade(_) => Ok(Outcome::Done),
            // Check the level again, because the cluster may have been made mixed since the
            // command was proposed.
            CommandOp::SetRegistry(encoded_registry) if self.level >= Level::REGISTRY => {
                self.set_registry(encoded_registry)
            }
            CommandOp::RecordBackup(identity) if self.level >= Level::BACKUPS => {
                let target_bits = self.level.backup_target_bits();
                let tables = self.batch.tables_mut();
                backups::change(tables, |ledger| ledger.add_identity(identity, target_bits))?;
                Ok(Outcome::Done)
            }
            // `check_and_execute` handles `ChangeLimits` and `V2` itself, so they do not get here.
            CommandOp::ChangeLimits(_)
            | CommandOp::RecordBackup(_)
            | CommandOp::SetRegistry(_)
            | CommandOp::V2(_)
            | CommandOp::Unknown => Err(Refusal::Unsupported),
        })
    }

    fn checked_put(&mut self, request: &PutRequest) -> Result<Result<Outcome, Refusal>, Fault> {
        if let Err(refusal) = check_put(&self.batch.reader(), self.lessor, request)? {
            return Ok(Err(refusal));
        }
        if self.limits.covers(&request.key)
            && let Some(quota) =
                self.limits.exceeded_by(&self.batch.reader(), &[KeyChange::Put(request)])?
        {
            return Ok(Ok(Outcome::OverQuota(quota.into())));
        }
        Ok(Ok(Outcome::Put(self.put(request)?)))
    }

    fn apply_alarm(&mut self, request: &AlarmRequest) -> Result<Outcome, Refusal> {
        let revision = current_revision(&self.batch);
        let tables = self.batch.tables_mut();
        alarm::apply(request, &mut self.alarms, tables, revision).map(Outcome::Alarm)
    }

    /// Records a new CORRUPT alarm, and every request to clear one, in the backup ledger. The
    /// repair of a member ends with a request to clear the alarm, even if none is active.
    fn record_corruption(&mut self, request: &AlarmRequest) -> Result<(), Fault> {
        let member = request.member_id;
        let index = self.position.index.0;
        let should_record = match request.action() {
            AlarmAction::Activate => {
                self.alarms.of(AlarmType::Corrupt).iter().all(|active| active.member_id != member)
            }
            AlarmAction::Deactivate => true,
            AlarmAction::Get => false,
        };
        if !should_record || request.alarm() != AlarmType::Corrupt || self.level < Level::BACKUPS {
            return Ok(());
        }
        backups::change(self.batch.tables_mut(), |ledger| ledger.add_corruption(member, index))
    }

    /// Applies a command that sets the cluster version and the command level. `version_text`
    /// contains both, as in `3.7.0+8`.
    fn apply_set_version(
        &mut self,
        command: &Command,
        version_text: &str,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        // The cluster was made mixed after its leader proposed this level. Raising the level
        // now would lock etcd out again.
        if command.id == ETCDD_ONLY_ID
            && self.level < Level::MIGRATION
            && target_level(command) > Level::MIGRATION
        {
            return Ok(Err(Refusal::Unsupported));
        }
        if self.level < Level::IMPORTED && target_level(command) >= Level::IMPORTED {
            self.detach_orphaned_keys(command)?;
        }
        let previous_level = self.level;
        let result =
            self.set_cluster_version(version_text).inspect(|_| self.adopt_timeline(command));
        // From this level on, deleting a user revokes its certificates. So also revoke the
        // certificates of users that were deleted earlier. Skip this while authentication is
        // disabled, because a deleted user's certificate then still works and may be in use.
        if previous_level < Level::SHARED_SETTINGS
            && self.level >= Level::SHARED_SETTINGS
            && self.auth.is_enabled()
        {
            let is_deleted = |name: &str| self.auth.users().all(|user| user != name);
            registry::revoke_user_certificates(
                &mut self.registry,
                self.batch.tables_mut(),
                is_deleted,
            );
        }
        Ok(result)
    }

    /// Adopts the timeline that [`with_timeline`](crate::with_timeline) has attached to the
    /// command. Below [`Level::TIMELINES`], a timeline is only provisional, and a command that
    /// carries none drops it.
    fn adopt_timeline(&mut self, command: &Command) {
        let proposed = timeline::proposed_by(command).filter(|_| self.mixed_version.is_none());
        let Some(proposed) = proposed else {
            if self.level < Level::TIMELINES && self.timeline.id.is_some() {
                self.drop_timeline();
            }
            return;
        };
        if self.timeline.compare(&proposed) == TimelineRelation::Ancestor {
            // The proposed timeline is a fork of the current one. A new member that replayed the
            // earlier entries would be on the parent timeline, so it must get a snapshot instead.
            self.set_floor();
        } else if self.timeline.id.is_some() {
            return;
        }
        self.batch.tables_mut().put(CLUSTER, TIMELINE, format!("{proposed}").into_bytes());
        self.timeline = Arc::new(proposed);
    }

    /// Drops the timeline, because a member may run etcd or an older release, and neither supports
    /// timelines.
    pub(crate) fn drop_timeline(&mut self) {
        if !self.timeline.is_unknown() {
            self.batch.tables_mut().delete(CLUSTER, TIMELINE);
            self.timeline = Arc::default();
        }
    }

    /// Makes the current entry the [log floor](crate::Published::floor).
    pub(crate) fn set_floor(&mut self) {
        self.floor = Some(self.position);
        self.batch.tables_mut().put(CLUSTER, FLOOR, encode_position(self.position));
    }

    fn change_limits(
        &mut self,
        command: &Command,
        change: Encoded<'_, LimitChange>,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        // The cluster may have been made mixed since the command was proposed.
        let change = change.decode().filter(|_| self.level >= Level::LIMITS);
        let Some(change) = change else { return Ok(Err(Refusal::Unsupported)) };
        let user = command.header.as_ref().map_or("", |header| &header.username);
        if let Err(refusal) = self.auth.check_root(user) {
            return Ok(Err(refusal.into()));
        }
        Ok(Arc::make_mut(&mut self.limits).change(change, &mut self.batch)?.map(|()| Outcome::Done))
    }

    fn set_registry(
        &mut self,
        encoded_registry: Encoded<'_, Registry>,
    ) -> Result<Outcome, Refusal> {
        self.registry =
            Arc::new(registry::replace(&self.registry, encoded_registry, self.batch.tables_mut())?);
        Ok(Outcome::Done)
    }

    fn compact(&mut self, revision: Revision) -> Result<CompactionResponse, Refusal> {
        let Store { compacted: previous, finished, .. } = *self.batch.store();
        self.batch.compact(revision)?;
        let is_first = self.compacted.replace(revision).is_none();
        // The compaction hash is valid only if this is the only compaction in the batch, and the
        // previous compaction has finished.
        self.compacted_before = (is_first && previous == finished).then_some(previous);
        Ok(CompactionResponse { header: header(current_revision(&self.batch)) })
    }

    /// Sets the cluster version. The command level can rise, but never falls. Raising the level
    /// turns a mixed cluster into an etcdd-only cluster.
    fn set_cluster_version(&mut self, version_text: &str) -> Result<Outcome, Refusal> {
        let CommonVersion { version, level } =
            CommonVersion::read(version_text).ok_or(Refusal::Unsupported)?;
        // Never lower the version that is reported to etcd. If a member reported the old versions
        // that it replays from the log, a leader that runs etcd 3.5 would lower the cluster
        // version.
        let mixed_version = self.mixed_version.filter(|_| level <= self.level);
        let mixed_version = mixed_version.map(|open| open.max(version));
        self.store_versions(CommonVersion { version, level: level.max(self.level) }, mixed_version);
        Ok(Outcome::Done)
    }

    /// Stores the cluster version, the command level, and the etcd version that a mixed cluster
    /// accepts. `mixed_version` is `None` for an etcdd-only cluster.
    pub(crate) fn store_versions(&mut self, common: CommonVersion, mixed_version: Option<Version>) {
        let tables = self.batch.tables_mut();
        tables.put(CLUSTER, CLUSTER_VERSION, format!("{common}").into_bytes());
        match mixed_version {
            Some(version) => tables.put(CLUSTER, MIXED_VERSION, format!("{version}").into_bytes()),
            None if self.mixed_version.is_some() => {
                tables.delete(CLUSTER, MIXED_VERSION);
                tables.delete(CLUSTER, V2_INDEX);
            }
            None => {}
        }
        self.cluster_version = Some(common.version);
        self.level = common.level;
        self.mixed_version = mixed_version;
        if mixed_version.is_some() {
            self.drop_timeline();
        }
    }
}

/// Returns whether the command took effect.
fn has_succeeded(result: &Result<Outcome, Refusal>) -> bool {
    !matches!(result, Err(_) | Ok(Outcome::OverQuota(_)))
}

/// Refuses the command if an active alarm forbids it.
pub(crate) fn check_alarms(alarms: &Alarms, operation: CommandOp<'_>) -> Result<(), Refusal> {
    use CommandOp::{ChangeLimits, Compact, DeleteRange, Grant, Put, Range, Revoke, Txn, V2};
    let touches_keys = matches!(
        operation,
        ChangeLimits(_)
            | Compact(_)
            | DeleteRange(_)
            | Grant(_)
            | Put(_)
            | Range(_)
            | Revoke(_)
            | Txn(_)
            | V2(_)
    );
    if touches_keys && alarms.any(AlarmType::Corrupt) {
        return Err(Refusal::Corrupt);
    }
    if alarms.any(AlarmType::Nospace) && consumes_space(operation) {
        return Err(Refusal::NoSpace);
    }
    Ok(())
}

/// Returns whether the command stores more data, in which case the NOSPACE alarm forbids it.
pub(crate) fn consumes_space(operation: CommandOp<'_>) -> bool {
    match operation {
        CommandOp::Grant(_) | CommandOp::Put(_) => true,
        CommandOp::Txn(txn) => txn_cost(txn) > 0,
        _ => false,
    }
}
