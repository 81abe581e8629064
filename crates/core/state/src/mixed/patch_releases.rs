//! Handles commands that some etcd patch releases refuse and others apply. In a mixed cluster, such
//! a command can make the members diverge. Each [`ApplyRule`] names one check that some etcd
//! releases lack.
//!
//! A member checks such a command before proposing it, to keep commands that etcdd would refuse out
//! of the log. If the log contains one anyway, the state machine reports a [`DivergenceRisk`].
//!
//! While an alarm is active, such a report is only a guess. etcd 3.4 and 3.5 can ignore an active
//! alarm (see `track_ignored_alarm`). They enforce it again after a restart or a snapshot, and the
//! log shows neither. The risk is reported anyway, because a false positive costs only a comparison
//! of the members' hashes.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use auth::Auth;
use backend::{Direction, Fault, Projection, View};
use mvcc::{Interval, Reader, Walk};
use proto::ApplyRule;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{AlarmType, DeleteRangeRequest, RequestOp, TxnRequest};
use units::LeaseId;

use crate::Command;
use crate::apply::command::{check_alarms, consumes_space};
use crate::apply::context::ApplyContext;
use crate::apply::keys::check_put_in_view;
use crate::apply::txn::checked_operations;
use crate::apply::users::apply_to_auth;
use crate::codec::operation::CommandOp;
use crate::codec::users::UserChange::GrantPermission;
use crate::divergence::DivergenceRisk;
use crate::level::{Level, Version};
use crate::permit::{self, LeaseWriterCache, PermissionRules};
use crate::published::Published;
use crate::refusal::Refusal;
use crate::tables::lease_exists;

impl Published {
    /// Returns whether [`precheck`](Self::precheck) has anything to check for this command. This
    /// does not read the engine.
    #[must_use]
    pub fn needs_precheck(&self, command: &Command) -> bool {
        // During an alarm, etcd 3.4 and 3.5 check no permissions at all, and can ignore the alarm.
        if self.alarms.is_restricting_commands() {
            return true;
        }
        let txn = match CommandOp::of(command) {
            CommandOp::Txn(txn) => txn,
            other => return matches!(other, CommandOp::ChangeUsers(GrantPermission(_))),
        };
        let user = command.header.as_ref().map_or("", |header| &header.username);
        let may_differ = |op: &RequestOp| match &op.request {
            Some(Request::RequestRange(range)) => range.revision != 0,
            request => matches!(request, Some(Request::RequestTxn(_))),
        };
        self.auth.check_root(user).is_err() || operations(txn).any(may_differ)
    }

    /// Checks a command against this state as etcd 3.7 would when applying it, covering at least
    /// the rules that other releases lack. Nothing is changed.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The inner error is the refusal that applying the command
    /// would return.
    pub fn precheck(&self, command: &Command) -> Result<Result<(), Refusal>, Fault> {
        let view = &**self.snapshot.view();
        let operation = CommandOp::of(command);
        if let Err(refusal) = check_alarms(&self.alarms, operation) {
            return Ok(Err(refusal));
        }
        if let Err(refusal) = check_permissions(&self.auth, self.mixed_version, view, command)? {
            return Ok(Err(refusal));
        }
        Ok(match operation {
            CommandOp::Txn(txn) => {
                checked_operations(&self.snapshot.reader(), view, txn)?.map(drop)
            }
            CommandOp::ChangeUsers(grant @ GrantPermission(_)) => {
                apply_to_auth(&mut Auth::clone(&self.auth), grant).map(drop).map_err(Refusal::from)
            }
            _ => Ok(()),
        })
    }
}

