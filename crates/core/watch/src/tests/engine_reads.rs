//! Tests catch-up from a real keyspace, and the limits of one catch-up step.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use backend::{Backend, MemBackend, MemDisk};
use mvcc::EventKind::{Delete, Put};
use mvcc::{Changes, Group, Heads, Interval, KeyView};
use units::{LeaseId, Revision, Time};

use super::{STREAM, World, create, event, format_response};
use crate::{Body, Create, Effect, Event, Filters, PendingResponse, StreamItem};

/// Puts `a` in revision 2. Revision 3 puts `b` to `f` with 1 MiB each, which is too large for
/// memory, and deletes `a`. Revision 4 puts `c`.
fn keyspace(compacted: i64) -> KeyView {
    let engine = MemBackend::open(&MemDisk::new()).unwrap();
    let mut group = Group::new(&KeyView::open(engine.view()).unwrap(), Heads::new());
    for (keys, value_bytes) in [("a", 1), ("bcdef", 1 << 20), ("c", 1)] {
        for key in keys.bytes() {
            group.put(&vec![key].into(), &vec![0; value_bytes], LeaseId::NONE).unwrap();
        }
        if keys.len() > 1 {
            group.delete_range(&Interval::new("a".into(), "".into())).unwrap();
        }
        group.end();
    }
    group.compact(Revision(compacted)).unwrap();
    engine.write(group.finish().0).unwrap();
    KeyView::open(engine.view()).unwrap()
}

/// Lets new watchers catch up from `key_view`. Returns their responses after the creation.
fn catch_up_from(key_view: &KeyView, watchers: Vec<Create>) -> Vec<PendingResponse> {
    let mut world = World::new();
    world.handle(Event::Restored { revision: key_view.revision(), compacted: Revision(-1) });
    watchers.into_iter().for_each(|watcher| world.create(watcher));
    let mut responses = Vec::new();
    while world.hub.catch_up() {
        while let Some(effect) = world.hub.poll() {
            let event = match effect {
                Effect::Read(request) => Event::ReadDone {
                    token: request.token,
                    outcome: request.read(key_view).unwrap(),
                },
                Effect::Deliver { item, .. } => {
                    let cost = item.cost();
                    let StreamItem::Response(pending) = item else { panic!("{item:?}") };
                    responses.push(pending);
                    Event::Dequeued { stream: STREAM, cost }
                }
            };
            world.hub.handle(Time::ZERO, event);
        }
    }
    responses.sort_by_key(|pending| pending.response.id);
    responses
}

/// Formats each response with its events loaded, and marks those whose events were stored.
fn load_all(responses: &[PendingResponse], key_view: &KeyView) -> Vec<String> {
    let load = |pending: &PendingResponse| {
        let response = pending.load(key_view).unwrap().expect("the events are not compacted");
        assert_eq!(StreamItem::Response(pending.clone()).events(), response.events());
        let mark = if pending.stored.is_some() { "stored: " } else { "" };
        format!("{mark}{}", format_response(&response))
    };
    responses.iter().map(load).collect()
}

#[test]
fn a_revision_that_is_too_large_is_delivered_by_reference_to_each_of_its_watchers() {
    let no_puts = Create {
        filters: Filters { omits_puts: true, omits_deletes: false },
        ..create("a", "z", 3)
    };
    let watchers = vec![create("a", "z", 2), create("c", "e", 3), no_puts, create("c", "", 4)];
    let responses = catch_up_from(&keyspace(0), watchers);
    let expected = [
        "0 put a@2 (4)",
        "stored: 0 put b@3 put c@3 put d@3 put e@3 put f@3 delete a@3 (4)",
        "0 put c@4 (4)",
        "stored: 1 put c@3 put d@3 (4)",
        "1 put c@4 (4)",
        "stored: 2 delete a@3 (4)",
        "3 put c@4 (4)",
    ];
    assert_eq!(load_all(&responses, &keyspace(3)), expected);
    assert!(responses[1].load(&keyspace(4)).unwrap().is_none(), "the events are compacted");
}

#[test]
fn a_read_keeps_only_the_watched_keys_and_discovers_a_compaction() {
    let key_view = keyspace(3);
    let responses = catch_up_from(&key_view, vec![create("a", "", 2), create("a", "c", 3)]);
    let expected = ["0 compacted 3 (0)", "1 put b@3 delete a@3 (4)"];
    assert_eq!(load_all(&responses, &key_view), expected);
}

#[test]
fn a_catch_up_step_examines_a_limited_number_of_events() {
    let mut world = World::with_ring(usize::MAX);
    let events = [[("a", Put)].as_slice(), &[("other", Delete); 1_023]].concat();
    world.create(create("none", "", 0));
    (0..5).for_each(|_| world.write(&events));
    world.create(create("a", "", 2));
    world.take_responses();
    world.catch_up();
    assert_eq!(world.take_responses(), ["1 put a@2 put a@3 put a@4 put a@5 (6)", "1 put a@6 (6)"]);
}

#[test]
fn a_response_shares_a_revision_that_it_matches_by_half_and_costs_only_its_own_events() {
    let mut world = World::new();
    world.create(create("b", "d", 0));
    let events = ["a", "b", "c", "d"].map(|key| event(key, Put)).into();
    let changes = Arc::new(Changes { revision: Revision(2), events });
    world.hub.handle(Time::ZERO, Event::Changed { changes: vec![Arc::clone(&changes)] });
    let Some(Effect::Deliver { item, .. }) = world.hub.poll() else { panic!("no response") };
    assert_eq!((item.events(), item.cost()), (2, 256 + 2 * changes.events[0].memory()));
    let StreamItem::Response(pending) = item else { panic!("{item:?}") };
    let Body::Events(delivery) = pending.response.body else { panic!("no events") };
    assert!(Arc::ptr_eq(&delivery.revisions[0].changes, &changes));
}
