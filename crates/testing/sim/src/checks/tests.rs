//! Tests that every check can fail.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mvcc::Changes;
use prost::Message;
use proto::etcdserverpb::{AuthUserRevokeRoleRequest, RequestHeader};
use proto::mvccpb::KeyValue;
use proto::raftpb::ConfChange;
use proto::spliced::RangeResponse;
use state::auth::{self, Auth, Caller, ROOT};
use state::{Command, CommonVersion, Level, Refusal, Retention, Version};
use units::{Entry, EntryKind, HardState, Index, NodeId, Position, Revision, Term, Time};

use super::Checks;
use super::durable::DurableData;
use super::history::{History, ReadPoint};
use super::leases::{LeaseDeadlines, Renewals};
use super::retention::RevisionTimes;
use crate::workload::{Answer, setup};

fn entry(term: u64, index: u64, data: &'static str) -> Entry {
    let data = Bytes::from_static(data.as_bytes());
    Entry { kind: EntryKind::ConfChange, term: Term(term), index: Index(index), data }
}

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}

#[test]
fn two_leaders_in_one_term_are_detected() {
    let mut checks = Checks::default();
    checks.leads(NodeId(1), Term(2)).unwrap();
    checks.leads(NodeId(1), Term(2)).unwrap();
    checks.leads(NodeId(2), Term(3)).unwrap();
    checks.leads(NodeId(2), Term(2)).unwrap_err();
}

#[test]
fn a_leader_without_a_committed_entry_is_detected() {
    let mut checks = Checks::default();
    checks.founded(&[entry(1, 1, "a"), entry(1, 2, "b")]);
    checks.is_complete(NodeId(1), Term(2), |durable| durable == position(1, 2)).unwrap();
    checks.is_complete(NodeId(1), Term(2), |durable| durable == position(1, 1)).unwrap_err();
}

#[test]
fn different_entries_or_prefixes_at_one_position_are_detected() {
    let mut checks = Checks::default();
    made(&mut checks, &entry(2, 5, "a"));
    checks.made(NodeId(2), &entry(2, 5, "a")).unwrap();
    checks.made(NodeId(2), &entry(2, 5, "b")).unwrap_err();
    checks.written(None, &entry(2, 5, "a")).unwrap();
    checks.written(Some(Term(1)), &entry(2, 5, "a")).unwrap();
    checks.written(Some(Term(1)), &entry(2, 5, "a")).unwrap();
    checks.written(Some(Term(1)), &entry(2, 5, "b")).unwrap_err();
    checks.written(Some(Term(2)), &entry(2, 5, "a")).unwrap_err();
}

#[test]
fn entries_that_no_leader_created_are_detected() {
    let mut checks = Checks::default();
    checks.founded(&[entry(1, 1, "a")]);
    checks.found(&entry(1, 1, "a")).unwrap();
    checks.found(&entry(1, 1, "b")).unwrap_err();
    checks.found(&entry(2, 2, "c")).unwrap_err();
    checks.made(NodeId(1), &entry(2, 2, "c")).unwrap_err();
    checks.leads(NodeId(2), Term(2)).unwrap();
    checks.made(NodeId(1), &entry(2, 2, "c")).unwrap_err();
    checks.written(Some(Term(1)), &entry(2, 2, "c")).unwrap_err();
    checks.made(NodeId(2), &entry(2, 2, "c")).unwrap();
    checks.made(NodeId(1), &entry(2, 2, "c")).unwrap();
    checks.found(&entry(2, 2, "c")).unwrap();
}

/// Member 1 becomes the leader of the entry's term and creates the entry.
fn made(checks: &mut Checks, entry: &Entry) {
    checks.leads(NodeId(1), entry.term).unwrap();
    checks.made(NodeId(1), entry).unwrap();
}

#[test]
fn a_commit_without_a_quorum_is_detected() {
    let mut checks = Checks::default();
    made(&mut checks, &entry(2, 1, "a"));
    let leader = (NodeId(1), Term(2));
    checks.decides(leader, Index(1), |durable| durable != position(2, 1)).unwrap_err();
    let later = (NodeId(1), Term(3));
    checks.decides(later, Index(1), |durable| durable == position(2, 1)).unwrap_err();
    checks.decides(leader, Index(1), |durable| durable == position(2, 1)).unwrap();
    assert_eq!(checks.decided(), position(2, 1));
}

