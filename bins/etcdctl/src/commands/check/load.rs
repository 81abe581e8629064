//! Sends the puts of a check from many clients, and shows their progress.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use client::{Client, Error, Get, Put};
use futures_util::future::try_join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::interval;

use super::results::Results;
use crate::bar::Bar;
use crate::failure::Failure;
use crate::progress;
use crate::signals::{Signals, canceled};

/// The length of a load with a fixed rate, as in etcd.
const SECONDS: u64 = 60;

/// How many puts a load has.
#[derive(Clone, Copy)]
pub(super) enum Amount {
    /// At most this many per second, for [`SECONDS`].
    PerSecond(u32),
    /// This many, as fast as the cluster answers.
    Total(u32),
}

/// Puts of random keys.
pub(super) struct Load<'a> {
    pub(super) prefix: &'a str,
    /// Each client has its own connections, and one put in flight.
    pub(super) clients: u32,
    pub(super) amount: Amount,
    /// The length of a key without the prefix.
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
}

impl Load<'_> {
    /// Runs the load. After a signal, this function still waits for the puts in flight, so that no
    /// key is written after the cleanup. It fails at a second signal.
    pub(super) async fn run(&self, cluster: &Client) -> Result<Results, Failure> {
        let mut idle = self.connect(cluster).await?;
        let mut signals = Signals::new()?;
        let (mut due, rate, mut bar) = match self.amount {
            Amount::PerSecond(rate) => (0, Some(rate), Bar::new(SECONDS)),
            Amount::Total(puts) => (puts, None, Bar::new(puts.into())),
        };
        let mut pace = interval(Duration::from_secs(1) / rate.unwrap_or(1));
        let mut redraw = interval(progress::INTERVAL);
        let (mut puts, mut results, begun) = (JoinSet::new(), Results::default(), Instant::now());
        loop {
            while due > 0
                && let Some(client) = idle.pop_front()
            {
                due -= 1;
                puts.spawn(timed(client, self.put()));
            }
            results.took = begun.elapsed();
            let seconds = results.took.as_secs();
            bar.set(if rate.is_some() { seconds } else { results.puts() });
            let is_pacing = rate.is_some() && seconds < SECONDS && !results.is_interrupted;
            if puts.is_empty() && !is_pacing {
                return Ok(results);
            }
            tokio::select! {
                Some(ended) = puts.join_next() => {
                    let (client, outcome) = ended?;
                    idle.push_back(client);
                    results.record(outcome);
                }
                // As in etcd, a stalled cluster can make up for only one queued put per client.
                _ = pace.tick(), if is_pacing => due = self.clients.min(due + 1),
                tick = signals.or(redraw.tick()) => match tick {
                    Some(_) => bar.draw(),
                    None if results.is_interrupted => return Err(canceled()),
                    None => (due, results.is_interrupted) = (0, true),
                },
            }
        }
    }

    /// Opens all connections, so that the latencies include no handshakes.
    async fn connect(&self, cluster: &Client) -> Result<VecDeque<Client>, Failure> {
        // Large loads need more than the usual soft limit of 1,024 open files.
        let limit = getrlimit(Resource::Nofile);
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        {
            eprintln!("Warning: cannot raise the limit of open files: {error}");
        }
        let clients = (0..self.clients).map(|_| async {
            let client = cluster.separate(cluster.endpoints().to_vec())?;
            // A client uses its endpoints in turn.
            for _ in cluster.endpoints() {
                client.get(Get::new(self.key()).serializable()).await?;
            }
            Ok::<_, Error>(client)
        });
        Ok(try_join_all(clients).await?.into())
    }

    fn put(&self) -> Put {
        Put::new(self.key(), vec![0; self.value_bytes])
    }

    fn key(&self) -> Vec<u8> {
        let mut key = [self.prefix.as_bytes(), &fastrand::u64(..).to_be_bytes()].concat();
        key.resize(self.prefix.len() + self.key_bytes, 0);
        key
    }
}

async fn timed(client: Client, put: Put) -> (Client, Result<Duration, Error>) {
    let begun = Instant::now();
    let outcome = client.put(put).await.map(|_| begun.elapsed());
    (client, outcome)
}
