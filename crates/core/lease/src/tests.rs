//! Tests that the lessor behaves like etcd's.

mod failover;

use alloc::vec::Vec;
use core::time::Duration;

use units::{LeaseId, Time};

use crate::{
    Config, Effect, LeaseRecord, LeaseRefusal, Lessor, RemainingTtl, RenewalOutcome, TTL_MAX_S,
};

const CONFIG: Config = Config {
    ttl_min_s: 2,
    election_timeout: Duration::from_secs(1),
    retry: Duration::from_secs(7),
    checkpoint_every: None,
};

const CHECKPOINTING: Config = Config { checkpoint_every: Some(Duration::from_secs(300)), ..CONFIG };

fn at(millis: u64) -> Time {
    Time(Duration::from_millis(millis))
}

/// Creates a leader that has granted leases with these TTLs at time 0. The lease IDs start at 1.
fn leader(config: Config, ttls_s: &[i64]) -> Lessor {
    let mut lessor = Lessor::new(config);
    lessor.promote(at(0));
    for (id, ttl_s) in (1..).zip(ttls_s) {
        lessor.grant(at(0), LeaseId(id), *ttl_s).unwrap();
    }
    lessor
}

/// Advances time to `until`, firing each of the lessor's timeouts. Returns its effects with their
/// times.
fn run(lessor: &mut Lessor, until: Time) -> Vec<(Time, Effect)> {
    let mut effects = Vec::new();
    while let Some(deadline) = lessor.deadline().filter(|deadline| *deadline <= until) {
        lessor.handle_timeout(deadline);
        while let Some(effect) = lessor.poll() {
            effects.push((deadline, effect));
        }
    }
    effects
}

#[test]
fn a_small_ttl_is_raised_and_a_large_one_refused() {
    let mut lessor = leader(CONFIG, &[]);
    for ttl_s in [-5, 0, 1] {
        let record = lessor.grant(at(0), LeaseId(ttl_s), ttl_s).unwrap();
        assert_eq!(record, LeaseRecord { id: LeaseId(ttl_s), ttl_s: 2, remaining_s: 0 });
    }
    assert_eq!(lessor.grant(at(0), LeaseId(9), TTL_MAX_S).unwrap().ttl_s, TTL_MAX_S);
    assert_eq!(lessor.grant(at(0), LeaseId(10), TTL_MAX_S + 1), Err(LeaseRefusal::TtlTooLarge));
}

#[test]
fn a_lease_id_can_be_reused_only_after_its_revocation() {
    let mut lessor = leader(CONFIG, &[]);
    lessor.grant(at(0), LeaseId(-3), 10).unwrap();
    assert_eq!(lessor.grant(at(0), LeaseId(-3), 10), Err(LeaseRefusal::Exists));
    lessor.revoke(LeaseId(-3)).unwrap();
    assert_eq!(lessor.revoke(LeaseId(-3)), Err(LeaseRefusal::NotFound));
    lessor.grant(at(0), LeaseId(-3), 10).unwrap();
}

#[test]
fn a_lease_expires_at_its_ttl_and_the_revocation_is_retried() {
    let mut lessor = leader(CONFIG, &[]);
    lessor.grant(at(100), LeaseId(1), 5).unwrap();
    let expire = |millis| (at(millis), Effect::Expire([LeaseId(1)].to_vec()));
    assert_eq!(run(&mut lessor, at(13_000)), [expire(5_100), expire(12_100)]);
    lessor.revoke(LeaseId(1)).unwrap();
    assert_eq!(run(&mut lessor, at(60_000)), []);
}

#[test]
fn a_renewal_restores_the_full_ttl() {
    let mut lessor = leader(CONFIG, &[5]);
    assert_eq!(lessor.renew(at(4_999), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 5 });
    assert_eq!(run(&mut lessor, at(9_998)), []);
    assert_eq!(run(&mut lessor, at(9_999)).len(), 1);
}

#[test]
fn an_expired_lease_is_never_revived_by_the_same_leader() {
    let mut lessor = leader(CONFIG, &[5]);
    assert_eq!(lessor.renew(at(5_000), LeaseId(1)), RenewalOutcome::Expired);
    assert_eq!(lessor.renew(at(6_000), LeaseId(1)), RenewalOutcome::Expired);
    lessor.revoke(LeaseId(1)).unwrap();
    assert_eq!(lessor.renew(at(6_001), LeaseId(1)), RenewalOutcome::Unknown);
}