#[test]
fn an_entry_that_differs_from_the_committed_one_is_detected() {
    let mut checks = Checks::default();
    checks.founded(&[entry(2, 1, "a"), entry(2, 2, "b")]);
    checks.handed_out(&entry(2, 1, "a")).unwrap();
    checks.handed_out(&entry(2, 1, "a")).unwrap();
    checks.handed_out(&entry(2, 1, "b")).unwrap_err();
    checks.handed_out(&entry(3, 2, "b")).unwrap_err();
    made(&mut checks, &entry(1, 2, "stale and harmless"));
    checks.written(Some(Term(1)), &entry(1, 2, "stale and harmless")).unwrap();
    made(&mut checks, &entry(3, 2, "c"));
    checks.written(Some(Term(1)), &entry(3, 2, "c")).unwrap_err();
}

#[test]
fn diverging_states_are_detected() {
    let mut checks = Checks::default();
    checks.state(NodeId(1), Index(5), 7).unwrap();
    checks.state(NodeId(2), Index(5), 7).unwrap();
    checks.state(NodeId(2), Index(5), 8).unwrap_err();
    checks.size(NodeId(1), (Index(5), Revision(2)), 70).unwrap();
    checks.size(NodeId(2), (Index(5), Revision(3)), 60).unwrap();
    checks.size(NodeId(2), (Index(5), Revision(2)), 60).unwrap_err();
}

#[test]
fn skipped_or_spurious_revisions_are_detected() {
    let changes = |revision| Arc::new(Changes { revision: Revision(revision), events: Vec::new() });
    let mut checks = Checks::default();
    checks.events(Revision(1), &[changes(2), changes(3)], Revision(3)).unwrap();
    checks.events(Revision(3), &[changes(5)], Revision(5)).unwrap_err();
    checks.events(Revision(3), &[changes(4)], Revision(5)).unwrap_err();
}

#[test]
fn the_loss_of_persisted_data_is_detected() {
    let found = |entries: &[(u64, u64)], found: HardState| {
        let mut durable = DurableData::default();
        durable.given(&[entry(1, 1, "a"), entry(1, 2, "b")], Some(state(1)));
        durable.synced();
        durable.given(&[entry(2, 2, "c")], None);
        let terms = entries.iter().map(|(index, term)| (Index(*index), Term(*term))).collect();
        durable.found(NodeId(1), (terms, Index(0)), found)
    };
    found(&[(1, 1), (2, 1)], state(1)).unwrap();
    found(&[(1, 1), (2, 2)], state(2)).unwrap();
    found(&[(2, 2)], state(1)).unwrap_err();
    found(&[(1, 1), (2, 1)], state(0)).unwrap_err();
    let other = HardState { vote: Some(NodeId(2)), ..state(1) };
    found(&[(1, 1), (2, 1)], other).unwrap_err();
}

fn state(term: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(1)), commit: Index(0) }
}

#[test]
fn stale_answers_are_detected() {
    let at = |index, revision| ReadPoint { index: Index(index), revision: Revision(revision) };
    let mut history = History::default();
    history.wrote(history.floor(), at(5, 3)).unwrap();
    let floor = history.floor();
    history.read(floor, at(5, 3)).unwrap();
    history.read(floor, at(4, 3)).unwrap_err();
    history.wrote(floor, at(5, 3)).unwrap_err();
    history.wrote(floor, at(6, 2)).unwrap_err();
}

#[test]
fn leases_that_expire_early_are_detected() {
    let at = |seconds| Time(Duration::from_secs(seconds));
    let mut lives = LeaseDeadlines::default();
    lives.renewed(at(1), 7, 3);
    lives.expired(NodeId(1), at(3), 7).unwrap_err();
    lives.expired(NodeId(1), at(4), 7).unwrap();
    lives.set_back(Duration::from_secs(2));
    lives.expired(NodeId(1), at(1), 7).unwrap_err();
    lives.expired(NodeId(1), at(2), 7).unwrap();
}

#[test]
fn leases_that_a_later_leader_expires_before_a_renewal_ends_are_detected() {
    let at = |seconds| Time(Duration::from_secs(seconds));
    let (first, second, grant) = ((NodeId(1), Term(2)), (NodeId(2), Term(3)), (7, Index(5)));
    let mut renewals = Renewals::default();
    renewals.promoted(at(0), first.0, first.1);
    renewals.promoted(at(10), second.0, second.1);
    renewals.renewed(at(12), first, grant, 5);
    renewals.renewed(at(13), first, grant, 5);
    renewals.expired(at(16), second, grant).unwrap_err();
    renewals.expired(at(16), first, grant).unwrap();
    renewals.expired(at(16), second, (7, Index(9))).unwrap();
    renewals.expired(at(17), second, grant).unwrap();
}

#[test]
fn checkpoints_that_follow_a_renewal_or_a_later_removal_are_detected() {
    let (node, mut renewals) = (NodeId(1), Renewals::default());
    for (request, leases) in [(1, vec![8]), (2, vec![7]), (3, vec![8]), (4, Vec::new())] {
        renewals.checkpoint_proposed(node, request, leases);
    }
    renewals.renewed(Time::ZERO, (node, Term(2)), (7, Index(5)), 5);
    renewals.applied(1).unwrap();
    renewals.applied(2).unwrap_err();
    renewals.applied(4).unwrap();
    renewals.applied(3).unwrap_err();
}

