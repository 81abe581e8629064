//! Tests of which connections keep, get and lose a slot.

use budget::{Memory, Reclaimer};
use hyper::Version;

use super::*;
use crate::ClientInfo;
use crate::requests::{RequestLimiter, RequestPermit};

const SLOTS: usize = 4;

struct TestConnection {
    guard: SlotGuard,
    holder: Holder,
    request: Option<RequestPermit>,
}

impl TestConnection {
    fn has_slot(&self) -> bool {
        self.guard.0.0.lock().settled.contains_key(&self.guard.1)
    }
}

/// Opens a connection with one request in flight. An empty `user` has no credentials.
fn connect(slots: &ConnectionSlots, user: &str) -> Option<TestConnection> {
    let load = RequestLimiter::new(usize::MAX).new_connection();
    let holder = Reclaimer::new(Memory::new(512 << 20)).holder();
    let (guard, _) = slots.admit(&load, &holder)?;
    load.set_client(&ClientInfo::default());
    load.note_request(Version::HTTP_2);
    if !user.is_empty() {
        holder.set_user(&user.into());
    }
    Some(TestConnection { guard, holder, request: Some(load.start_request()) })
}

fn filled_by(user: &str, count: usize) -> (ConnectionSlots, Vec<TestConnection>) {
    let slots = ConnectionSlots::new(SLOTS, usize::MAX);
    let connections = (0..count).map(|_| connect(&slots, user).unwrap()).collect();
    (slots, connections)
}

fn reassign_after(slots: &ConnectionSlots, delay: Duration) {
    slots.0.lock().reassign(Instant::now() + delay);
}

#[test]
fn a_client_gives_up_its_newest_connections_down_to_an_equal_share() {
    let (slots, greedy) = filled_by("greedy", SLOTS);
    let others = [(); 3].map(|()| connect(&slots, "other").unwrap());
    reassign_after(&slots, Duration::ZERO);
    assert!(greedy.iter().map(TestConnection::has_slot).eq([true, true, false, false]));
    assert_eq!(others.each_ref().map(TestConnection::has_slot), [true, true, false]);
    assert!(!greedy[3].holder.is_evicted(), "its requests may still finish");
    reassign_after(&slots, OVERFLOW_GRACE);
    assert!(greedy[3].holder.is_evicted() && !others[2].holder.is_evicted());
    reassign_after(&slots, 2 * OVERFLOW_GRACE);
    assert!(others[2].holder.is_evicted() && !others[1].holder.is_evicted());
}

#[test]
fn neither_the_same_user_nor_an_anonymous_client_displaces_a_busy_connection() {
    let (slots, mut established) = filled_by("app", SLOTS);
    let newcomers = ["", "app"].map(|user| connect(&slots, user).unwrap());
    reassign_after(&slots, Duration::ZERO);
    assert!(established.iter().all(TestConnection::has_slot));
    established[0].request = None;
    established.pop();
    reassign_after(&slots, Duration::ZERO);
    assert!(newcomers.iter().all(TestConnection::has_slot) && !established[0].has_slot());
}

#[tokio::test(start_paused = true)]
async fn a_new_connection_replaces_an_idle_or_old_overflow_connection() {
    let (slots, mut greedy) = filled_by("greedy", SLOTS + OVERFLOW_MAX);
    assert!(connect(&slots, "root").is_none());
    greedy[SLOTS + 1].request = None;
    let _first = connect(&slots, "root").unwrap();
    assert!(greedy[SLOTS + 1].holder.is_evicted() && !greedy[SLOTS].holder.is_evicted());
    tokio::time::advance(REPLACEABLE_AGE).await;
    let _second = connect(&slots, "root").unwrap();
    assert!(greedy[SLOTS].holder.is_evicted());
}