#[test]
fn a_late_keep_alive_moves_its_lease_ahead_of_a_backlog_once() {
    let mut lessor = leader(CONFIG, &[]);
    let late = LeaseId(3_000);
    for id in 1..=late.0 {
        lessor.grant(at(0), LeaseId(id), 5).unwrap();
    }
    let revoked = [5_000, 5_500, 6_000].map(|millis| {
        lessor.handle_timeout(at(millis));
        let Some(Effect::Expire(ids)) = lessor.poll() else { panic!("no lease expired") };
        assert_eq!(lessor.renew(at(millis + 1), late), RenewalOutcome::Expired);
        ids.contains(&late)
    });
    assert_eq!(revoked, [false, true, false]);
}

#[test]
fn a_lease_whose_deadline_passed_during_a_pause_can_be_renewed() {
    let mut lessor = leader(CONFIG, &[10, 10, 5]);
    assert_eq!(run(&mut lessor, at(6_000)).len(), 1, "the third lease expires before the pause");
    lessor.record_pause(at(6_000), at(15_000));
    assert_eq!(lessor.renew(at(15_100), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 10 });
    assert_eq!(lessor.renew(at(15_100), LeaseId(3)), RenewalOutcome::Expired);
    let expired = run(&mut lessor, at(20_000));
    let second = expired.iter().any(|(_, effect)| match effect {
        Effect::Expire(ids) => ids.contains(&LeaseId(2)),
        Effect::Checkpoint(_) => false,
    });
    assert!(second, "the second lease was not renewed, but did not expire: {expired:?}");
}

#[test]
fn a_pause_extends_the_previous_one_only_while_that_is_in_effect() {
    // The first pause is in effect until one election timeout after its end.
    for (second_start, outcome) in
        [(7_999, RenewalOutcome::Renewed { ttl_s: 5 }), (8_000, RenewalOutcome::Expired)]
    {
        let mut lessor = leader(CONFIG, &[5]);
        lessor.record_pause(at(4_000), at(7_000));
        lessor.record_pause(at(second_start), at(9_000));
        assert_eq!(lessor.renew(at(9_100), LeaseId(1)), outcome);
    }
}

#[test]
fn only_the_leader_renews_and_expires() {
    let mut lessor = Lessor::new(CONFIG);
    lessor.grant(at(0), LeaseId(1), 5).unwrap();
    assert_eq!(lessor.renew(at(1), LeaseId(1)), RenewalOutcome::NotPrimary);
    assert_eq!(lessor.deadline(), None);
    lessor.promote(at(100_000));
    assert_eq!(lessor.deadline(), Some(at(107_000)), "whole TTL and two election timeouts");
    lessor.demote();
    assert_eq!(lessor.deadline(), None);
}

#[test]
fn a_new_leader_resumes_from_the_checkpoint() {
    let mut lessor = Lessor::new(CONFIG);
    lessor.restore(LeaseRecord { id: LeaseId(1), ttl_s: 100, remaining_s: 40 });
    lessor.promote(at(0));
    assert_eq!(
        lessor.remaining(at(0), LeaseId(1)),
        Some(RemainingTtl { remaining_s: 40, ttl_s: 100 })
    );
    assert_eq!(lessor.renew(at(1), LeaseId(1)), RenewalOutcome::NeedsCheckpoint);
    lessor.checkpoint(at(1), LeaseId(1), 0).unwrap();
    assert_eq!(lessor.renew(at(1), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 100 });
}

#[test]
fn a_promotion_spreads_deadlines_to_fit_the_expiry_rate_limit() {
    let mut lessor = Lessor::new(CONFIG);
    for id in 1..=3_000 {
        lessor.restore(LeaseRecord { id: LeaseId(id), ttl_s: 10, remaining_s: 0 });
    }
    lessor.promote(at(0));
    let mut expired: Vec<u128> = Vec::new();
    for (time, effect) in run(&mut lessor, at(18_000)) {
        let Effect::Expire(ids) = effect else { panic!("nothing is checkpointed here") };
        expired.extend(ids.iter().map(|_| time.0.as_millis()));
    }
    assert_eq!(expired.len(), 3_000);
    assert!(expired.iter().all(|time| *time >= 12_000));
    assert!(*expired.last().unwrap() <= 16_000);
}

#[test]
fn a_mass_expiry_is_rate_limited() {
    let mut lessor = leader(CONFIG, &[5; 1_200]);
    let rounds: Vec<(Time, usize)> = run(&mut lessor, at(7_000))
        .into_iter()
        .map(|(time, effect)| match effect {
            Effect::Expire(ids) => (time, ids.len()),
            Effect::Checkpoint(_) => panic!("nothing is checkpointed here"),
        })
        .collect();
    assert_eq!(rounds, [(at(5_000), 500), (at(5_500), 500), (at(6_000), 200)]);
}

