//! A queue that is fair among clients, and among the connections of each client.
//!
//! Each client has an account of the cost that its requests have caused. The client with the lowest
//! account is served next, and within it the connection with the lowest account. A client that was
//! idle starts at the queue's virtual time, so it cannot save up. This is start-time fair queueing
//! (Goyal, Vin and Cheng, 1996) on two levels.
//!
//! A request is charged an estimate when it begins. Its measured cost replaces that when it ends.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

/// Idle accounts are kept until a level has this many, or twice as many as were busy at the last
/// sweep. So a client that sends one costly request after the other is remembered in between.
const ACCOUNTS_MIN: usize = 64;

/// The search for a client without a running request ends after this many clients, because it can
/// happen for each request. Such a client usually has one of the lowest accounts.
const SEARCHED_MAX: usize = 16;

/// The origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientFlow {
    client: u64,
    connection: u64,
}

impl ClientFlow {
    /// The flow of a client's connection. The numbers only tell clients and connections apart.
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

/// Requests that wait. Those of one connection keep their order.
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
    /// The number of requests that wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no request waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a request of this connection waits.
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

    /// Begins the next request.
    pub fn pop(&mut self) -> Option<(RunningRequest, T)> {
        let &(_, client) = self.clients.ready.first()?;
        self.start(client)
    }

    /// Begins the next request among the clients that have none running. Only the clients whose
    /// turns come first are considered.
    pub fn pop_from_idle_client(&mut self) -> Option<(RunningRequest, T)> {
        let CostAccounts { ready, by_key, .. } = &self.clients;
        let mut first = ready.iter().take(SEARCHED_MAX);
        let &(_, client) = first.find(|(_, client)| by_key[client].running == 0)?;
        self.start(client)
    }

    /// Ends a request, and charges its real cost. Call this once for each request that has begun.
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
    /// The virtual time: the cost that an account has which was always busy.
    virtual_time: u64,
    by_key: BTreeMap<u64, CostAccount<V>>,
    /// The cost and the key of each account with requests that wait.
    ready: BTreeSet<(u64, u64)>,
    /// The number of accounts after the last sweep.
    len_after_sweep: usize,
}

#[derive(Debug, Default)]
struct CostAccount<V> {
    cost: u64,
    waiting: usize,
    running: usize,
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
        let account = self.by_key.get_mut(&key).expect("an account that waits is kept");
        // The time also advances by each account's share. Otherwise a series of new accounts would
        // stop it, and the older ones would wait for ever. It stays near the lowest account,
        // because estimates may be too high, and a new account would then wait behind all others.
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
