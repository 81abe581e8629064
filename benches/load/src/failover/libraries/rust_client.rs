//! The workload of `failover --libraries` on etcdd's Rust client. It mirrors the workload of the Go
//! test client, so that their results can be compared.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Get, Keys, Options, Put, Txn, Watch};
use nemesis::GoCall;
use parking_lot::Mutex;
use tokio::time::{interval, sleep};

use super::impact::{PER_SECOND, WATCHERS, now};

/// The only key. Its value is the start time of the put that wrote it, in microseconds.
const KEY: &str = "key";

/// How long a watcher waits before it retries after an error, as in the Go client.
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs the workload, and records its calls and watch events in the same format as the Go client.
#[derive(Clone, Default)]
pub(super) struct CallRecorder(Arc<Mutex<Vec<GoCall>>>);

impl CallRecorder {
    /// Spawns the workload on the current Tokio runtime. It runs until the runtime is dropped.
    pub(super) fn start(
        &self,
        mut endpoints: Vec<String>,
        deadline: Duration,
    ) -> Result<(), Error> {
        let client = Client::new(Options::new(endpoints.clone()))?.with_timeout(Some(deadline));
        for number in 0..WATCHERS {
            let own = client.separate(endpoints.clone())?;
            let own = if number % 2 == 1 { own.requiring_leader() } else { own };
            tokio::spawn(self.clone().watch(own, number));
            endpoints.rotate_left(1);
        }
        let calls = self.clone();
        let mut ticks = interval(Duration::from_secs(1) / PER_SECOND);
        tokio::spawn(async move {
            for step in (0..4).cycle() {
                ticks.tick().await;
                tokio::spawn(calls.clone().call(client.clone(), step));
            }
        });
        Ok(())
    }

    pub(super) fn take(&self) -> Vec<GoCall> {
        mem::take(&mut *self.0.lock())
    }

    async fn call(self, client: Client, step: u8) {
        let started_at = now();
        let put = Put::new(KEY, started_at.as_micros().to_string());
        let error = match step {
            0 => client.put(put).await.err(),
            2 => client.txn(Txn::new().then([put.into()])).await.err(),
            _ => client.get(Get::new(Keys::one(KEY))).await.err(),
        };
        self.record(None, started_at, error);
    }

    async fn watch(self, client: Client, number: usize) {
        let mut next = 1;
        loop {
            if let Err(error) = self.watch_until_error(&client, number, &mut next).await {
                self.record(Some(number), now(), Some(error));
            }
            sleep(WATCH_RETRY_DELAY).await;
        }
    }

    async fn watch_until_error(
        &self,
        client: &Client,
        number: usize,
        next: &mut i64,
    ) -> Result<(), Error> {
        let mut watcher = client.watch(Watch::new(Keys::one(KEY)).start_revision(*next)).await?;
        while let Some(response) = watcher.next().await {
            for pair in response?.events.into_iter().filter_map(|event| event.kv) {
                let started_at =
                    String::from_utf8_lossy(&pair.value).parse().expect("values are times");
                self.record(Some(number), Duration::from_micros(started_at), None);
                *next = pair.mod_revision + 1;
            }
        }
        Ok(())
    }

    fn record(&self, watcher: Option<usize>, started_at: Duration, error: Option<Error>) {
        let latency = now().saturating_sub(started_at);
        let error = error.map(|error| error.to_string());
        self.0.lock().push(GoCall { watcher, started_at, latency, error });
    }
}
