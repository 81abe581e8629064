//! A queue that is fair among clients, and among the connections of each client.
//!
//! Each client has an account that accumulates the cost of its requests. The client with the lowest
//! total is served next, and within that client, the connection with the lowest total. The total of
//! a client that was idle is raised to the queue's *virtual time*, the total that a continuously
//! busy client would have, so idling earns no credit. This is start-time fair queueing (Goyal, Vin
//! and Cheng, 1996) on two levels.
//!
//! A request is charged its estimated cost when it starts. The charge is corrected to the measured
//! cost when it finishes.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

/// Idle accounts are removed only when there are at least this many accounts, and at least twice as
/// many as remained after the last sweep. So a client that sends expensive requests one at a time
/// keeps its account between them.
const ACCOUNTS_MIN: usize = 64;

/// The search for a client without a running request stops after this many clients, because it can
/// run for every request. Such a client usually has one of the lowest totals.
const SEARCHED_MAX: usize = 16;

/// The client and the connection that a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientFlow {
    client: u64,
    connection: u64,
}

impl ClientFlow {
    /// Creates the flow for a client's connection. The numbers are opaque IDs.
    #[must_use]
    pub fn new(client: u64, connection: u64) -> Self {
        Self { client, connection }
    }
}

/// A request that has left the queue. It counts as running until it is
/// [finished](FairQueue::finish).
#[derive(Clone, Copy, Debug)]
pub struct RunningRequest {
    flow: ClientFlow,
    estimate: u64,
}

/// A queue of requests, served fairly by cost. The requests of one connection stay in FIFO order.
#[derive(Debug)]
pub struct FairQueue<T> {
    clients: CostAccounts<CostAccounts<VecDeque<(u64, T)>>>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { clients: CostAccounts::default(), len: 0 }
    }
}

impl<T> FairQueue<T> {
    /// Returns the number of queued requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no request is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether this connection has a queued request.
    #[must_use]
    pub fn has_waiting(&self, flow: ClientFlow) -> bool {
        let client = self.clients.by_key.get(&flow.client);
        let connection = client.and_then(|client| client.content.by_key.get(&flow.connection));
        connection.is_some_and(|connection| connection.waiting > 0)
    }

    /// Adds a request with an estimate of its cost.
    pub fn push(&mut self, flow: ClientFlow, estimate: u64, request: T) {
        self.clients.enqueue(flow.client).enqueue(flow.connection).push_back((estimate, request));
        self.len += 1;
    }

    /// Removes the next request, and counts it as running.
    pub fn pop(&mut self) -> Option<(RunningRequest, T)> {
        let &(_, client) = self.clients.ready.first()?;
        self.start(client)
    }

    /// Like [`pop`](Self::pop), but skips clients that have a running request. Only the first few
    /// clients in line are considered.
    pub fn pop_from_idle_client(&mut self) -> Option<(RunningRequest, T)> {
        let CostAccounts { ready, by_key, .. } = &self.clients;
        let mut candidates = ready.iter().take(SEARCHED_MAX);
        let &(_, client) = candidates.find(|(_, client)| by_key[client].running == 0)?;
        self.start(client)
    }

    /// Finishes a request, and charges its measured cost. Call this exactly once for each request
    /// that was popped.
    pub fn finish(&mut self, request: RunningRequest, cost: u64) {
        let RunningRequest { flow, estimate } = request;
        if let Some(connections) = self.clients.finish(flow.client, estimate, cost) {
            connections.finish(flow.connection, estimate, cost);
        }
    }

    fn start(&mut self, client: u64) -> Option<(RunningRequest, T)> {
        let connections = &mut self.clients.by_key.get_mut(&client)?.content;
        let &(_, connection) = connections.ready.first()?;
        let (estimate, request) = connections.by_key.get_mut(&connection)?.content.pop_front()?;
        connections.start(connection, estimate);
        self.clients.start(client, estimate);
        self.len -= 1;
        Some((RunningRequest { flow: ClientFlow { client, connection }, estimate }, request))
    }
}

/// One level of the queue: all clients, or the connections of one client.
#[derive(Debug, Default)]
struct CostAccounts<V> {
    /// The total cost that a continuously busy account would have.
    virtual_time: u64,
    by_key: BTreeMap<u64, CostAccount<V>>,
    /// The cost and the key of each account with queued requests, lowest cost first.
    ready: BTreeSet<(u64, u64)>,
    /// The number of accounts after the last sweep.
    len_after_sweep: usize,
}

#[derive(Debug, Default)]
struct CostAccount<V> {
    cost: u64,
    waiting: usize,
    running: usize,
    /// For a client, the accounts of its connections. For a connection, its queued requests.
    content: V,
}

impl<V: Default> CostAccounts<V> {
    fn enqueue(&mut self, key: u64) -> &mut V {
        if self.by_key.len() >= ACCOUNTS_MIN.max(2 * self.len_after_sweep) {
            self.by_key.retain(|_, account| account.waiting + account.running > 0);
            self.len_after_sweep = self.by_key.len();
        }
        let account = self.by_key.entry(key).or_default();
        if account.waiting == 0 {
            account.cost = account.cost.max(self.virtual_time);
            self.ready.insert((account.cost, key));
        }
        account.waiting += 1;
        &mut account.content
    }

    fn start(&mut self, key: u64, estimate: u64) {
        let account =
            self.by_key.get_mut(&key).expect("an account with queued requests is never swept");
        // Virtual time also advances by each account's share of the cost. Otherwise a stream of new
        // accounts would keep it low, and starve the older accounts. It is clamped close to the
        // lowest total, because estimates may be too high, and a new account would then wait behind
        // all others.
        let share = estimate.div_ceil(self.ready.len() as u64);
        self.virtual_time =
            (self.virtual_time + share).clamp(account.cost, account.cost + estimate);
        debug_assert!(self.ready.contains(&(account.cost, key)), "account {key} is not ready");
        self.ready.remove(&(account.cost, key));
        account.cost += estimate;
        debug_assert!(account.waiting > 0, "account {key} is ready, but has no queued request");
        account.waiting -= 1;
        account.running += 1;
        if account.waiting > 0 {
            self.ready.insert((account.cost, key));
        }
    }

    fn finish(&mut self, key: u64, estimate: u64, cost: u64) -> Option<&mut V> {
        let account = self.by_key.get_mut(&key)?;
        let corrected = (account.cost + cost).saturating_sub(estimate);
        if self.ready.remove(&(account.cost, key)) {
            self.ready.insert((corrected, key));
        }
        account.cost = corrected;
        account.running -= 1;
        Some(&mut account.content)
    }
}

#[cfg(test)]
mod tests;