impl ApplyContext<'_> {
    /// Returns whether the NOSPACE and CORRUPT alarms are active, in that order.
    pub(super) fn active_alarms(&self) -> [bool; 2] {
        [AlarmType::Nospace, AlarmType::Corrupt].map(|kind| self.alarms.any(kind))
    }

    /// Tracks which active alarm etcd 3.4 and 3.5 ignore: when one alarm is raised or cleared, they
    /// stop enforcing the other. The argument is the [active alarms](Self::active_alarms) before an
    /// alarm command. The result is not persisted, so it is lost when this member restarts.
    pub(super) fn track_ignored_alarm(&mut self, [had_nospace, was_corrupt]: [bool; 2]) {
        let [has_nospace, is_corrupt] = self.active_alarms();
        if has_nospace != had_nospace {
            *self.ignored_alarm = is_corrupt.then_some(AlarmType::Corrupt);
        } else if is_corrupt != was_corrupt {
            *self.ignored_alarm = has_nospace.then_some(AlarmType::Nospace);
        }
    }

    /// If the operation grants a permission, and the role's resulting access may differ in etcd,
    /// returns the risk to report once the grant is applied.
    pub(super) fn grant_divergence_risk(&self, operation: CommandOp<'_>) -> Option<DivergenceRisk> {
        let CommandOp::ChangeUsers(GrantPermission(grant)) = operation else { return None };
        let risk = DivergenceRisk { index: self.position.index, rule: ApplyRule::PermissionOrder };
        self.auth.grant_depends_on_order(&grant.name, grant.perm.as_ref()?).then_some(risk)
    }

    /// Reports a risk for each rule that caused this refusal and that some etcd releases lack. Such
    /// a release would have applied the command.
    pub(super) fn report_divergence_risks(
        &mut self,
        command: &Command,
        refusal: Refusal,
    ) -> Result<(), Fault> {
        let rules = match refusal {
            Refusal::Auth(_) | Refusal::Corrupt | Refusal::NoSpace => {
                self.refusing_rules(command, refusal)?
            }
            _ => return Ok(()),
        };
        let index = self.position.index;
        self.divergence_risks.extend(rules.into_iter().map(|rule| DivergenceRisk { index, rule }));
        Ok(())
    }

    /// Returns the rules that caused the refusal, and that some etcd releases lack.
    fn refusing_rules(&self, command: &Command, refusal: Refusal) -> Result<Vec<ApplyRule>, Fault> {
        let is_permitted = |command: &Command| {
            check_permissions(&self.auth, self.mixed_version, self.batch.tables(), command)
                .map(|result| result.is_ok())
        };
        let mut rules = Vec::new();
        let operation = CommandOp::of(command);
        if check_alarms(&self.alarms, operation).is_err() {
            let is_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
            let has_only_nested_puts =
                matches!(operation, CommandOp::Txn(txn) if !operations(txn).any(is_put));
            // Before 3.6, etcd checks no permissions while it enforces an alarm.
            let is_before_3_6 = self.cluster_version < Some(Version::etcd(6));
            let is_nospace = refusal == Refusal::NoSpace;
            if is_nospace && has_only_nested_puts && (is_before_3_6 || is_permitted(command)?) {
                rules.push(ApplyRule::NestedPutsNeedSpace);
            }
            let alarm = if is_nospace { AlarmType::Nospace } else { AlarmType::Corrupt };
            if is_before_3_6 && *self.ignored_alarm == Some(alarm) {
                let has_both_alarms = self.active_alarms() == [true; 2];
                let passes_other_checks = if has_both_alarms {
                    !consumes_space(operation)
                } else {
                    is_permitted(command)?
                };
                rules.extend(passes_other_checks.then_some(ApplyRule::SeparateAlarms));
            }
        } else if !is_permitted(command)? {
            if self.alarms.is_restricting_commands() {
                rules.push(ApplyRule::PermissionsDuringAlarms);
            }
            if let CommandOp::Txn(txn) = operation {
                let command_for = |txn: &TxnRequest| Command {
                    header: command.header.clone(),
                    txn: Some(txn.clone()),
                    ..Command::default()
                };
                // Strip what older releases do not check, first the put options and then the nested
                // transactions, and see whether the remainder is permitted.
                let mut txn = txn.clone();
                clear_put_options(&mut txn);
                if is_permitted(&command_for(&txn))? {
                    rules.push(ApplyRule::PermissionsInTransactions);
                } else {
                    txn.success.retain(|op| !is_txn(op));
                    txn.failure.retain(|op| !is_txn(op));
                    if is_permitted(&command_for(&txn))? {
                        rules.push(ApplyRule::NestedPermissions);
                    }
                }
            }
        } else if let CommandOp::ChangeUsers(GrantPermission(grant)) = operation
            && refusal == Refusal::Auth(auth::AuthRefusal::InvalidManagement)
            && self.auth.roles().any(|role| role == grant.name)
        {
            return Ok(alloc::vec![ApplyRule::GrantedRanges]);
        }
        // A report makes all members hash their keyspace, so skip it if the command would not have
        // changed anything.
        if !rules.is_empty() && !self.would_change(operation)? {
            rules.clear();
        }
        Ok(rules)
    }

    /// Returns whether a command would change the state if alarms and permissions let it run.
    fn would_change(&self, operation: CommandOp<'_>) -> Result<bool, Fault> {
        let reader = self.batch.reader();
        let view = self.batch.tables();
        let txn = match operation {
            CommandOp::Put(put) => return Ok(check_put_in_view(&reader, view, put)?.is_ok()),
            CommandOp::DeleteRange(delete) => return deletes_any(&reader, delete),
            CommandOp::Revoke(revoke) => return lease_exists(view, LeaseId(revoke.id)),
            CommandOp::Grant(grant) => return Ok(!lease_exists(view, LeaseId(grant.id))?),
            CommandOp::ChangeUsers(user_change) => {
                let changes = apply_to_auth(&mut Auth::clone(&self.auth), user_change);
                return Ok(changes.is_ok_and(|changes| !changes.is_empty()));
            }
            CommandOp::Txn(txn) => txn,
            _ => return Ok(false),
        };
        let Ok(ops) = checked_operations(&reader, view, txn)? else { return Ok(false) };
        for op in ops {
            let is_write = match &op.request {
                Some(Request::RequestDeleteRange(delete)) => deletes_any(&reader, delete)?,
                request => matches!(request, Some(Request::RequestPut(_))),
            };
            if is_write {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the top-level operations of both branches.
fn operations(txn: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    txn.success.iter().chain(&txn.failure)
}

fn check_permissions(
    auth: &Auth,
    mixed_version: Option<Version>,
    view: &dyn View,
    command: &Command,
) -> Result<Result<(), Refusal>, Fault> {
    permit::command(
        auth,
        PermissionRules::of(Level::FIRST, mixed_version),
        command,
        view,
        &mut LeaseWriterCache::default(),
    )
}

fn is_txn(op: &RequestOp) -> bool {
    matches!(op.request, Some(Request::RequestTxn(_)))
}

/// Clears `lease` and `prev_kv` in all puts, because older etcd releases check no permission for
/// them. The command decoder limits the recursion depth.
fn clear_put_options(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestPut(put)) => {
                put.lease = 0;
                put.prev_kv = false;
            }
            Some(Request::RequestTxn(nested)) => clear_put_options(nested),
            _ => {}
        }
    }
}

fn deletes_any(reader: &Reader<'_>, request: &DeleteRangeRequest) -> Result<bool, Fault> {
    let keys = Interval::new(request.key.clone(), request.range_end.clone());
    let walk = Walk { order: Direction::Ascending, projection: Projection::Keys, ahead: 1 };
    let mut has_key = false;
    reader.scan(&keys, reader.newest(), walk, &mut |_| {
        has_key = true;
        ControlFlow::Break(())
    })?;
    Ok(has_key)
}
