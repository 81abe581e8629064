//! Tests of alarms and the storage quota.

use alloc::vec;
use alloc::vec::Vec;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, LeaseGrantRequest, TxnRequest};

use super::world::{CONFIG, World, delete, op, put, range, txn_of};
use crate::{Command, Config, Outcome, Refusal, read};

pub(super) fn alarm_command(
    action: impl Into<i32>,
    member_id: u64,
    kind: impl Into<i32>,
) -> Command {
    let request = AlarmRequest { action: action.into(), member_id, alarm: kind.into() };
    Command { alarm: Some(request), ..Command::default() }
}

fn alarm(
    world: &mut World,
    action: AlarmAction,
    id: u64,
    kind: impl Into<i32>,
) -> Vec<AlarmMember> {
    match world.run(alarm_command(action, id, kind)) {
        Ok(Outcome::Alarm(response)) => response.alarms,
        other => unreachable!("{other:?}"),
    }
}

fn alarm_member(member_id: u64, kind: AlarmType) -> AlarmMember {
    AlarmMember { member_id, alarm: kind.into() }
}

#[test]
fn alarm_changes_are_idempotent_and_survive_a_restart() {
    use AlarmAction::{Activate, Deactivate, Get};
    use AlarmType::{Corrupt, None, Nospace};
    let mut world = World::new();
    assert_eq!(alarm(&mut world, Activate, 1, Nospace), [alarm_member(1, Nospace)]);
    assert_eq!(alarm(&mut world, Activate, 1, Nospace), [alarm_member(1, Nospace)]);
    assert_eq!(alarm(&mut world, Activate, 1, None), []);
    assert_eq!(alarm(&mut world, Activate, 2, Nospace), [alarm_member(2, Nospace)]);
    assert_eq!(alarm(&mut world, Activate, 0, Corrupt), [alarm_member(0, Corrupt)]);
    let all_alarms = [alarm_member(0, Corrupt), alarm_member(1, Nospace), alarm_member(2, Nospace)];
    assert_eq!(alarm(&mut world, Get, 0, None), all_alarms);
    assert_eq!(alarm(&mut world, Get, 0, Nospace), all_alarms[1..]);
    let mut world = world.restart(usize::MAX);
    assert_eq!(alarm(&mut world, Get, 0, None), all_alarms);
    assert_eq!(alarm(&mut world, Deactivate, 1, Nospace), [alarm_member(1, Nospace)]);
    assert_eq!(alarm(&mut world, Deactivate, 1, Nospace), []);
    assert!(world.published().alarms.any(Nospace), "the alarm of another member is still active");
    assert_eq!(alarm(&mut world, Deactivate, 2, Nospace), [alarm_member(2, Nospace)]);
    assert_eq!(alarm(&mut world, Deactivate, 0, Corrupt), [alarm_member(0, Corrupt)]);
    assert_eq!(alarm(&mut world, Get, 0, None), []);
}

#[test]
fn an_unknown_alarm_action_is_refused() {
    assert_eq!(World::new().run(alarm_command(7, 0, 0)), Err(Refusal::AlarmAction));
}

#[test]
fn an_alarm_of_an_unknown_type_is_stored_like_any_other() {
    let mut world = World::new();
    let mut send = |action| alarm(&mut world, action, 1, 9);
    let unknown_type = AlarmMember { member_id: 1, alarm: 9 };
    assert_eq!(send(AlarmAction::Get), []);
    assert_eq!(send(AlarmAction::Activate), [unknown_type]);
    assert_eq!(send(AlarmAction::Get), [unknown_type]);
    assert_eq!(send(AlarmAction::Deactivate), [unknown_type]);
    assert_eq!(send(AlarmAction::Get), []);
}

/// Returns a transaction whose success branch only deletes and reads, while its failure branch
/// puts.
fn txn_with_put_in_failure_branch() -> TxnRequest {
    TxnRequest {
        success: vec![op(delete("x", "")), op(txn_of([op(range("k", ""))]))],
        failure: vec![op(txn_of([op(put("k", "1"))]))],
        ..TxnRequest::default()
    }
}

