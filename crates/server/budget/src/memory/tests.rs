//! Tests for grants, reserves and the wait queue.

use futures_util::FutureExt;

use super::*;

const MIB: usize = 1 << 20;

/// Returns a budget with no memory left for large grants, and the grant that fills it.
fn full_budget() -> (Memory, Grant) {
    let memory = Memory::new(512 << 20);
    let all = memory.try_take(Purpose::Sorting, memory.largest_grant()).expect("it is unused");
    (memory, all)
}

#[test]
fn large_grants_and_charges_do_not_use_the_reserves() {
    let (memory, all) = full_budget();
    let charged = memory.charge(Purpose::Answer, 500 * MIB);
    assert!(memory.is_tight());
    assert!(memory.try_take(Purpose::Answer, SMALL_BYTES_MAX + 1).is_err());
    assert!(memory.try_take_unreserved(Purpose::Answer, 1).is_err());
    let small = std::iter::from_fn(|| memory.try_take(Purpose::Answer, SMALL_BYTES_MAX).ok());
    let small: Vec<_> = small.collect();
    assert_eq!(small.len(), memory.0.reserve() / SMALL_BYTES_MAX);
    assert!(memory.take_for_queued(Purpose::Request, MIB).is_ok());
    drop((all, charged, small));
    assert!(!memory.is_tight());
}

#[test]
fn grants_return_all_their_bytes() {
    let memory = Memory::new(512 << 20);
    let mut grant = Grant::default();
    grant.merge(memory.try_take(Purpose::Answer, 100).unwrap());
    grant.merge(memory.charge(Purpose::View, MIB));
    assert_eq!((memory.used(Purpose::Answer), memory.used(Purpose::View)), (MIB + 100, 0));
    assert_eq!(
        memory.0.pools[GrantPool::Small as usize].load(Relaxed),
        0,
        "it has left the reserve"
    );
    grant.shrink_to(2 * MIB);
    grant.shrink_to(7);
    assert_eq!((grant.bytes(), memory.used(Purpose::Answer)), (7, 7));
    drop(grant);
    assert!(memory.0.pools.iter().chain(&memory.0.purposes).all(|used| used.load(Relaxed) == 0));
}

#[tokio::test(start_paused = true)]
async fn the_smallest_waiter_is_served_first_and_the_others_time_out() {
    let (memory, mut all) = full_budget();
    let mut large = Box::pin(memory.take(Purpose::Sorting, 50 * MIB));
    let mut smaller = Box::pin(memory.take(Purpose::Request, MIB));
    assert!((&mut large).now_or_never().is_none() && (&mut smaller).now_or_never().is_none());
    all.shrink_to(all.bytes() - 2 * MIB);
    assert_eq!(smaller.now_or_never().expect("it is served").unwrap().bytes(), MIB);
    let text = large.await.expect_err("there is no room").to_string();
    assert!(text.starts_with("etcdserver: ") && text.contains("sorting"), "{text}");
    assert!(text.contains("--memory-limit is 536870912"), "{text}");
    assert_eq!((memory.waiting(), memory.refusals(Purpose::Sorting)), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_canceled_waiter_leaks_no_memory() {
    let (memory, all) = full_budget();
    assert!(memory.take(Purpose::Request, MIB).now_or_never().is_none());
    assert_eq!(memory.waiting(), 0);
    let mut served = Box::pin(memory.take(Purpose::Request, MIB));
    assert!((&mut served).now_or_never().is_none());
    drop((all, served));
    assert_eq!(memory.used(Purpose::Request), 0);
}

#[test]
fn a_grant_that_can_never_fit_is_refused_at_once() {
    let memory = Memory::new(512 << 20);
    assert!(memory.take(Purpose::Answer, usize::MAX).now_or_never().unwrap().is_err());
    assert!(!memory.was_short(), "no connection is closed for it");
}

#[test]
fn unreserved_grants_are_capped_at_half_of_the_largest_grant() {
    let memory = Memory::new(512 << 20);
    let greedy = std::iter::from_fn(|| memory.try_take_unreserved(Purpose::Request, MIB).ok());
    let greedy: Vec<_> = greedy.collect();
    assert_eq!(greedy.len(), memory.largest_grant() / 2 / MIB);
    assert!(memory.try_take(Purpose::Answer, 32 * MIB).is_ok());
    assert!(!memory.was_short(), "no connection is closed for a mere attempt");
}

#[tokio::test(start_paused = true)]
async fn waiting_for_the_unreserved_cap_does_not_make_memory_tight() {
    let memory = Memory::new(512 << 20);
    let _share = memory.try_take_unreserved(Purpose::Request, memory.largest_grant() / 2).unwrap();
    let mut capped = Box::pin(memory.take_unreserved(Purpose::Request, MIB));
    assert!((&mut capped).now_or_never().is_none());
    assert!(!memory.is_tight());
    assert!(capped.await.is_err());
    assert!(!memory.was_short() && memory.was_capped());
    let _rest = memory.charge(Purpose::Answer, memory.largest_grant() / 2);
    assert!(memory.take_unreserved(Purpose::Request, MIB).await.is_err());
    assert!(memory.was_short());
}

#[test]
fn connections_watchers_and_leases_leave_an_eighth_for_large_grants() {
    let memory = Memory::new(256 << 20);
    let work = memory.shares().work;
    let eighth = memory.shares().work / 8;
    let _long_lived = LONG_LIVED.map(|purpose| memory.charge(purpose, work / 3));
    assert!(memory.is_tight());
    assert!(memory.try_take_unreserved(Purpose::Request, eighth).is_ok());
    let _request = memory.try_take(Purpose::Request, eighth).expect("it has room");
    assert!(memory.try_take(Purpose::Request, MIB).is_err());
}
