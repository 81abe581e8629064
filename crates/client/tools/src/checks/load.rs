//! The load generator for `etcdctl check`. A "load" is one workload of puts, which many clients
//! send concurrently.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use client::{Client, Error, Get, Put};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{Interval, interval};

use super::error::CheckError;
use super::results::LoadResults;

/// How long a fixed-rate load runs, in seconds. The value matches etcd's.
const PACED_DURATION_S: u64 = 60;

/// One of etcd's four preset load sizes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LoadSize {
    clients: u32,
    rate: u32,
    keys: u32,
}

impl LoadSize {
    /// Returns the preset with the given etcd name: `s`, `m`, `l`, `xl`, or one of their long
    /// forms.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "s" | "small" => Some(Self { clients: 50, rate: 150, keys: 10_000 }),
            "m" | "medium" => Some(Self { clients: 200, rate: 1000, keys: 100_000 }),
            "l" | "large" => Some(Self { clients: 500, rate: 8000, keys: 1_000_000 }),
            "xl" | "xLarge" => Some(Self { clients: 1000, rate: 15_000, keys: 3_000_000 }),
            _ => None,
        }
    }

    /// Returns the rate of the [`Self::perf`] load, in puts per second.
    pub fn rate(self) -> u32 {
        self.rate
    }

    /// Returns the number of puts in the [`Self::datascale`] load.
    pub fn keys(self) -> u32 {
        self.keys
    }

    /// Returns the load for `check perf`, which measures throughput and latency.
    pub fn perf(self) -> Load {
        let amount = PutCount::PerSecond(self.rate);
        Load { clients: self.clients, amount, key_bytes: 256, value_bytes: 1024 }
    }

    /// Returns the load for `check datascale`, which measures memory usage.
    pub fn datascale(self) -> Load {
        let amount = PutCount::Total(self.keys);
        Load { clients: self.clients, amount, key_bytes: 512, value_bytes: 512 }
    }
}

/// How many puts a load sends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum PutCount {
    /// At most this many puts per second, for one minute. A rate of 0 is treated as 1.
    PerSecond(u32),
    /// This many puts in total, as fast as the cluster responds.
    Total(u32),
}

/// A workload of puts to random keys. Create one from a [`LoadSize`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Load {
    /// The number of clients. Each has its own connections, and at most one put in flight.
    pub clients: u32,
    /// The number of puts.
    pub amount: PutCount,
    /// The length of a key without the prefix.
    pub key_bytes: usize,
    /// The length of a value.
    pub value_bytes: usize,
}

/// A workload whose clients are connected. It sends puts only while [`Self::finish`] runs.
#[derive(Debug)]
pub struct RunningLoad {
    load: Load,
    prefix: String,
    idle: VecDeque<Client>,
    puts: JoinSet<(Client, Result<Duration, Error>)>,
    /// The number of puts that are waiting for an idle client.
    queued: u32,
    ticker: Interval,
    started: Instant,
    results: LoadResults,
}

impl RunningLoad {
    /// Opens all connections, so that the latencies include no handshakes.
    pub(super) async fn start(cluster: &Client, prefix: &str, load: Load) -> Result<Self, Error> {
        let clients = (0..load.clients).map(|_| connect(cluster, prefix, load.key_bytes));
        let idle: VecDeque<Client> = try_join_all(clients).await?.into();
        let (queued, rate) = match load.amount {
            PutCount::PerSecond(rate) => (0, rate.max(1)),
            PutCount::Total(puts) => (puts, 1),
        };
        Ok(Self {
            load,
            prefix: prefix.to_owned(),
            idle,
            puts: JoinSet::new(),
            queued,
            ticker: interval((Duration::from_secs(1) / rate).max(Duration::from_nanos(1))),
            started: Instant::now(),
            results: LoadResults::default(),
        })
    }

    /// Sends the remaining puts, and waits for their responses. This is cancel safe: if the future
    /// is dropped, the next call continues the load.
    ///
    /// # Errors
    ///
    /// Fails if a put's task panics or is cancelled.
    pub async fn finish(&mut self) -> Result<(), CheckError> {
        let is_paced = matches!(self.load.amount, PutCount::PerSecond(_));
        loop {
            while self.queued > 0
                && let Some(client) = self.idle.pop_front()
            {
                self.queued -= 1;
                let key = random_key(&self.prefix, self.load.key_bytes);
                self.puts.spawn(timed_put(client, Put::new(key, vec![0; self.load.value_bytes])));
            }
            self.results.elapsed = self.started.elapsed();
            let seconds = self.results.elapsed.as_secs();
            let is_pacing = is_paced && seconds < PACED_DURATION_S && !self.results.is_interrupted;
            if self.puts.is_empty() && !is_pacing {
                return Ok(());
            }
            tokio::select! {
                Some(joined) = self.puts.join_next() => {
                    let (client, outcome) = joined?;
                    self.idle.push_back(client);
                    self.results.record(outcome);
                }
                // As in etcd, the backlog is capped at one put per client, which limits the burst
                // after a stall.
                _ = self.ticker.tick(), if is_pacing => {
                    self.queued = self.load.clients.min(self.queued + 1);
                }
            }
        }
    }

    /// Stops sending puts. [`Self::finish`] still waits for the puts in flight, so that no key is
    /// written after the cleanup.
    pub fn interrupt(&mut self) {
        self.queued = 0;
        self.results.is_interrupted = true;
    }

    /// Returns the total for a progress bar: seconds for a fixed-rate load, and puts otherwise.
    pub fn total(&self) -> u64 {
        match self.load.amount {
            PutCount::PerSecond(_) => PACED_DURATION_S,
            PutCount::Total(puts) => puts.into(),
        }
    }

    /// Returns the progress so far, in the same unit as [`Self::total`].
    pub fn done(&self) -> u64 {
        match self.load.amount {
            PutCount::PerSecond(_) => self.started.elapsed().as_secs(),
            PutCount::Total(_) => self.results.completed_puts(),
        }
    }

    /// Returns the results of the puts that have completed so far.
    pub fn results(&self) -> &LoadResults {
        &self.results
    }
}

async fn connect(cluster: &Client, prefix: &str, key_bytes: usize) -> Result<Client, Error> {
    let client = cluster.separate(cluster.endpoints().to_vec())?;
    // The client picks endpoints round-robin, so one read per endpoint opens every connection.
    for _ in cluster.endpoints() {
        client.get(Get::new(random_key(prefix, key_bytes)).serializable()).await?;
    }
    Ok(client)
}

fn random_key(prefix: &str, key_bytes: usize) -> Vec<u8> {
    let mut key = [prefix.as_bytes(), &fastrand::u64(..).to_be_bytes()].concat();
    key.resize(prefix.len() + key_bytes, 0);
    key
}

async fn timed_put(client: Client, put: Put) -> (Client, Result<Duration, Error>) {
    let started = Instant::now();
    let outcome = client.put(put).await.map(|_| started.elapsed());
    (client, outcome)
}
