//! Tests of lease expiry across leader changes, and of the ordering between renewals and
//! checkpoints, which record a lease's remaining time in the log.

use alloc::vec::Vec;

use units::{LeaseId, Time};

use super::{CHECKPOINTING, CONFIG, at, leader, run, run_checkpoints};
use crate::{Effect, LeaseRecord, Lessor, RenewalOutcome};

const ID: LeaseId = LeaseId(1);

/// Lets the lessor win an election.
fn elect(lessor: &mut Lessor, now: Time) {
    lessor.begin_term(now);
    lessor.promote(now);
    lessor.checkpoint_inherited(now);
}

/// Creates a lessor that has restored one lease at startup.
fn with_stored_lease(ttl_s: i64, remaining_s: i64) -> Lessor {
    let mut lessor = Lessor::new(CONFIG);
    lessor.restore(LeaseRecord { id: ID, ttl_s, remaining_s });
    lessor
}

/// Creates a leader that has emitted a checkpoint at 1 s, for a lease of 10 s.
fn with_emitted_checkpoint() -> Lessor {
    let mut lessor = with_stored_lease(10, 0);
    elect(&mut lessor, at(0));
    assert_eq!(run(&mut lessor, at(1_000)), [emitted(1_000, 11)]);
    lessor
}

fn emitted(millis: u64, remaining_s: i64) -> (Time, Effect) {
    (at(millis), Effect::Checkpoint([(ID, remaining_s)].to_vec()))
}

/// Advances time to `until`, applying checkpoints immediately. Returns the time at which a lease
/// expires, if one does.
fn run_until_expiry(lessor: &mut Lessor, until: Time) -> Option<Time> {
    while let Some(now) = lessor.deadline().filter(|deadline| *deadline <= until) {
        lessor.handle_timeout(now);
        while let Some(effect) = lessor.poll() {
            let Effect::Checkpoint(checkpoints) = effect else { return Some(now) };
            for (id, remaining_s) in checkpoints {
                lessor.checkpoint(now, id, remaining_s).unwrap();
            }
        }
    }
    None
}

#[test]
fn an_abandoned_lease_expires_despite_frequent_leader_changes() {
    for restarts in [false, true] {
        let mut lessor = with_stored_lease(10, 0);
        let end = (0..100).find_map(|term| {
            if restarts {
                lessor = with_stored_lease(10, lessor.record(ID).unwrap().remaining_s);
            }
            elect(&mut lessor, at(term * 1_500));
            run_until_expiry(&mut lessor, at(term * 1_500 + 1_499))
        });
        // The lease starts with 12 s (its TTL plus the grace period), and each term deducts one
        // second.
        assert_eq!(end, Some(at(11 * 1_500 + 1_000)));
    }
}

#[test]
fn an_abandoned_lease_expires_although_slow_elections_make_terms_look_long() {
    let mut lessor = with_stored_lease(2, 0);
    lessor.begin_term(at(0));
    let end = (1..100).find_map(|term| {
        elect(&mut lessor, at(term * 5_000));
        run_until_expiry(&mut lessor, at(term * 5_000 + 3_500))
    });
    assert_eq!(end, Some(at(12_000)));
}

/// Elects a new leader every `term_ms`, while 2,000 leases are renewed and one with a higher ID is
/// not. Returns the time at which a lease expires.
fn expiry_among_live_leases(term_ms: u64) -> Option<Time> {
    const LIVE: i64 = 2_000;
    let mut lessor = Lessor::new(CONFIG);
    for id in 1..=LIVE + 1 {
        lessor.restore(LeaseRecord { id: LeaseId(id), ttl_s: 10, remaining_s: 0 });
    }
    lessor.begin_term(at(0));
    (1..20_u64).find_map(|term| {
        let term_start = term * term_ms;
        let end = (term + 1) * term_ms;
        elect(&mut lessor, at(term_start));
        (term_start..end).step_by(5_000).find_map(|now| {
            for id in 1..=LIVE {
                assert_eq!(
                    lessor.renew(at(now), LeaseId(id)),
                    RenewalOutcome::Renewed { ttl_s: 10 }
                );
            }
            run_until_expiry(&mut lessor, at(end.min(now + 5_000) - 1))
        })
    })
}

#[test]
fn an_abandoned_lease_among_many_live_ones_expires_despite_short_terms() {
    // The first leader spreads the abandoned lease's deadline to 14 s, and each term deducts one
    // second.
    assert_eq!(expiry_among_live_leases(1_500), Some(at(14 * 1_500 + 1_000)));
}

#[test]
fn an_abandoned_lease_expires_although_spreading_delays_it_past_the_term() {
    // The first term's last checkpoint is at 8 s, which leaves 6 s.
    assert_eq!(expiry_among_live_leases(14_000), Some(at(2 * 14_000 + 6_000)));
}

