//! Applies a command with exactly the effect that it has in etcd. This is used at the first command
//! [`Level`], so that the cluster can be mixed. In a mixed cluster, `mixed_version` is set.

use backend::Fault;
use proto::ApplyRule;
use proto::etcdserverpb::RequestOp;
use proto::etcdserverpb::request_op::Request;

use super::passwords::{PASSWORD_BYTES_MAX, plain_password, with_hash};
use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::entry::{has_level_marker, introduced_at};
use crate::codec::operation::{ClusterTransition, CommandOp};
use crate::codec::users::UserChange;
use crate::divergence::DivergenceRisk;
use crate::halt::{Halt, check_level};
use crate::level::{Level, Version};
use crate::outcome::Outcome;
use crate::queries::response::ResponseCollector;
use crate::refusal::Refusal;

impl ApplyContext<'_> {
    /// Applies a command at [`Level::FIRST`]. `data` is the payload of its log entry.
    pub(crate) fn apply_as_etcd(
        &mut self,
        command: &Command,
        data: &[u8],
    ) -> Result<Result<Outcome, Refusal>, Halt> {
        assert_eq!(self.level, Level::FIRST, "etcd's rules apply only at the first level");
        let mut with_hashed_password = None;
        let operation = CommandOp::of(command);
        if introduced_at(operation) > Level::FIRST {
            let reason = incompatibility(command, self.cluster_version);
            // etcdd prefixes a command that needs a higher level with the level marker. In an
            // etcdd-only cluster, skip such a command, as the first etcdd release does. In a mixed
            // cluster, it was proposed just before the cluster became mixed, and etcd applies it.
            // Apply it too if possible. Otherwise skip it, because it must not halt all members.
            let is_skipped =
                has_level_marker(data) && (self.mixed_version.is_none() || reason.is_some());
            if is_skipped || matches!(operation, CommandOp::V2(_)) {
                return Ok(Err(Refusal::Unsupported));
            }
            if let Some(reason) = reason {
                return Err(Halt::Incompatible { index: self.position.index, why: reason.into() });
            }
            let password = plain_password(command, self.cluster_version);
            with_hashed_password =
                password.map(|password| with_hash(command, password, self.position.index));
        }
        let command = with_hashed_password.as_deref().unwrap_or(command);
        if let CommandOp::Transition(ClusterTransition::Finish, _) = operation {
            check_level(Level::MIGRATION, self.config.level)?;
        }
        let previous_alarms =
            matches!(operation, CommandOp::Alarm(_)).then(|| self.active_alarms());
        let risk = self.grant_divergence_risk(operation);
        match self.check_and_execute(command)? {
            Ok(response) => {
                self.divergence_risks.extend(risk);
                if let Some(previous) = previous_alarms {
                    self.track_ignored_alarm(previous);
                }
                self.track_v2_command(operation)?;
                Ok(Ok(response))
            }
            Err(refusal) => Ok(self.retry_without_ranges(command, refusal)?),
        }
    }

    /// Applies the writes of a refused transaction, if etcd of the cluster version would. Otherwise
    /// returns the refusal, and reports any divergence risk.
    ///
    /// Up to etcd 3.6, only the member that received the request evaluates a transaction's
    /// top-level ranges. All other members apply the transaction's writes even if a range fails.
    /// This member does the same, but then returns no records, because the caller may lack
    /// permission to read them.
    fn retry_without_ranges(
        &mut self,
        command: &Command,
        refusal: Refusal,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let ignores_ranges =
            |version: Version| (Version::etcd(4)..Version::etcd(7)).contains(&version);
        let may_come_from_range =
            matches!(refusal, Refusal::Auth(_) | Refusal::Compacted | Refusal::Future);
        let writes_only = if self.cluster_version.is_some_and(ignores_ranges) {
            without_ranges(command)
        } else {
            None
        };
        let refusal = match &writes_only {
            Some(writes_only) if may_come_from_range => {
                self.collector = ResponseCollector::NotAwaited;
                match self.check_and_execute(writes_only)? {
                    Ok(_) => {
                        let rule = ApplyRule::RangesInTransactions;
                        self.divergence_risks
                            .push(DivergenceRisk { index: self.position.index, rule });
                        return Ok(Ok(Outcome::Done));
                    }
                    Err(refusal) => refusal,
                }
            }
            Some(_) | None => refusal,
        };
        self.report_divergence_risks(writes_only.as_ref().unwrap_or(command), refusal)?;
        Ok(Err(refusal))
    }
}

/// Returns the reason why etcdd cannot apply the command as etcd of this version does, or `None` if
/// it can. The reason is printed after "cannot apply entry N as etcd does: ".
#[must_use]
pub fn incompatibility(command: &Command, version: Option<Version>) -> Option<&'static str> {
    if plain_password(command, version).is_some_and(|plain| plain.len() > PASSWORD_BYTES_MAX) {
        Some("it has a password that is too long for bcrypt")
    } else if matches!(CommandOp::of(command), CommandOp::ChangeUsers(UserChange::Enable))
        && version == Some(Version::etcd(4))
    {
        Some("it enables authentication in a cluster of etcd 3.4")
    } else {
        None
    }
}

/// Returns a copy of a transaction without its top-level ranges, or `None` if the command has no
/// such ranges.
fn without_ranges(command: &Command) -> Option<Command> {
    let is_range = |op: &RequestOp| matches!(op.request, Some(Request::RequestRange(_)));
    let CommandOp::Txn(txn) = CommandOp::of(command) else { return None };
    if !txn.success.iter().chain(&txn.failure).any(is_range) {
        return None;
    }
    let mut txn = txn.clone();
    txn.success.retain(|op| !is_range(op));
    txn.failure.retain(|op| !is_range(op));
    Some(Command { header: command.header.clone(), txn: Some(txn), ..Command::default() })
}