#[test]
fn requests_that_are_applied_twice_or_despite_a_refusal_are_detected() {
    let change = |index, id| {
        let change = ConfChange { id: Some(id), ..ConfChange::default() };
        Entry { data: change.encode_to_vec().into(), ..entry(1, index, "") }
    };
    let command = |index, id| {
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        let data = state::encode(&Command { header, ..Command::default() });
        Entry { kind: EntryKind::Normal, data, ..entry(1, index, "") }
    };
    let entries = [command(1, 7), command(2, 7), change(3, 8), change(4, 8), command(5, 9)];
    let mut checks = Checks::default();
    checks.founded(&entries);
    checks.request_answered(7, Index(1)).unwrap_err();
    checks.handed_out(&entries[0]).unwrap();
    checks.request_answered(7, Index(1)).unwrap();
    checks.request_refused(7).unwrap_err();
    checks.handed_out(&entries[1]).unwrap_err();
    checks.handed_out(&entries[2]).unwrap();
    checks.handed_out(&entries[3]).unwrap_err();
    checks.request_refused(9).unwrap();
    checks.handed_out(&entries[4]).unwrap_err();
}

#[test]
fn compactions_of_history_that_must_be_kept_are_detected() {
    let at = |seconds| Time(Duration::from_secs(seconds));
    let mut past = RevisionTimes::default();
    past.begins(at(10), Revision(1));
    past.reaches(at(20), Revision(5));
    past.reaches(at(30), Revision(9));
    let compacts = |past: &RevisionTimes, now, to, retention| {
        past.compacts(NodeId(1), (at(now), Revision(to)), retention)
    };
    let period = Retention::Period(Duration::from_secs(10));
    compacts(&past, 19, 1, period).unwrap_err();
    compacts(&past, 20, 1, period).unwrap();
    compacts(&past, 39, 5, period).unwrap();
    compacts(&past, 39, 6, period).unwrap_err();
    compacts(&past, 40, 9, period).unwrap();
    let revisions = Retention::Revisions { kept: 3, every: Duration::from_secs(1) };
    compacts(&past, 30, 6, revisions).unwrap();
    compacts(&past, 30, 7, revisions).unwrap_err();
    past.set_back(Duration::from_secs(5));
    compacts(&past, 35, 9, period).unwrap();
    compacts(&past, 34, 9, period).unwrap_err();
}

/// The user `eve` can read all keys until the last command, which takes its only role.
fn with_users() -> (Checks, Index) {
    let version = Version { major: 3, minor: 7, patch: 0 };
    let first = CommonVersion { version, level: Level::NEWEST }.command();
    let header = Some(RequestHeader { username: ROOT.into(), ..RequestHeader::default() });
    let (name, role) = ("eve".into(), "reader".into());
    let auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name, role });
    let last = Command { header, auth_user_revoke_role, ..Command::default() };
    let (mut checks, mut index) = (Checks::default(), Index(0));
    for command in [first].into_iter().chain(setup()).chain([last]) {
        index = index.next();
        let (kind, data) = (EntryKind::Normal, state::encode(&command));
        checks.model.apply(&Entry { kind, term: Term(1), index, data });
    }
    (checks, index)
}

#[test]
fn reads_without_permission_are_detected() {
    let (mut checks, last) = with_users();
    let record = KeyValue { key: Bytes::from_static(b"k07"), ..KeyValue::default() };
    let kvs = [record.encode_to_vec()].into_iter().collect();
    let answer = Answer::Range(RangeResponse { kvs, ..RangeResponse::default() });
    checks.was_readable("eve", &answer, last.previous()).unwrap();
    checks.was_readable("eve", &answer, last).unwrap_err();
    checks.was_readable("ann", &answer, last).unwrap();
    checks.was_readable("bob", &answer, last.previous()).unwrap_err();
}

#[test]
fn users_and_renewals_that_differ_are_detected() {
    let (mut checks, last) = with_users();
    checks.has_users(NodeId(1), Index(0), &Auth::default()).unwrap();
    checks.has_users(NodeId(1), last, &Auth::default()).unwrap_err();
    let caller = Caller { user: "eve", revision: 1 };
    let refused = Err(Refusal::Auth(auth::AuthRefusal::Denied));
    checks.renewal(NodeId(1), (caller, 7), (last, &Ok(()))).unwrap();
    checks.renewal(NodeId(1), (caller, 7), (last, &refused)).unwrap_err();
}