/// Like [`run`], but applies each checkpoint immediately. Returns the checkpoints, and panics if a
/// lease expires.
fn run_checkpoints(lessor: &mut Lessor, until: Time) -> Vec<(Time, i64, i64)> {
    let mut checkpoints = Vec::new();
    while let Some(deadline) = lessor.deadline().filter(|deadline| *deadline <= until) {
        lessor.handle_timeout(deadline);
        while let Some(effect) = lessor.poll() {
            let Effect::Checkpoint(remaining) = effect else { panic!("nothing expires here") };
            for (id, remaining_s) in remaining {
                checkpoints.push((deadline, id.0, remaining_s));
                lessor.checkpoint(deadline, id, remaining_s).unwrap();
            }
        }
    }
    checkpoints
}

#[test]
fn a_lease_is_checkpointed_as_long_as_more_than_the_interval_is_left() {
    let mut lessor = leader(CHECKPOINTING, &[1_000, 301]);
    lessor.grant(at(500), LeaseId(3), 650).unwrap();
    let actual = run_checkpoints(&mut lessor, at(300_999));
    assert_eq!(actual, [(at(300_000), 1, 700), (at(300_000), 2, 1), (at(300_500), 3, 350)]);
    lessor.revoke(LeaseId(2)).unwrap();
    let actual = run_checkpoints(&mut lessor, at(650_000));
    assert_eq!(actual, [(at(600_000), 1, 400), (at(600_500), 3, 50)]);
    lessor.revoke(LeaseId(3)).unwrap();
    assert_eq!(run_checkpoints(&mut lessor, at(999_999)), [(at(900_000), 1, 100)]);
}

#[test]
fn short_leases_are_never_checkpointed() {
    let mut lessor = leader(CHECKPOINTING, &[300]);
    for second in 0..1_000 {
        let now = at(second * 1_000);
        assert_eq!(lessor.renew(now, LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 300 });
        assert_eq!(run_checkpoints(&mut lessor, now), []);
    }
}

#[test]
fn a_renewed_lease_is_still_checkpointed_periodically() {
    let mut lessor = leader(CHECKPOINTING, &[1_000]);
    // At 300 s the full TTL is left, so there is no checkpoint.
    assert_eq!(lessor.renew(at(300_000), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 1_000 });
    assert_eq!(run_checkpoints(&mut lessor, at(600_000)), [(at(600_000), 1, 700)]);
    assert_eq!(lessor.renew(at(600_001), LeaseId(1)), RenewalOutcome::NeedsCheckpoint);
    lessor.checkpoint(at(600_002), LeaseId(1), 0).unwrap();
    assert_eq!(lessor.renew(at(600_003), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 1_000 });
    assert_eq!(run_checkpoints(&mut lessor, at(900_002)), [(at(900_002), 1, 701)]);
}

#[test]
fn a_lost_checkpoint_is_followed_by_the_next_one() {
    let mut lessor = leader(CHECKPOINTING, &[1_000]);
    let emitted =
        |millis, remaining| (at(millis), Effect::Checkpoint([(LeaseId(1), remaining)].to_vec()));
    assert_eq!(run(&mut lessor, at(600_000)), [emitted(300_000, 700), emitted(600_000, 400)]);
}

#[test]
fn checkpoints_are_batched_into_bounded_commands() {
    let mut lessor = leader(CHECKPOINTING, &[1_000; 2_500]);
    let counts: Vec<usize> = run(&mut lessor, at(300_000))
        .into_iter()
        .map(|(_, effect)| match effect {
            Effect::Checkpoint(remaining) => remaining.len(),
            Effect::Expire(_) => panic!("nothing expires here"),
        })
        .collect();
    assert_eq!(counts, [1_000, 1_000, 500]);
}

#[test]
fn a_new_leader_continues_the_checkpoints_of_the_last_one() {
    let mut lessor = leader(CHECKPOINTING, &[1_000]);
    lessor.demote();
    assert_eq!(run_checkpoints(&mut lessor, at(300_000)), []);
    lessor.checkpoint(at(300_000), LeaseId(1), 700).unwrap();
    lessor.promote(at(400_000));
    assert_eq!(
        run_checkpoints(&mut lessor, at(1_000_000)),
        [(at(700_000), 1, 400), (at(1_000_000), 1, 100)]
    );
}

#[test]
fn time_left_is_rounded_down_and_goes_below_zero() {
    let lessor = leader(CONFIG, &[5]);
    let remaining = |millis| lessor.remaining(at(millis), LeaseId(1)).unwrap().remaining_s;
    assert_eq!(
        [remaining(0), remaining(1), remaining(4_999), remaining(5_000), remaining(5_001)],
        [5, 4, 0, 0, -1]
    );
    assert_eq!(lessor.remaining(at(0), LeaseId(2)), None);
}

#[test]
fn leases_are_listed_in_order_of_remaining_time() {
    let lessor = leader(CONFIG, &[30, 10, 20]);
    assert_eq!(lessor.ids(), [LeaseId(2), LeaseId(3), LeaseId(1)]);
}
