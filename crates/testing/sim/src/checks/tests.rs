//! Tests that each check detects the violation that it is meant for.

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
use super::leases::{LeaseDeadlines, LeaseRenewals};
use super::real_time::{ReadPoint, RealTimeOrder};
use super::retention::RevisionTimes;
use crate::workload::{QueryResponse, auth_setup};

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
    checks.check_sole_leader(NodeId(1), Term(2)).unwrap();
    checks.check_sole_leader(NodeId(1), Term(2)).unwrap();
    checks.check_sole_leader(NodeId(2), Term(3)).unwrap();
    checks.check_sole_leader(NodeId(2), Term(2)).unwrap_err();
}

#[test]
fn a_leader_without_a_committed_entry_is_detected() {
    let mut checks = Checks::default();
    checks.record_bootstrap(&[entry(1, 1, "a"), entry(1, 2, "b")]);
    checks.check_completeness(NodeId(1), Term(2), |held| held == position(1, 2)).unwrap();
    checks.check_completeness(NodeId(1), Term(2), |held| held == position(1, 1)).unwrap_err();
}

#[test]
fn different_entries_or_prefixes_at_one_position_are_detected() {
    let mut checks = Checks::default();
    create_as_leader(&mut checks, &entry(2, 5, "a"));
    checks.check_appended(NodeId(2), &entry(2, 5, "a")).unwrap();
    checks.check_appended(NodeId(2), &entry(2, 5, "b")).unwrap_err();
    checks.check_log_matching(None, &entry(2, 5, "a")).unwrap();
    checks.check_log_matching(Some(Term(1)), &entry(2, 5, "a")).unwrap();
    checks.check_log_matching(Some(Term(1)), &entry(2, 5, "a")).unwrap();
    checks.check_log_matching(Some(Term(1)), &entry(2, 5, "b")).unwrap_err();
    checks.check_log_matching(Some(Term(2)), &entry(2, 5, "a")).unwrap_err();
}

#[test]
fn entries_that_no_leader_created_are_detected() {
    let mut checks = Checks::default();
    checks.record_bootstrap(&[entry(1, 1, "a")]);
    checks.check_stored_entry(&entry(1, 1, "a")).unwrap();
    checks.check_stored_entry(&entry(1, 1, "b")).unwrap_err();
    checks.check_stored_entry(&entry(2, 2, "c")).unwrap_err();
    checks.check_appended(NodeId(1), &entry(2, 2, "c")).unwrap_err();
    checks.check_sole_leader(NodeId(2), Term(2)).unwrap();
    checks.check_appended(NodeId(1), &entry(2, 2, "c")).unwrap_err();
    checks.check_log_matching(Some(Term(1)), &entry(2, 2, "c")).unwrap_err();
    checks.check_appended(NodeId(2), &entry(2, 2, "c")).unwrap();
    checks.check_appended(NodeId(1), &entry(2, 2, "c")).unwrap();
    checks.check_stored_entry(&entry(2, 2, "c")).unwrap();
}

/// Makes member 1 the leader of the entry's term, and has it create the entry.
fn create_as_leader(checks: &mut Checks, entry: &Entry) {
    checks.check_sole_leader(NodeId(1), entry.term).unwrap();
    checks.check_appended(NodeId(1), entry).unwrap();
}

#[test]
fn a_commit_without_a_quorum_is_detected() {
    let mut checks = Checks::default();
    create_as_leader(&mut checks, &entry(2, 1, "a"));
    let leader = (NodeId(1), Term(2));
    checks.check_commit(leader, Index(1), |held| held != position(2, 1)).unwrap_err();
    let later = (NodeId(1), Term(3));
    checks.check_commit(later, Index(1), |held| held == position(2, 1)).unwrap_err();
    checks.check_commit(leader, Index(1), |held| held == position(2, 1)).unwrap();
    assert_eq!(checks.last_committed(), position(2, 1));
}

#[test]
fn an_entry_that_differs_from_the_committed_one_is_detected() {
    let mut checks = Checks::default();
    checks.record_bootstrap(&[entry(2, 1, "a"), entry(2, 2, "b")]);
    checks.check_applied_entry(&entry(2, 1, "a")).unwrap();
    checks.check_applied_entry(&entry(2, 1, "a")).unwrap();
    checks.check_applied_entry(&entry(2, 1, "b")).unwrap_err();
    checks.check_applied_entry(&entry(3, 2, "b")).unwrap_err();
    create_as_leader(&mut checks, &entry(1, 2, "stale and harmless"));
    checks.check_log_matching(Some(Term(1)), &entry(1, 2, "stale and harmless")).unwrap();
    create_as_leader(&mut checks, &entry(3, 2, "c"));
    checks.check_log_matching(Some(Term(1)), &entry(3, 2, "c")).unwrap_err();
}