#[test]
fn the_nospace_alarm_refuses_commands_that_consume_space() {
    let mut world = World::new();
    world.grant(1, 10).expect("it is new");
    world.put_leased("k", 1).expect("the lease is there");
    alarm(&mut world, AlarmAction::Activate, 2, AlarmType::Nospace);
    assert_eq!(world.put_request(put("k", "")), Err(Refusal::NoSpace));
    assert_eq!(world.grant(2, 10), Err(Refusal::NoSpace));
    assert_eq!(
        world.txn(txn_with_put_in_failure_branch()),
        Err(Refusal::NoSpace),
        "nested puts count"
    );
    assert!(world.txn(txn_of([op(delete("x", ""))])).is_ok());
    assert!(world.delete(delete("x", "")).is_ok());
    assert!(world.compact(1).is_ok());
    assert_eq!(world.revoke(1), Ok(3));
    let reads = txn_of([op(range("k", ""))]);
    assert!(read::txn(world.published(), &reads).expect("no faults").is_ok(), "reads work");
}

#[test]
fn the_corrupt_alarm_refuses_all_key_and_lease_commands() {
    let mut world = World::new();
    world.grant(1, 10).expect("it is new");
    alarm(&mut world, AlarmAction::Activate, 2, AlarmType::Nospace);
    alarm(&mut world, AlarmAction::Activate, 2, AlarmType::Corrupt);
    assert_eq!(world.put_request(put("k", "")), Err(Refusal::Corrupt));
    assert_eq!(world.delete(delete("k", "")), Err(Refusal::Corrupt));
    assert_eq!(world.txn(txn_with_put_in_failure_branch()), Err(Refusal::Corrupt));
    assert_eq!(world.compact(1), Err(Refusal::Corrupt));
    assert_eq!(world.grant(2, 10), Err(Refusal::Corrupt));
    assert_eq!(world.revoke(1), Err(Refusal::Corrupt));
    let through_log = Command { range: Some(range("k", "")), ..Command::default() };
    assert_eq!(world.run(through_log), Err(Refusal::Corrupt));
    assert!(world.range(&range("k", "")).is_ok());
    alarm(&mut world, AlarmAction::Deactivate, 2, AlarmType::Corrupt);
    assert_eq!(world.revoke(1), Ok(1));
}

#[test]
fn a_command_over_the_quota_is_applied_and_raises_the_alarm() {
    // An empty state counts 4096 bytes, and each of these puts counts 258.
    let mut world = World::with(Config { quota_bytes: Some(4096 + 300), ..CONFIG });
    let put = |key| Command { put: Some(put(key, "v")), ..Command::default() };
    let applied = world.apply(put("a"));
    assert!(applied.completions[0].result.is_ok());
    assert!(applied.proposals.is_empty());
    let applied = world.apply(put("b"));
    assert_eq!(applied.completions[0].result, Err(Refusal::NoSpace));
    assert_eq!(world.keys(), ["a", "b"], "the write stands");
    let expected = alarm_command(AlarmAction::Activate, 1, AlarmType::Nospace);
    assert_eq!(applied.proposals, core::slice::from_ref(&expected));
    world.run(expected).expect("it is an alarm");
    let applied = world.apply(put("c"));
    assert_eq!(applied.completions[0].result, Err(Refusal::NoSpace));
    assert!(applied.proposals.is_empty(), "the alarm is already active");
    assert_eq!(world.keys(), ["a", "b"]);
    world.delete(delete("a", "z")).expect("a deletion is allowed");
}

#[test]
fn quota_costs_match_etcd() {
    let command = |txn| Command { txn: Some(txn), ..Command::default() };
    assert_eq!(crate::cost(&Command { put: Some(put("ab", "cde")), ..Command::default() }), 261);
    assert_eq!(crate::cost(&command(txn_with_put_in_failure_branch())), 258);
    assert_eq!(crate::cost(&command(txn_of([op(delete("k", ""))]))), 0);
    let lease_grant = Some(LeaseGrantRequest::default());
    assert_eq!(crate::cost(&Command { lease_grant, ..Command::default() }), 64);
    assert_eq!(crate::cost(&Command::default()), 0);
}
