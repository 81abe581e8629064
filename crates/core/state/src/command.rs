//! Applying one command.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use auth::Auth;
use backend::{Backend, Fault};
use lease::Lessor;
use mvcc::{Changes, Group, Store};
use proto::etcdserverpb::{AlarmType, CompactionResponse};
use proto::limits::LimitChange;
use proto::membershippb::Attributes;
use units::{ConfState, Position, Revision, Time};

use crate::Command;
use crate::alarm::{self, Alarms};
use crate::answer::Answering;
use crate::attached::Attached;
use crate::doubt::Doubt;
use crate::downgrade;
use crate::envelope::{Envelope, limit_change};
use crate::halt::Halt;
use crate::keys::{check_put, revision};
use crate::kinds::{is_about_users, reads_users};
use crate::level::{CLOSED_ONLY_ID, CommonVersion, Level, Version, known_from, raised_by};
use crate::limits::{ChangeError, KeyChange, Limits};
use crate::machine::Config;
use crate::management::{AuthCommandReport, TokenChange};
use crate::members::{Members, apply_attributes};
use crate::out_of_service::OutOfService;
use crate::outcome::{Outcome, Refusal, header};
use crate::permit::{self, Rules, Writers};
use crate::quota::{self, Quota, cost, txn_cost};
use crate::tables::{CLUSTER, CLUSTER_VERSION, OPEN, V2_INDEX};
use crate::tally::{CommandKind, Tally};

/// The state while a group of entries is applied.
pub(crate) struct Work<'a> {
    pub(crate) group: Group,
    pub(crate) backend: &'a dyn Backend,
    /// See [`BATCH_BYTES_MAX`](crate::pieces::BATCH_BYTES_MAX).
    pub(crate) batch_bytes_max: usize,
    /// Reads the records for the answer to the current command.
    pub(crate) answering: Answering,
    /// The bytes of the records in the answers to earlier commands.
    pub(crate) answered_bytes: usize,
    pub(crate) attached: &'a Attached,
    pub(crate) lessor: &'a mut Lessor,
    pub(crate) config: &'a Config,
    pub(crate) now: Time,
    pub(crate) members: Arc<Members>,
    pub(crate) conf_state: Arc<ConfState>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) writers: &'a mut Writers,
    /// See [`Applied`](crate::Applied::tokens).
    pub(crate) tokens: Vec<TokenChange>,
    /// See [`Applied`](crate::Applied::managed).
    pub(crate) managed: Vec<AuthCommandReport>,
    /// The position of the current entry.
    pub(crate) position: Position,
    pub(crate) cluster_version: Option<Version>,
    pub(crate) downgrade: Option<Version>,
    pub(crate) level: Level,
    pub(crate) v2: v2store::Summary,
    /// See [`Published`](crate::Published::open_version).
    pub(crate) open_version: Option<Version>,
    /// See [`Published`](crate::Published::floor).
    pub(crate) floor: Option<Position>,
    /// See [`Published`](crate::Published::out_of_service).
    pub(crate) out_of_service: Option<Arc<OutOfService>>,
    /// See [`Applied`](crate::Applied::doubts).
    pub(crate) doubts: Vec<Doubt>,
    /// An active alarm that etcd 3.4 and 3.5 ignore until they restart.
    pub(crate) ignored_alarm: &'a mut Option<AlarmType>,
    /// The events for watchers.
    pub(crate) events: Vec<Arc<Changes>>,
    /// The revision of the last compaction in the group.
    pub(crate) compacted: Option<Revision>,
    /// See [`Applied`](crate::Applied::compacted_before).
    pub(crate) compacted_before: Option<Revision>,
    /// Whether a command exceeded the quota.
    pub(crate) exceeded: bool,
    pub(crate) tally: Tally,
}

