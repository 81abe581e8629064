//! Tests that a divergence risk is reported for commands that etcd's patch releases apply
//! differently.

use alloc::vec::Vec;

use proto::ApplyRule;
use proto::authpb::permission::Type;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmType, PutRequest, RangeRequest};

use super::{mixed, mixed_with_auth, txn};
use crate::tests::alarms::alarm_command;
use crate::tests::users::{grant, put_command};
use crate::tests::world::{World, delete, op, put, range, txn_of};
use crate::{Command, Refusal};

/// Applies a command, asserts that it is refused just as in the precheck, and returns the rules for
/// which a divergence risk is reported.
fn risky_rules(world: &mut World, user: &str, command: Command) -> Vec<ApplyRule> {
    let command = world.as_user(user, command);
    assert!(world.published().needs_precheck(&command));
    let refusal = world.published().precheck(&command).unwrap().unwrap_err();
    let applied = world.apply_from_etcd(command).unwrap();
    assert_eq!(applied.completions[0].result, Err(refusal));
    assert!(
        applied.divergence_risks.iter().all(|risk| risk.index == applied.published.applied.index)
    );
    applied.divergence_risks.iter().map(|risk| risk.rule).collect()
}

#[test]
fn a_denied_transaction_is_a_risk_if_an_older_etcd_would_write() {
    let mut world = mixed_with_auth(5);
    let rule = [ApplyRule::PermissionsInTransactions];
    let nested = |one| txn(txn_of([op(txn_of([one]))]));
    assert_eq!(
        risky_rules(&mut world, "ann", nested(op(put("z", "1")))),
        [ApplyRule::NestedPermissions]
    );
    let with_prev_kv = PutRequest { prev_kv: true, ..put("a", "1") };
    assert_eq!(risky_rules(&mut world, "ann", nested(op(with_prev_kv.clone()))), rule);
    assert_eq!(risky_rules(&mut world, "ann", txn(txn_of([op(with_prev_kv)]))), rule);
    // Every release refuses the first command, and the other two would change nothing.
    assert!(risky_rules(&mut world, "ann", txn(txn_of([op(put("z", "1"))]))).is_empty());
    assert!(risky_rules(&mut world, "ann", nested(op(delete("z", "")))).is_empty());
    assert!(risky_rules(&mut world, "ann", nested(op(range("z", "")))).is_empty());
}

#[test]
fn granting_an_invalid_range_is_a_risk_if_the_role_exists() {
    assert_eq!(
        risky_rules(&mut mixed_with_auth(5), "root", grant("c", "a")),
        [ApplyRule::GrantedRanges]
    );
    assert!(risky_rules(&mut mixed(5), "root", grant("c", "a")).is_empty());
}

#[test]
fn nested_puts_and_denied_deletes_are_a_risk_during_an_alarm() {
    let mut world = mixed_with_auth(5);
    world.run(world.as_user("root", put_command(put("z", "1")))).unwrap();
    world.raise_alarm(AlarmType::Nospace);
    let nested = txn(txn_of([op(txn_of([op(put("a", "1"))]))]));
    assert_eq!(risky_rules(&mut world, "root", nested), [ApplyRule::NestedPutsNeedSpace]);
    assert!(risky_rules(&mut world, "root", txn(txn_of([op(put("a", "1"))]))).is_empty());
    let delete_command =
        |key| Command { delete_range: Some(delete(key, "")), ..Command::default() };
    assert_eq!(
        risky_rules(&mut world, "ann", delete_command("z")),
        [ApplyRule::PermissionsDuringAlarms]
    );
    assert!(risky_rules(&mut world, "ann", delete_command("y")).is_empty());
}

#[test]
fn an_alarm_is_a_risk_after_the_other_alarm_is_raised_or_cleared() {
    let rule = [ApplyRule::SeparateAlarms];
    let write = || put_command(put("a", "1"));
    let delete_command = || Command { delete_range: Some(delete("a", "")), ..Command::default() };
    for minor in [5, 6] {
        let mut world = mixed(minor);
        let expected = &rule[..usize::from(minor == 5)];
        world.run(write()).unwrap();
        world.raise_alarm(AlarmType::Corrupt);
        assert!(risky_rules(&mut world, "", delete_command()).is_empty());
        world.raise_alarm(AlarmType::Nospace);
        assert_eq!(risky_rules(&mut world, "", delete_command()), expected);
        assert!(risky_rules(&mut world, "", write()).is_empty());
        world.run(alarm_command(AlarmAction::Deactivate, 1, AlarmType::Corrupt)).unwrap();
        assert_eq!(risky_rules(&mut world, "", write()), expected);
        world.run(alarm_command(AlarmAction::Deactivate, 1, AlarmType::Nospace)).unwrap();
        world.raise_alarm(AlarmType::Nospace);
        assert!(risky_rules(&mut world, "", write()).is_empty());
    }
}

#[test]
fn the_precheck_refuses_what_etcd_3_7_refuses() {
    let world = mixed(5);
    let published = world.published();
    assert!(!published.needs_precheck(&put_command(put("a", "1"))));
    assert!(!published.needs_precheck(&txn(txn_of([op(put("a", "1")), op(range("a", ""))]))));
    let at = |revision| op(RangeRequest { revision, ..range("a", "") });
    let leased = op(PutRequest { lease: 5, ..put("a", "1") });
    let cases = [
        (txn_of([op(put("a", "1")), at(1)]), Ok(())),
        (txn_of([op(put("a", "1")), at(2)]), Err(Refusal::Future)),
        (txn_of([leased, at(2)]), Err(Refusal::LeaseNotFound)),
    ];
    for (request, expected) in cases {
        let command = txn(request);
        assert!(published.needs_precheck(&command));
        assert_eq!(published.precheck(&command), Ok(expected));
    }
}

#[test]
fn a_narrower_grant_for_a_repeated_key_in_a_large_role_is_a_risk() {
    let mut world = mixed_with_auth(7);
    let mut apply_grant = |command: Command| -> Vec<ApplyRule> {
        let command = world.as_user("root", command);
        let applied = world.apply_from_etcd(command).unwrap();
        assert!(applied.completions[0].result.is_ok());
        applied.divergence_risks.iter().map(|risk| risk.rule).collect()
    };
    for end in ["d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o"] {
        assert!(apply_grant(grant("a", end)).is_empty());
    }
    let mut read_only_grant = grant("a", "c");
    let request = read_only_grant.auth_role_grant_permission.as_mut().unwrap();
    request.perm.as_mut().unwrap().perm_type = Type::Read.into();
    assert_eq!(apply_grant(read_only_grant), [ApplyRule::PermissionOrder]);
}