#[test]
fn diverging_states_are_detected() {
    let mut checks = Checks::default();
    checks.check_state_hash(NodeId(1), Index(5), 7).unwrap();
    checks.check_state_hash(NodeId(2), Index(5), 7).unwrap();
    checks.check_state_hash(NodeId(2), Index(5), 8).unwrap_err();
    checks.check_size(NodeId(1), (Index(5), Revision(2)), 70).unwrap();
    checks.check_size(NodeId(2), (Index(5), Revision(3)), 60).unwrap();
    checks.check_size(NodeId(2), (Index(5), Revision(2)), 60).unwrap_err();
}

#[test]
fn skipped_or_spurious_revisions_are_detected() {
    let changes = |revision| Arc::new(Changes { revision: Revision(revision), events: Vec::new() });
    let mut checks = Checks::default();
    checks.check_events(Revision(1), &[changes(2), changes(3)], Revision(3)).unwrap();
    checks.check_events(Revision(3), &[changes(5)], Revision(5)).unwrap_err();
    checks.check_events(Revision(3), &[changes(4)], Revision(5)).unwrap_err();
}

#[test]
fn the_loss_of_persisted_data_is_detected() {
    let recover = |entries: &[(u64, u64)], recover: HardState| {
        let mut durable = DurableData::default();
        durable.buffer(&[entry(1, 1, "a"), entry(1, 2, "b")], Some(hard_state(1)));
        durable.record_sync();
        durable.buffer(&[entry(2, 2, "c")], None);
        let terms = entries.iter().map(|(index, term)| (Index(*index), Term(*term))).collect();
        durable.check_recovered(NodeId(1), (terms, Index(0)), recover)
    };
    recover(&[(1, 1), (2, 1)], hard_state(1)).unwrap();
    recover(&[(1, 1), (2, 2)], hard_state(2)).unwrap();
    recover(&[(2, 2)], hard_state(1)).unwrap_err();
    recover(&[(1, 1), (2, 1)], hard_state(0)).unwrap_err();
    let other = HardState { vote: Some(NodeId(2)), ..hard_state(1) };
    recover(&[(1, 1), (2, 1)], other).unwrap_err();
}

fn hard_state(term: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(1)), commit: Index(0) }
}

#[test]
fn stale_responses_are_detected() {
    let at = |index, revision| ReadPoint { index: Index(index), revision: Revision(revision) };
    let mut history = RealTimeOrder::default();
    history.check_write(history.floor(), at(5, 3)).unwrap();
    let floor = history.floor();
    history.check_read(floor, at(5, 3)).unwrap();
    history.check_read(floor, at(4, 3)).unwrap_err();
    history.check_write(floor, at(5, 3)).unwrap_err();
    history.check_write(floor, at(6, 2)).unwrap_err();
}

#[test]
fn leases_that_expire_early_are_detected() {
    let at = |seconds| Time(Duration::from_secs(seconds));
    let mut deadlines = LeaseDeadlines::default();
    deadlines.record_renewal(at(1), 7, 3);
    deadlines.check_expiry(NodeId(1), at(3), 7).unwrap_err();
    deadlines.check_expiry(NodeId(1), at(4), 7).unwrap();
    deadlines.set_back(Duration::from_secs(2));
    deadlines.check_expiry(NodeId(1), at(1), 7).unwrap_err();
    deadlines.check_expiry(NodeId(1), at(2), 7).unwrap();
}

#[test]
fn leases_that_a_new_leader_expires_despite_a_renewal_are_detected() {
    let at = |seconds| Time(Duration::from_secs(seconds));
    let first = (NodeId(1), Term(2));
    let second = (NodeId(2), Term(3));
    let grant = (7, Index(5));
    let mut renewals = LeaseRenewals::default();
    renewals.record_promotion(at(0), first.0, first.1);
    renewals.record_promotion(at(10), second.0, second.1);
    renewals.record_renewal(at(12), first, grant, 5);
    renewals.record_renewal(at(13), first, grant, 5);
    renewals.check_expiry(at(16), second, grant).unwrap_err();
    renewals.check_expiry(at(16), first, grant).unwrap();
    renewals.check_expiry(at(16), second, (7, Index(9))).unwrap();
    renewals.check_expiry(at(17), second, grant).unwrap();
}