#[test]
fn a_live_lease_outlasts_any_number_of_leaders() {
    let mut lessor = with_stored_lease(5, 0);
    for term in 0..100 {
        let term_start = term * 1_500;
        elect(&mut lessor, at(term_start));
        assert_eq!(run_until_expiry(&mut lessor, at(term_start + 1_200)), None);
        if term % 3 == 2 {
            assert_eq!(lessor.renew(at(term_start + 1_200), ID), RenewalOutcome::NeedsCheckpoint);
            assert_eq!(run_until_expiry(&mut lessor, at(term_start + 1_200)), None);
            assert_eq!(
                lessor.renew(at(term_start + 1_200), ID),
                RenewalOutcome::Renewed { ttl_s: 5 }
            );
        }
        assert_eq!(run_until_expiry(&mut lessor, at(term_start + 1_499)), None);
    }
}

#[test]
fn the_time_between_checkpoints_doubles() {
    let mut lessor = with_stored_lease(20, 0);
    elect(&mut lessor, at(0));
    let expected = [1, 2, 4, 8, 16].map(|s: u8| (at(u64::from(s) * 1_000), 1, 22 - i64::from(s)));
    assert_eq!(run_checkpoints(&mut lessor, at(21_999)), expected);
}

#[test]
fn a_long_lease_is_checkpointed_in_every_third_round() {
    let mut lessor = with_stored_lease(3_600, 0);
    elect(&mut lessor, at(0));
    let expected =
        [1, 8, 64, 512].map(|s: u16| (at(u64::from(s) * 1_000), 1, 3_602 - i64::from(s)));
    assert_eq!(run_checkpoints(&mut lessor, at(3_601_999)), expected);
}

#[test]
fn checkpoint_batches_are_spread_out_and_finish_before_the_next_round() {
    for (commands, step_ms) in [(3_u32, 100_u64), (20, 50)] {
        let mut lessor = Lessor::new(CONFIG);
        for id in 1..=i64::from(commands) * 1_000 {
            lessor.restore(LeaseRecord { id: LeaseId(id), ttl_s: 60, remaining_s: 0 });
        }
        elect(&mut lessor, at(0));
        let times: Vec<Time> = run(&mut lessor, at(2_000)).iter().map(|(time, _)| *time).collect();
        let first_round = (0..u64::from(commands)).map(|number| at(1_000 + number * step_ms));
        let expected: Vec<Time> = first_round.chain([at(2_000)]).collect();
        assert_eq!(times, expected);
    }
}

#[test]
fn one_failover_after_a_long_term_writes_nothing() {
    let mut lessor = with_stored_lease(10, 0);
    lessor.begin_term(at(0));
    elect(&mut lessor, at(14_000));
    assert_eq!(run(&mut lessor, at(26_000)), [(at(26_000), Effect::Expire([ID].to_vec()))]);
}

#[test]
fn a_lease_with_a_checkpoint_is_checkpointed_after_a_long_term_too() {
    let mut lessor = with_stored_lease(10, 6);
    lessor.begin_term(at(0));
    elect(&mut lessor, at(60_000));
    assert_eq!(run(&mut lessor, at(61_000)), [emitted(61_000, 5)]);
}

#[test]
fn a_renewed_lease_gets_no_checkpoint_and_outlasts_renewals_of_the_former_leader() {
    let mut lessor = with_stored_lease(10, 0);
    elect(&mut lessor, at(0));
    assert_eq!(lessor.renew(at(100), ID), RenewalOutcome::Renewed { ttl_s: 10 });
    assert_eq!(lessor.remaining(at(100), ID).unwrap().remaining_s, 10);
    assert_eq!(run(&mut lessor, at(12_000)), [(at(12_000), Effect::Expire([ID].to_vec()))]);
}

#[test]
fn a_renewal_waits_for_the_removal_of_an_emitted_checkpoint() {
    let mut lessor = with_emitted_checkpoint();
    assert_eq!(lessor.renew(at(1_001), ID), RenewalOutcome::NeedsCheckpoint);
    assert_eq!(lessor.renew(at(1_002), ID), RenewalOutcome::NeedsCheckpoint);
    assert_eq!(run(&mut lessor, at(1_100)), [emitted(1_001, 0)]);
    lessor.checkpoint(at(1_100), ID, 11).unwrap();
    assert_eq!(lessor.renew(at(1_100), ID), RenewalOutcome::NeedsCheckpoint);
    lessor.checkpoint(at(1_200), ID, 0).unwrap();
    assert_eq!(lessor.renew(at(1_200), ID), RenewalOutcome::Renewed { ttl_s: 10 });
    assert_eq!(run(&mut lessor, at(11_999)), []);
}

#[test]
fn lost_commands_do_not_block_renewals() {
    let mut lessor = with_emitted_checkpoint();
    assert_eq!(lessor.renew(at(1_500), ID), RenewalOutcome::NeedsCheckpoint);
    assert_eq!(run(&mut lessor, at(2_500)), [emitted(1_500, 0), emitted(2_500, 0)]);
    lessor.checkpoint(at(2_600), ID, 0).unwrap();
    assert_eq!(lessor.renew(at(2_600), ID), RenewalOutcome::Renewed { ttl_s: 10 });
}

