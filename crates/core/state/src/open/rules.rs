//! Applying a command at the first level, with the effect that it has in etcd.

use backend::Fault;
use proto::ApplyRule;
use proto::etcdserverpb::RequestOp;
use proto::etcdserverpb::request_op::Request;

use super::passwords::{PASSWORD_BYTES_MAX, plain_password, with_hash};
use crate::Command;
use crate::apply::work::Work;
use crate::codec::entry::{is_marked, known_from};
use crate::codec::operation::{ClusterTransition, Operation};
use crate::codec::users::UserChange;
use crate::doubt::Doubt;
use crate::halt::{Halt, check};
use crate::level::{Level, Version};
use crate::queries::answer::Answering;
use crate::refusal::Refusal;
use crate::verdict::Verdict;

impl Work<'_> {
    /// Applies a command at [`Level::FIRST`]. `data` is the content of its entry.
    pub(crate) fn apply_as_etcd(
        &mut self,
        command: &Command,
        data: &[u8],
    ) -> Result<Result<Verdict, Refusal>, Halt> {
        assert_eq!(self.level, Level::FIRST, "etcd's rules apply only at the first level");
        let mut hashed = None;
        let operation = Operation::of(command);
        if known_from(operation) > Level::FIRST {
            let why = incompatibility(command, self.cluster_version);
            // A marked command comes from this program. The first release skips it. In an open
            // cluster it was proposed just before the cluster was opened, and etcd applies it. It
            // must not halt all members then.
            let is_skipped = is_marked(data) && (self.open_version.is_none() || why.is_some());
            if is_skipped || matches!(operation, Operation::V2(_)) {
                return Ok(Err(Refusal::Unsupported));
            }
            if let Some(why) = why {
                return Err(Halt::Incompatible { index: self.position.index, why: why.into() });
            }
            let password = plain_password(command, self.cluster_version);
            hashed = password.map(|password| with_hash(command, password, self.position.index));
        }
        let command = hashed.as_deref().unwrap_or(command);
        if let Operation::Transition(ClusterTransition::Finish, _) = operation {
            check(Level::MIGRATION, self.config.level)?;
        }
        let former_alarms = matches!(operation, Operation::Alarm(_)).then(|| self.active_alarms());
        let doubt = self.doubt_about_grant(operation);
        match self.chain(command)? {
            Ok(outcome) => {
                self.doubts.extend(doubt);
                if let Some(former) = former_alarms {
                    self.note_alarms(former);
                }
                self.follow_v2_command(operation)?;
                Ok(Ok(outcome))
            }
            Err(refusal) => Ok(self.reconsider(command, refusal)?),
        }
    }

    /// Applies a refused command if etcd of the cluster's version does.
    ///
    /// Up to version 3.6, only the member whose caller waits looks at the top-level ranges of a
    /// transaction. All others make its changes. The caller gets no records then, because it may
    /// lack the permission to read them.
    fn reconsider(
        &mut self,
        command: &Command,
        refusal: Refusal,
    ) -> Result<Result<Verdict, Refusal>, Fault> {
        let ignores = |version: Version| (Version::etcd(4)..Version::etcd(7)).contains(&version);
        let may_be_range =
            matches!(refusal, Refusal::Auth(_) | Refusal::Compacted | Refusal::Future);
        let writes =
            if self.cluster_version.is_some_and(ignores) { without_ranges(command) } else { None };
        let refusal = match &writes {
            Some(writes) if may_be_range => {
                self.answering = Answering::Unwanted;
                match self.chain(writes)? {
                    Ok(_) => {
                        let rule = ApplyRule::RangesInTransactions;
                        self.doubts.push(Doubt { index: self.position.index, rule });
                        return Ok(Ok(Verdict::Done));
                    }
                    Err(refusal) => refusal,
                }
            }
            Some(_) | None => refusal,
        };
        self.note_doubts(writes.as_ref().unwrap_or(command), refusal)?;
        Ok(Err(refusal))
    }
}

/// What a command does that this program cannot do as etcd of this version does.
#[must_use]
pub fn incompatibility(command: &Command, version: Option<Version>) -> Option<&'static str> {
    if plain_password(command, version).is_some_and(|plain| plain.len() > PASSWORD_BYTES_MAX) {
        Some("it has a password that is too long for bcrypt")
    } else if matches!(Operation::of(command), Operation::ChangeUsers(UserChange::Enable))
        && version == Some(Version::etcd(4))
    {
        Some("it enables authentication in a cluster of etcd 3.4")
    } else {
        None
    }
}

/// A transaction without its top-level ranges; `None` for a command that has none.
fn without_ranges(command: &Command) -> Option<Command> {
    let is_range = |op: &RequestOp| matches!(op.request, Some(Request::RequestRange(_)));
    let Operation::Txn(txn) = Operation::of(command) else { return None };
    if !txn.success.iter().chain(&txn.failure).any(is_range) {
        return None;
    }
    let mut txn = txn.clone();
    txn.success.retain(|op| !is_range(op));
    txn.failure.retain(|op| !is_range(op));
    Some(Command { header: command.header.clone(), txn: Some(txn), ..Command::default() })
}
