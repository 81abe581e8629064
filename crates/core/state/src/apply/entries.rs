//! Applies a batch of log entries: decodes each one, and dispatches it as a command, a membership
//! change or a request of etcd's v2 API.
//!
//! In a mixed cluster, the log can contain an entry that etcdd cannot apply as etcd does. The
//! member then halts, or goes [out of service](OutOfService).

use alloc::format;
use alloc::string::String;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::Fault;
use mvcc::{Group, Heads};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use proto::raftpb;
use units::{Entry, EntryKind, Index, Position};

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::entry::{decode, target_level};
use crate::codec::etcd_v2::{V2Effect, V2Request};
use crate::codec::operation::CommandOp;
use crate::codec::undecodable::UndecodableCommand;
use crate::halt::{Halt, check_level};
use crate::outcome::{Completion, Outcome};
use crate::published::Published;
use crate::queries::response::ResponseCollector;
use crate::records::members::{
    MemberChange, Members, apply_attributes, apply_change, learner_limit,
};
use crate::records::out_of_service::OutOfService;
use crate::refusal::Refusal;

/// The number of commands that are decoded together, so that the CPU can prefetch their keys' cache
/// entries at once.
const DECODE_AHEAD: usize = 16;

/// What a member of a mixed cluster does with an entry that it cannot apply as etcd does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnIncompatible {
    Halt,
    LeaveService,
}

/// The `completions` and `conf_changes` fields of [`AppliedBatch`](crate::AppliedBatch).
pub(crate) type BatchResults = (Vec<Completion>, Vec<(Index, bool)>);

/// A request ID (0 if there is none) and the result of that request.
type RequestResult = (u64, Result<Outcome, Refusal>);

