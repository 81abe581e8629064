//! Tests consensus over a journal under random faults, none of which loses an acknowledged write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::Consensus;
use fastrand::Rng;
use journal::Mishap;
use units::{Index, NodeId, Term};

use crate::world::World;

const JOURNAL_FAULTS: [Mishap; 6] = [
    Mishap::AnswerLost,
    Mishap::HeldBack,
    Mishap::NotDurable,
    Mishap::RequestLost,
    Mishap::Twice,
    Mishap::Unreachable,
];

fn inject_random_fault(world: &mut World, random: &mut Rng, step: u64) {
    let ids = world.ids();
    let id = ids[random.usize(..ids.len())];
    let other = ids[random.usize(..ids.len())];
    match random.u8(..12) {
        0..=3 => {
            let mishap = JOURNAL_FAULTS[random.usize(..JOURNAL_FAULTS.len())];
            let target = world.leader().filter(|_| random.bool()).unwrap_or(id);
            world.member(target).mishaps.push_back(mishap);
        }
        4 => world.journal.fail_over(),
        5 if world.journal.held() > 0 => _ = world.journal.release(0),
        6 => _ = world.broken_links.insert((id, other)),
        7 => world.broken_links.clear(),
        8 => _ = world.with_machine(id, |machine, now| machine.forget_leader(now)),
        9 => _ = world.with_machine(id, |machine, now| machine.transfer(now, NodeId(other))),
        10 => world.trim(id),
        11 if random.u8(..4) == 0 => {
            let former = world.kill(id);
            if random.bool() { world.restart(100 + step, &former) } else { world.start(100 + step) }
        }
        _ => {}
    }
}

#[test]
fn members_agree_and_reads_are_current_under_random_faults() {
    for seed in 0..40 {
        let mut world = World::with_leader(3);
        let mut random = Rng::with_seed(seed);
        world.latency = Duration::from_millis(10 * random.u64(..3));
        let mut applied_at_request = BTreeMap::new();
        let mut terms = BTreeMap::new();
        for step in 0..300 {
            inject_random_fault(&mut world, &mut random, step);
            let id = world.ids()[random.usize(..3)];
            // A member without a leader rejects both requests.
            _ = world.propose(id, &step.to_string());
            _ = world.read(id, step);
            applied_at_request
                .insert(step, world.history.keys().next_back().copied().unwrap_or(Index(0)));
            world.run(10 * random.u64(..10));
            for id in world.ids() {
                let member = world.member(id);
                assert_eq!(member.loss, None, "seed {seed}");
                for (ticket, index) in std::mem::take(&mut member.reads) {
                    assert!(
                        index.is_none_or(|index| index >= applied_at_request[&ticket]),
                        "seed {seed}"
                    );
                }
                let term = member.machine.leadership().term;
                assert!(terms.insert(id, term).unwrap_or(Term(0)) <= term, "seed {seed}");
            }
        }
        world.broken_links.clear();
        world.ids().into_iter().for_each(|id| world.member(id).mishaps.clear());
        world.run(6000);
        world.assert_led_by(world.leader().expect("the faults have ended"));
        let commands = world.commands();
        let distinct: BTreeSet<_> = commands.iter().collect();
        assert!(!commands.is_empty() && distinct.len() == commands.len(), "seed {seed}");
    }
}