impl Work<'_> {
    /// Applies one command, and counts it. `data` is the content of its entry.
    pub(crate) fn command(
        &mut self,
        command: &Command,
        data: &[u8],
    ) -> Result<Result<Outcome, Refusal>, Halt> {
        let before = self.group.operations();
        let result = if self.level == Level::FIRST {
            self.apply_as_etcd(command, data)?
        } else if known_from(command) > self.level {
            // Older members skip commands that they do not know. Until the cluster reaches the
            // command's level, all members must do the same.
            Err(Refusal::Unsupported)
        } else {
            self.chain(command)?
        };
        self.tally.count(
            CommandKind::of(command),
            has_succeeded(&result),
            before,
            self.group.operations(),
        );
        match self.answering {
            Answering::Collected(bytes) => self.answered_bytes += bytes,
            Answering::TooLarge => return Ok(result.map(|_| Outcome::Done)),
            Answering::Unwanted => {}
        }
        Ok(result)
    }

    /// Checks alarms, then permissions, then the quota, and then runs the command, in the order of
    /// etcd's chain of appliers.
    pub(crate) fn chain(&mut self, command: &Command) -> Result<Result<Outcome, Refusal>, Fault> {
        if let Some(envelope) = Envelope::of(command) {
            return self.apply_v2(command, envelope);
        }
        if let Err(refusal) = gate(&self.alarms, command) {
            return Ok(Err(refusal));
        }
        if let Some(change) = limit_change(command) {
            return self.change_limits(command, change);
        }
        if self.auth.is_enabled()
            && let Err(refusal) = permit::command(
                &self.auth,
                Rules::of(self.level, self.open_version),
                command,
                self.group.tables(),
                self.writers,
            )?
        {
            return Ok(Err(refusal));
        }
        let quota = Quota { bytes_max: self.config.quota_bytes };
        // The size is read before the command runs, because `cost` estimates what the command adds
        // to it.
        let size = quota::size(self.group.store(), self.lessor.count(), self.v2);
        let fits = quota.allows(size, cost(command));
        // The quota may differ between members, so it must not decide whether the command runs.
        let result = self.run(command)?;
        // This also ends a refused command. It has changed nothing, so it makes no revision.
        self.events.extend(self.group.end());
        if !fits && has_succeeded(&result) {
            self.exceeded = true;
            return Ok(Err(Refusal::NoSpace));
        }
        Ok(result)
    }

    pub(crate) fn run(&mut self, command: &Command) -> Result<Result<Outcome, Refusal>, Fault> {
        if let Some(request) = &command.put {
            if let Err(refusal) = check_put(&self.group.reader(), self.lessor, request)? {
                return Ok(Err(refusal));
            }
            if self.limits.covers(&request.key)
                && let Some(quota) =
                    self.limits.exceeded_by(&self.group.reader(), &[KeyChange::Put(request)])?
            {
                return Ok(Ok(Outcome::over_quota(&quota)));
            }
            return Ok(Ok(Outcome::Put(self.put(request)?)));
        }
        if let Some(request) = &command.txn {
            return self.txn(request);
        }
        if let Some(request) = &command.delete_range {
            let response = self.delete_range(request, &|| command.clone())?;
            return Ok(Ok(Outcome::DeleteRange(response)));
        }
        if let Some(request) = &command.range {
            self.group.note_range();
            return Ok(self.answering.range(&self.group.reader(), request)?.map(Outcome::Range));
        }
        if let Some(request) = &command.lease_revoke {
            return Ok(self.revoke(request)?.map(Outcome::LeaseRevoke));
        }
        if let Some(result) = self.apply_transition(command)? {
            return Ok(result);
        }
        // The cluster has been opened for etcd since its leader proposed this level.
        if command.id == CLOSED_ONLY_ID
            && self.level < Level::MIGRATION
            && raised_by(command) > Level::MIGRATION
        {
            return Ok(Err(Refusal::Unsupported));
        }
        if self.level < Level::IMPORTED && raised_by(command) >= Level::IMPORTED {
            self.reach_imported(command)?;
        }
        Ok(self.run_rare(command))
    }

    /// Runs the commands that do not read the engine, so they cannot fail with a fault.
    fn run_rare(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        if let Some(request) = &command.compaction {
            return self.compact(Revision(request.revision)).map(Outcome::Compact);
        }
        if let Some(request) = &command.lease_grant {
            return self.grant(request).map(Outcome::LeaseGrant);
        }
        if let Some(request) = &command.lease_checkpoint {
            self.checkpoint(command.id, request);
            return Ok(Outcome::Done);
        }
        if let Some(request) = &command.alarm {
            let revision = revision(&self.group);
            let tables = self.group.tables_mut();
            return alarm::apply(request, &mut self.alarms, tables, revision).map(Outcome::Alarm);
        }
        if let Some(request) = &command.cluster_version_set {
            return self.set_cluster_version(&request.ver);
        }
        if let Some(request) = &command.downgrade_info_set {
            self.downgrade = downgrade::apply(request, self.group.tables_mut())?;
            return Ok(Outcome::Done);
        }
        if is_about_users(command) {
            return self.manage(command);
        }
        if command.downgrade_version_test.is_some() || reads_users(command) {
            // These commands have no effect in etcd either. The first exists for tests of upgrades.
            return Ok(Outcome::Done);
        }
        if let Some(request) = &command.cluster_member_attr_set {
            let nothing = Attributes::default();
            let attributes = request.member_attributes.as_ref().unwrap_or(&nothing);
            let tables = self.group.tables_mut();
            apply_attributes(request.member_id, attributes, &mut self.members, tables);
            return Ok(Outcome::Done);
        }
        Err(Refusal::Unsupported)
    }

    /// Applies [`change_limits`](crate::change_limits).
    fn change_limits(
        &mut self,
        command: &Command,
        change: &[u8],
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        // The cluster may have been opened for etcd since the command was proposed.
        let change = LimitChange::from_bytes(change).filter(|_| self.level >= Level::LIMITS);
        let Some(change) = change else { return Ok(Err(Refusal::Unsupported)) };
        let user = command.header.as_ref().map_or("", |header| &header.username);
        if let Err(refusal) = self.auth.check_root(user) {
            return Ok(Err(refusal.into()));
        }
        Ok(match Arc::make_mut(&mut self.limits).change(change, &mut self.group)? {
            Ok(()) => Ok(Outcome::Done),
            Err(ChangeError::Missing) => Err(Refusal::KeyNotFound),
            Err(ChangeError::OutOfBounds) => Err(Refusal::KeyLength),
        })
    }

    fn compact(&mut self, to: Revision) -> Result<CompactionResponse, Refusal> {
        let Store { compacted: before, finished, .. } = *self.group.store();
        self.group.compact(to)?;
        let is_first = self.compacted.replace(to).is_none();
        self.compacted_before = (is_first && before == finished).then_some(before);
        Ok(CompactionResponse { header: header(revision(&self.group)) })
    }

    /// Sets the cluster's version. Raises the level, but never lowers it. A raised level closes
    /// the cluster, unless an entry has opened it.
    fn set_cluster_version(&mut self, text: &str) -> Result<Outcome, Refusal> {
        let CommonVersion { version, level } =
            CommonVersion::read(text).ok_or(Refusal::Unsupported)?;
        // A member that replays old versions must not report them: a leader that runs etcd 3.5
        // would lower the cluster's version.
        let open_version = self.open_version.filter(|_| level <= self.level);
        let open_version = open_version.map(|open| open.max(version));
        self.store_versions(CommonVersion { version, level: level.max(self.level) }, open_version);
        Ok(Outcome::Done)
    }

    /// Sets the cluster's version and level, and whether it is open.
    pub(crate) fn store_versions(&mut self, common: CommonVersion, open_version: Option<Version>) {
        let tables = self.group.tables_mut();
        tables.put(CLUSTER, CLUSTER_VERSION, format!("{common}").into_bytes());
        match open_version {
            Some(version) => tables.put(CLUSTER, OPEN, format!("{version}").into_bytes()),
            None if self.open_version.is_some() => {
                tables.delete(CLUSTER, OPEN);
                tables.delete(CLUSTER, V2_INDEX);
            }
            None => {}
        }
        (self.cluster_version, self.level) = (Some(common.version), common.level);
        self.open_version = open_version;
    }
}

/// Whether a command was refused neither as usual nor by the quota of a prefix.
fn has_succeeded(result: &Result<Outcome, Refusal>) -> bool {
    result.as_ref().is_ok_and(|outcome| outcome.exceeded_quota().is_none())
}

/// Checks whether an alarm forbids the command.
pub(crate) fn gate(alarms: &Alarms, command: &Command) -> Result<(), Refusal> {
    let touches_keys = command.range.is_some()
        || command.put.is_some()
        || command.delete_range.is_some()
        || command.txn.is_some()
        || command.compaction.is_some()
        || command.lease_grant.is_some()
        || command.lease_revoke.is_some();
    if touches_keys && alarms.any(AlarmType::Corrupt) {
        return Err(Refusal::Corrupt);
    }
    if takes_space(command) && alarms.any(AlarmType::Nospace) {
        return Err(Refusal::NoSpace);
    }
    Ok(())
}

/// Whether the alarm NOSPACE forbids the command.
pub(crate) fn takes_space(command: &Command) -> bool {
    command.put.is_some()
        || command.txn.as_ref().is_some_and(|txn| txn_cost(txn) > 0)
        || command.lease_grant.is_some()
}