impl ApplyContext<'_> {
    /// Applies entries in order, until none are left or the batch reaches its memory limit.
    pub(crate) fn apply_entries(
        &mut self,
        unapplied: &[Entry],
        is_awaited: &dyn Fn(u64) -> bool,
        on_incompatible: OnIncompatible,
    ) -> Result<BatchResults, Halt> {
        let mut completions = Vec::with_capacity(unapplied.len());
        let mut conf_changes = Vec::new();
        let mut commands = Vec::with_capacity(unapplied.len().min(DECODE_AHEAD));
        for entries in unapplied.chunks(DECODE_AHEAD) {
            commands.clear();
            commands.extend(entries.iter().map(|entry| match entry.kind {
                EntryKind::Normal => decode(entry.data.clone()),
                EntryKind::ConfChange | EntryKind::ConfChangeV2 => Ok(Command::default()),
            }));
            self.batch.prefetch(commands.iter().flatten().filter_map(prefetch_key));
            for (entry, command) in entries.iter().zip(&commands) {
                assert_eq!(
                    entry.index,
                    self.position.index.next(),
                    "entries must be applied without gaps"
                );
                if entry.term != self.position.term {
                    self.lessor.begin_term(self.now);
                }
                self.position = Position { term: entry.term, index: entry.index };
                let entry_result = match self.apply_entry(entry, command, is_awaited) {
                    Err(Halt::Incompatible { why, .. })
                        if on_incompatible == OnIncompatible::LeaveService
                            && self.mixed_version.is_some() =>
                    {
                        // This text follows "since entry N, " in a message about this member.
                        self.leave_service(format!("which it cannot apply as etcd does: {why}"));
                        None
                    }
                    entry_result => entry_result?,
                };
                if entry.kind != EntryKind::Normal {
                    conf_changes.push((
                        entry.index,
                        entry_result.as_ref().is_some_and(|(_, entry_result)| entry_result.is_ok()),
                    ));
                }
                if let Some((request_id, result)) =
                    entry_result.filter(|(request_id, _)| *request_id != 0)
                {
                    completions.push(Completion {
                        index: entry.index,
                        request: request_id,
                        result,
                    });
                }
                if self.batch.is_full(self.batch_bytes_max.saturating_sub(self.response_bytes)) {
                    return Ok((completions, conf_changes));
                }
            }
        }
        Ok((completions, conf_changes))
    }

    /// Applies one entry. Returns `None` if there is no result to report, as for an empty entry, or
    /// a successful command that no caller is waiting for.
    fn apply_entry(
        &mut self,
        entry: &Entry,
        command: &Result<Command, prost::DecodeError>,
        is_awaited: &dyn Fn(u64) -> bool,
    ) -> Result<Option<RequestResult>, Halt> {
        match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => Ok(None),
            EntryKind::Normal if self.out_of_service.is_some() => {
                self.apply_out_of_service(entry, command).map(|()| None)
            }
            EntryKind::Normal => {
                let translated;
                let command = match command {
                    Ok(command) => command,
                    Err(error) => match self.interpret_undecodable(entry, error)? {
                        V2Effect::Command(command) => {
                            translated = command;
                            &*translated
                        }
                        V2Effect::Read => return Ok(None),
                        V2Effect::Write(id, request) => {
                            self.write_v2_as_etcd(*request)?;
                            return Ok(
                                (id != 0 && is_awaited(id)).then_some((id, Ok(Outcome::Done)))
                            );
                        }
                    },
                };
                // If this entry raises the command level beyond what this release supports, stop
                // before it takes effect. The member can apply it after an upgrade.
                check_level(target_level(command), self.config.level)?;
                let header_id = command.header.as_ref().map_or(0, |header_id| header_id.id);
                let request = if header_id == 0 { command.id } else { header_id };
                let has_waiter = request != 0 && is_awaited(request);
                self.collector = if has_waiter {
                    ResponseCollector::Collecting(0)
                } else {
                    ResponseCollector::NotAwaited
                };
                let result = self.apply_command(command, &entry.data)?;
                Ok((has_waiter || result.is_err()).then_some((request, result)))
            }
            EntryKind::ConfChange => {
                let change = raftpb::ConfChange::decode(entry.data.clone())
                    .map_err(|error| malformed_entry(entry, &error))?;
                Ok(Some((change.id(), self.apply_conf_change(&change)?)))
            }
            // Members are changed one at a time, so no member proposes this kind of entry. If the
            // log contains one anyway, every member refuses it.
            EntryKind::ConfChangeV2 => Ok(Some((0, Err(Refusal::Unsupported)))),
        }
    }

    /// Determines the effect of an entry that does not decode as a command. As in etcd, such an
    /// entry can be a v2 API request.
    ///
    /// Such requests are accepted at every command level, because a member can propose one just
    /// before a mixed cluster becomes etcdd-only.
    #[cold]
    fn interpret_undecodable(
        &self,
        entry: &Entry,
        error: &prost::DecodeError,
    ) -> Result<V2Effect, Halt> {
        let incompatible = |reason: String| Halt::Incompatible { index: entry.index, why: reason };
        if let Some(request) = V2Request::read(&entry.data) {
            return request.effect().map_err(|reason| incompatible(reason.to_string()));
        }
        match UndecodableCommand::read(&entry.data) {
            Some(UndecodableCommand::Equivalent(command)) => Ok(V2Effect::Command(command)),
            Some(command) => match command.incompatibility(&self.auth) {
                Some(reason) => Err(incompatible(reason.into())),
                None => Ok(V2Effect::Read),
            },
            None if self.mixed_version.is_some() => Err(incompatible(format!("{error}"))),
            None => Err(malformed_entry(entry, error).into()),
        }
    }

    /// Takes a member of a mixed cluster out of service. If it is out of service already, the
    /// earlier reason is retained.
    pub(crate) fn leave_service(&mut self, reason: String) {
        let Some(version) = self.mixed_version.filter(|_| self.out_of_service.is_none()) else {
            return;
        };
        let out_of_service = OutOfService { index: self.position.index, why: reason };
        out_of_service.write(self.batch.tables_mut(), version);
        self.out_of_service = Some(Arc::new(out_of_service));
    }

    /// Applies a normal entry while the member is out of service. Only updates of member attributes
    /// take effect. A waiting caller gets no result: a refusal would be wrong, because the other
    /// members do apply the command.
    #[cold]
    fn apply_out_of_service(
        &mut self,
        entry: &Entry,
        command: &Result<Command, prost::DecodeError>,
    ) -> Result<(), Halt> {
        let translated =
            command.as_ref().err().map(|error| self.interpret_undecodable(entry, error));
        let command = match (command, &translated) {
            (Ok(command), _) => command,
            (_, Some(Ok(V2Effect::Command(command)))) => &**command,
            _ => return Ok(()),
        };
        check_level(target_level(command), self.config.level)?;
        if let CommandOp::SetAttributes(set) = CommandOp::of(command) {
            let attributes = set.member_attributes.clone().unwrap_or_default();
            apply_attributes(
                set.member_id,
                &attributes,
                &mut self.members,
                self.batch.tables_mut(),
            );
        }
        Ok(())
    }

    fn apply_conf_change(
        &mut self,
        change: &raftpb::ConfChange,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let change = match MemberChange::read(change) {
            Ok(change) => change,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let limit = learner_limit(self.level, self.cluster_version, self.config.learners_max);
        let state = (&mut self.members, &mut self.conf_state);
        if let Err(refusal) = apply_change(change.clone(), state, self.batch.tables_mut(), limit) {
            return Ok(Err(refusal));
        }
        self.track_v2_member_change(&change)?;
        Ok(Ok(Outcome::Members(self.members.clone())))
    }

    /// Returns the commands that this member must propose after the batch: a NOSPACE alarm, if a
    /// command exceeded the storage quota.
    pub(crate) fn follow_up_proposals(&self) -> Vec<Command> {
        // A NOSPACE alarm for any member already makes all members refuse commands that consume
        // space.
        if !self.quota_exceeded || self.alarms.any(AlarmType::Nospace) {
            return Vec::new();
        }
        let alarm = Some(AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: self.config.node.0,
            alarm: AlarmType::Nospace.into(),
        });
        alloc::vec![Command { alarm, ..Command::default() }]
    }
}

/// Returns the members after `entry`, given the `members` before it, without writing anything. An
/// entry that the state machine would refuse leaves them unchanged.
#[must_use]
pub fn predict_members(
    published: &Published,
    mut members: Arc<Members>,
    entry: &Entry,
    learners_max: usize,
) -> Arc<Members> {
    if let Some(change) = MemberChange::of_entry(entry) {
        let mut scratch = Group::new(&published.snapshot, Heads::new());
        let state = (&mut members, &mut Arc::default());
        let limit = learner_limit(published.level, published.cluster_version, learners_max);
        _ = apply_change(change, state, scratch.tables_mut(), limit);
    }
    members
}

/// Returns the key that the command is most likely to look up, for prefetching.
fn prefetch_key(command: &Command) -> Option<&[u8]> {
    match CommandOp::of(command) {
        CommandOp::Put(put) => Some(&put.key),
        CommandOp::Txn(txn) => Some(&txn.compare.first()?.key),
        _ => None,
    }
}

/// Builds the data corruption error for a malformed committed entry. The member must stop, because
/// it would otherwise diverge from the others.
fn malformed_entry(entry: &Entry, error: &prost::DecodeError) -> Fault {
    Fault::Corrupt { file: format!("log entry {}", entry.index), what: format!("{error}") }
}