#[test]
fn checkpoints_that_follow_a_renewal_or_a_later_removal_are_detected() {
    let node = NodeId(1);
    let mut renewals = LeaseRenewals::default();
    for (request, leases) in [(1, vec![8]), (2, vec![7]), (3, vec![8]), (4, Vec::new())] {
        renewals.record_checkpoint(node, request, leases);
    }
    renewals.record_renewal(Time::ZERO, (node, Term(2)), (7, Index(5)), 5);
    renewals.check_applied(1).unwrap();
    renewals.check_applied(2).unwrap_err();
    renewals.check_applied(4).unwrap();
    renewals.check_applied(3).unwrap_err();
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
    checks.record_bootstrap(&entries);
    checks.check_acknowledged(7, Index(1)).unwrap_err();
    checks.check_applied_entry(&entries[0]).unwrap();
    checks.check_acknowledged(7, Index(1)).unwrap();
    checks.check_rejected(7).unwrap_err();
    checks.check_applied_entry(&entries[1]).unwrap_err();
    checks.check_applied_entry(&entries[2]).unwrap();
    checks.check_applied_entry(&entries[3]).unwrap_err();
    checks.check_rejected(9).unwrap();
    checks.check_applied_entry(&entries[4]).unwrap_err();
}

#[test]
fn compactions_of_history_that_must_be_kept_are_detected() {
    let at = |seconds| Time(Duration::from_secs(seconds));
    let mut times = RevisionTimes::default();
    times.reset(at(10), Revision(1));
    times.record(at(20), Revision(5));
    times.record(at(30), Revision(9));
    let compacts = |times: &RevisionTimes, now, to, retention| {
        times.check_compaction(NodeId(1), (at(now), Revision(to)), retention)
    };
    let period = Retention::Period(Duration::from_secs(10));
    compacts(&times, 19, 1, period).unwrap_err();
    compacts(&times, 20, 1, period).unwrap();
    compacts(&times, 39, 5, period).unwrap();
    compacts(&times, 39, 6, period).unwrap_err();
    compacts(&times, 40, 9, period).unwrap();
    let revisions = Retention::Revisions { kept: 3, every: Duration::from_secs(1) };
    compacts(&times, 30, 6, revisions).unwrap();
    compacts(&times, 30, 7, revisions).unwrap_err();
    times.set_back(Duration::from_secs(5));
    compacts(&times, 35, 9, period).unwrap();
    compacts(&times, 34, 9, period).unwrap_err();
}

/// Returns checks whose model has users, and the last index. The user `eve` can read all keys until
/// the last command, which revokes its only role.
fn checks_with_users() -> (Checks, Index) {
    let version = Version { major: 3, minor: 7, patch: 0 };
    let first = CommonVersion { version, level: Level::NEWEST }.command();
    let header = Some(RequestHeader { username: ROOT.into(), ..RequestHeader::default() });
    let name = "eve".into();
    let role = "reader".into();
    let auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name, role });
    let last = Command { header, auth_user_revoke_role, ..Command::default() };
    let mut checks = Checks::default();
    let mut index = Index(0);
    for command in [first].into_iter().chain(auth_setup()).chain([last]) {
        index = index.next();
        let kind = EntryKind::Normal;
        let data = state::encode(&command);
        checks.model.apply(&Entry { kind, term: Term(1), index, data });
    }
    (checks, index)
}

#[test]
fn reads_without_permission_are_detected() {
    let (mut checks, last) = checks_with_users();
    let record = KeyValue { key: Bytes::from_static(b"k07"), ..KeyValue::default() };
    let kvs = [record.encode_to_vec()].into_iter().collect();
    let response = QueryResponse::Range(RangeResponse { kvs, ..RangeResponse::default() });
    checks.check_readable("eve", &response, last.previous()).unwrap();
    checks.check_readable("eve", &response, last).unwrap_err();
    checks.check_readable("ann", &response, last).unwrap();
    checks.check_readable("bob", &response, last.previous()).unwrap_err();
}

#[test]
fn users_and_renewals_that_differ_are_detected() {
    let (mut checks, last) = checks_with_users();
    checks.check_users(NodeId(1), Index(0), &Auth::default()).unwrap();
    checks.check_users(NodeId(1), last, &Auth::default()).unwrap_err();
    let caller = Caller { user: "eve", revision: 1 };
    let refused = Err(Refusal::Auth(auth::AuthRefusal::Denied));
    checks.check_renewal_permission(NodeId(1), (caller, 7), (last, &Ok(()))).unwrap();
    checks.check_renewal_permission(NodeId(1), (caller, 7), (last, &refused)).unwrap_err();
}
