//! Tests of the order in which requests leave the fair queue.

use alloc::string::String;

use super::{ACCOUNTS_MIN, ClientFlow, FairQueue};

fn fill(queue: &mut FairQueue<char>, flow: ClientFlow, name: char, requests: usize) {
    for _ in 0..requests {
        queue.push(flow, 1, name);
    }
}

/// Runs requests one at a time, and returns their names. A request with a capital letter costs ten
/// times its estimate.
fn serve(queue: &mut FairQueue<char>, requests: usize) -> String {
    let next = |_| {
        let (running, name) = queue.pop().unwrap();
        queue.finish(running, if name.is_uppercase() { 10 } else { 1 });
        name
    };
    (0..requests).map(next).collect()
}

#[test]
fn a_quiet_client_overtakes_a_greedy_one() {
    let mut queue = FairQueue::default();
    fill(&mut queue, ClientFlow::new(1, 1), 'G', 64);
    serve(&mut queue, 3);
    fill(&mut queue, ClientFlow::new(2, 2), 'q', 1);
    assert_eq!(serve(&mut queue, 2), "qG");
    assert_eq!(queue.len(), 60);
}

#[test]
fn clients_share_the_measured_cost() {
    let mut queue = FairQueue::default();
    fill(&mut queue, ClientFlow::new(1, 1), 'A', 200);
    fill(&mut queue, ClientFlow::new(2, 2), 'b', 200);
    assert_eq!(serve(&mut queue, 110).matches('A').count(), 10);
}

#[test]
fn more_connections_give_a_client_no_larger_share() {
    let mut queue = FairQueue::default();
    fill(&mut queue, ClientFlow::new(1, 1), 'a', 4);
    fill(&mut queue, ClientFlow::new(1, 2), 'b', 4);
    fill(&mut queue, ClientFlow::new(2, 3), 'x', 4);
    assert_eq!(serve(&mut queue, 8), "axbxaxbx");
    assert!(queue.has_waiting(ClientFlow::new(1, 2)) && !queue.has_waiting(ClientFlow::new(2, 3)));
}

#[test]
fn an_idle_client_builds_up_no_credit() {
    let mut queue = FairQueue::default();
    fill(&mut queue, ClientFlow::new(1, 1), 'a', 200);
    serve(&mut queue, 100);
    fill(&mut queue, ClientFlow::new(2, 2), 'b', 100);
    assert_eq!(serve(&mut queue, 4), "abab");
}

#[test]
fn estimates_that_are_too_high_do_not_delay_a_new_client() {
    let mut queue = FairQueue::default();
    for _ in 0..1000 {
        queue.push(ClientFlow::new(1, 1), 5, 'g');
    }
    serve(&mut queue, 100);
    fill(&mut queue, ClientFlow::new(2, 2), 'q', 1);
    assert!(serve(&mut queue, 6).contains('q'));
}

#[test]
fn a_client_with_a_running_request_is_not_idle() {
    let mut queue = FairQueue::default();
    fill(&mut queue, ClientFlow::new(1, 1), 'a', 1);
    fill(&mut queue, ClientFlow::new(1, 2), 'b', 1);
    let (running, _) = queue.pop().unwrap();
    assert!(queue.pop_from_idle_client().is_none());
    queue.finish(running, 1);
    assert_eq!(queue.pop_from_idle_client().unwrap().1, 'b');
}

#[test]
fn new_clients_neither_starve_an_old_one_nor_leak_accounts() {
    let mut queue = FairQueue::default();
    fill(&mut queue, ClientFlow::new(0, 0), 'A', 1000);
    let mut served = String::new();
    for client in 1..500 {
        fill(&mut queue, ClientFlow::new(client, 0), 'n', 1);
        served += &serve(&mut queue, 1);
    }
    assert!(served.matches('A').count() > 5, "{served}");
    assert!(queue.clients.by_key.len() <= 2 * ACCOUNTS_MIN);
}
