//! Commands about which releases of etcd disagree.

use alloc::vec::Vec;

use proto::ApplyRule;
use proto::authpb::permission::Type;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmType, PutRequest, RangeRequest};

use super::{beside, secured_beside, txn};
use crate::tests::alarms::alarm_command;
use crate::tests::users::{grant, written};
use crate::tests::world::{World, all, delete, op, put, range};
use crate::{Command, Refusal};

/// Applies a command that the precheck refuses alike, and returns the rules that are in doubt.
fn doubts(world: &mut World, user: &str, command: Command) -> Vec<ApplyRule> {
    let command = world.by(user, command);
    assert!(world.published().needs_precheck(&command));
    let refusal = world.published().precheck(&command).unwrap().unwrap_err();
    let applied = world.apply_unmarked(command).unwrap();
    assert_eq!(applied.completions[0].result, Err(refusal));
    assert!(applied.doubts.iter().all(|doubt| doubt.index == applied.published.applied.index));
    applied.doubts.iter().map(|doubt| doubt.rule).collect()
}

#[test]
fn permissions_in_transactions_are_in_doubt_if_an_older_etcd_would_write() {
    let mut world = secured_beside(5);
    let rule = [ApplyRule::PermissionsInTransactions];
    let nested = |one| txn(all([op(all([one]))]));
    assert_eq!(
        doubts(&mut world, "ann", nested(op(put("z", "1")))),
        [ApplyRule::NestedPermissions]
    );
    let previous = PutRequest { prev_kv: true, ..put("a", "1") };
    assert_eq!(doubts(&mut world, "ann", nested(op(previous.clone()))), rule);
    assert_eq!(doubts(&mut world, "ann", txn(all([op(previous)]))), rule);
    // Every release refuses the first, and the others change nothing.
    assert!(doubts(&mut world, "ann", txn(all([op(put("z", "1"))]))).is_empty());
    assert!(doubts(&mut world, "ann", nested(op(delete("z", "")))).is_empty());
    assert!(doubts(&mut world, "ann", nested(op(range("z", "")))).is_empty());
}

#[test]
fn an_invalid_range_is_in_doubt_if_the_role_exists() {
    assert_eq!(doubts(&mut secured_beside(5), "root", grant("c", "a")), [ApplyRule::GrantedRanges]);
    assert!(doubts(&mut beside(5), "root", grant("c", "a")).is_empty());
}

#[test]
fn nested_puts_and_permissions_are_in_doubt_during_an_alarm() {
    let mut world = secured_beside(5);
    world.run(world.by("root", written(put("z", "1")))).unwrap();
    world.raise_alarm(AlarmType::Nospace);
    let nested = txn(all([op(all([op(put("a", "1"))]))]));
    assert_eq!(doubts(&mut world, "root", nested), [ApplyRule::NestedPutsNeedSpace]);
    assert!(doubts(&mut world, "root", txn(all([op(put("a", "1"))]))).is_empty());
    let deletion = |key| Command { delete_range: Some(delete(key, "")), ..Command::default() };
    assert_eq!(doubts(&mut world, "ann", deletion("z")), [ApplyRule::PermissionsDuringAlarms]);
    assert!(doubts(&mut world, "ann", deletion("y")).is_empty());
}

#[test]
fn an_alarm_is_in_doubt_after_the_other_one_has_begun_or_ended() {
    let rule = [ApplyRule::SeparateAlarms];
    let write = || written(put("a", "1"));
    let deletion = || Command { delete_range: Some(delete("a", "")), ..Command::default() };
    for minor in [5, 6] {
        let (mut world, expected) = (beside(minor), &rule[..usize::from(minor == 5)]);
        world.run(write()).unwrap();
        world.raise_alarm(AlarmType::Corrupt);
        assert!(doubts(&mut world, "", deletion()).is_empty());
        world.raise_alarm(AlarmType::Nospace);
        assert_eq!(doubts(&mut world, "", deletion()), expected);
        assert!(doubts(&mut world, "", write()).is_empty());
        world.run(alarm_command(AlarmAction::Deactivate, 1, AlarmType::Corrupt)).unwrap();
        assert_eq!(doubts(&mut world, "", write()), expected);
        world.run(alarm_command(AlarmAction::Deactivate, 1, AlarmType::Nospace)).unwrap();
        world.raise_alarm(AlarmType::Nospace);
        assert!(doubts(&mut world, "", write()).is_empty());
    }
}

#[test]
fn the_precheck_refuses_what_etcd_3_7_refuses() {
    let world = beside(5);
    let published = world.published();
    assert!(!published.needs_precheck(&written(put("a", "1"))));
    assert!(!published.needs_precheck(&txn(all([op(put("a", "1")), op(range("a", ""))]))));
    let at = |revision| op(RangeRequest { revision, ..range("a", "") });
    let leased = op(PutRequest { lease: 5, ..put("a", "1") });
    let cases = [
        (all([op(put("a", "1")), at(1)]), Ok(())),
        (all([op(put("a", "1")), at(2)]), Err(Refusal::Future)),
        (all([leased, at(2)]), Err(Refusal::LeaseNotFound)),
    ];
    for (request, expected) in cases {
        let command = txn(request);
        assert!(published.needs_precheck(&command));
        assert_eq!(published.precheck(&command), Ok(expected));
    }
}

#[test]
fn a_narrower_grant_for_a_repeated_key_of_a_large_role_is_in_doubt() {
    let mut world = secured_beside(7);
    let mut granted = |command: Command| -> Vec<ApplyRule> {
        let command = world.by("root", command);
        let applied = world.apply_unmarked(command).unwrap();
        assert!(applied.completions[0].result.is_ok());
        applied.doubts.iter().map(|doubt| doubt.rule).collect()
    };
    for end in ["d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o"] {
        assert!(granted(grant("a", end)).is_empty());
    }
    let mut reading = grant("a", "c");
    let request = reading.auth_role_grant_permission.as_mut().unwrap();
    request.perm.as_mut().unwrap().perm_type = Type::Read.into();
    assert_eq!(granted(reading), [ApplyRule::PermissionOrder]);
}