#[test]
fn keep_alives_preserve_a_lease_while_a_full_disk_refuses_the_removal() {
    let mut lessor = with_stored_lease(10, 1);
    elect(&mut lessor, at(0));
    for now in (0..60_000).step_by(5_000) {
        assert_eq!(lessor.renew(at(now), ID), RenewalOutcome::NeedsCheckpoint);
        let effects = run(&mut lessor, at(now + 4_999));
        assert!(effects.iter().all(|(_, effect)| matches!(effect, Effect::Checkpoint(_))));
    }
    assert_eq!(run(&mut lessor, at(60_000)), [emitted(60_000, 0)]);
    lessor.checkpoint(at(60_000), ID, 0).unwrap();
    assert_eq!(lessor.renew(at(60_000), ID), RenewalOutcome::Renewed { ttl_s: 10 });
}

#[test]
fn a_lease_does_not_expire_while_a_timely_keep_alive_waits() {
    let mut lessor = with_stored_lease(10, 1);
    elect(&mut lessor, at(0));
    assert_eq!(lessor.renew(at(999), ID), RenewalOutcome::NeedsCheckpoint);
    assert_eq!(run(&mut lessor, at(1_500)), [emitted(999, 0)]);
    lessor.checkpoint(at(1_500), ID, 0).unwrap();
    assert_eq!(lessor.renew(at(1_500), ID), RenewalOutcome::Renewed { ttl_s: 10 });
}

#[test]
fn no_checkpoint_is_emitted_while_a_removal_may_be_in_flight() {
    let mut lessor = leader(CHECKPOINTING, &[1_000]);
    assert_eq!(run_checkpoints(&mut lessor, at(300_000)), [(at(300_000), 1, 700)]);
    assert_eq!(lessor.renew(at(301_000), ID), RenewalOutcome::NeedsCheckpoint);
    assert_eq!(run(&mut lessor, at(302_000)), [emitted(301_000, 0), emitted(302_000, 0)]);
    lessor.checkpoint(at(302_000), ID, 0).unwrap();
    assert_eq!(run(&mut lessor, at(700_000)), []);
    lessor.checkpoint(at(700_000), ID, 0).unwrap();
    assert_eq!(run(&mut lessor, at(1_000_000)), [emitted(1_000_000, 301)]);
}

#[test]
fn the_checkpoint_of_a_revoked_lease_is_removed_from_a_new_one_with_its_id() {
    let mut lessor = with_emitted_checkpoint();
    lessor.revoke(ID).unwrap();
    lessor.grant(at(1_001), ID, 60).unwrap();
    assert_eq!(run(&mut lessor, at(1_001)), [emitted(1_001, 0)]);
    assert_eq!(lessor.renew(at(1_002), ID), RenewalOutcome::NeedsCheckpoint);
}

#[test]
fn an_in_flight_checkpoint_carries_over_to_a_new_lessor_but_not_a_new_term() {
    let mut previous = with_emitted_checkpoint();
    let mut lessor = with_stored_lease(10, 0);
    elect(&mut lessor, at(1_001));
    lessor.continue_term_of(&previous);
    assert_eq!(lessor.renew(at(1_002), ID), RenewalOutcome::NeedsCheckpoint);
    elect(&mut previous, at(1_001));
    assert_eq!(previous.renew(at(1_002), ID), RenewalOutcome::Renewed { ttl_s: 10 });
}

#[test]
fn many_checkpoints_and_removals_share_commands_and_delay_no_expiry() {
    let mut lessor = Lessor::new(CONFIG);
    for id in 1..=100_000 {
        let remaining_s = if id % 1_000 == 0 { 1 } else { 0 };
        lessor.restore(LeaseRecord { id: LeaseId(id), ttl_s: 600, remaining_s });
    }
    elect(&mut lessor, at(0));
    let mut expired = 0;
    let mut checkpointed = 0;
    for (_, effect) in run(&mut lessor, at(1_990)) {
        match effect {
            Effect::Checkpoint(checkpoints) => {
                assert!(checkpoints.len() <= 1_000);
                checkpointed += checkpoints.len();
            }
            Effect::Expire(ids) => expired += ids.len(),
        }
    }
    assert_eq!((expired, checkpointed), (100, 99_900));
    for id in (1..=1_500).filter(|id| *id != 1_000) {
        assert_eq!(lessor.renew(at(1_995), LeaseId(id)), RenewalOutcome::NeedsCheckpoint);
    }
    let removals: Vec<usize> = run(&mut lessor, at(1_995))
        .into_iter()
        .map(|(_, effect)| match effect {
            Effect::Checkpoint(checkpoints) => checkpoints.len(),
            Effect::Expire(_) => panic!("nothing expires here"),
        })
        .collect();
    assert_eq!(removals, [1_000, 499]);
}
