//! Tests the key, transaction, watch and lease features of the `etcd-client` crate against a
//! running cluster.
//!
//! The black-box tests run this binary, and pass the client URLs in the environment variable
//! `ENDPOINTS`. It requests faults from them with the protocol that `integration/src/script.rs`
//! describes. Each feature is tested before the leader is killed, while it is down, and after its
//! restart.
//!
//! `client-rust turns <lock> <worker> <turns>` instead competes with other clients for a lock.

mod kv;
mod lease;
mod lock_contention;
mod watch;

use std::env;
use std::fmt::Display;
use std::future::Future;
use std::io::{self, BufRead};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use tokio::time::{Instant, sleep, timeout};

/// gRPC status codes.
const PERMISSION_DENIED: i32 = 7;
const UNIMPLEMENTED: i32 = 12;

/// The timeout of all waits.
pub const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => try_features().await,
        ["turns", lock, worker, turns] => {
            lock_contention::take_turns(lock, worker, turns.parse().expect("a number")).await;
        }
        _ => panic!("unknown arguments {arguments:?}"),
    }
}

async fn try_features() {
    let mut follower = watch::Follower::start().await;
    let mut keeper = lease::Keeper::start().await;
    follower.write_and_follow("start").await;

    // The other tests compact the history. A fault forces `follower` to start a new watch, so it
    // must have received all its events before each fault.
    try_all("before").await;
    follower.write_and_follow("before the fault").await;
    fault("kill-leader");
    follower.write_and_follow("without the leader").await;
    keeper.keep().await;
    try_all("during").await;
    follower.write_and_follow("before it comes back").await;
    fault("heal");
    follower.write_and_follow("when it is back").await;
    keeper.keep().await;
    try_all("after").await;

    follower.finish();
    keeper.finish().await;
    covered("a watch that continues, and a lease that is kept alive, while the leader changes");
}

async fn try_all(phase: &str) {
    let mut client = connect().await;
    kv::try_kv(&mut client, &format!("{phase}/kv/")).await;
    kv::try_txn(&mut client, &format!("{phase}/txn/")).await;
    watch::try_watch(&mut client, &format!("{phase}/watch/")).await;
    lease::try_lease(&mut client, &format!("{phase}/lease/")).await;
    lease::try_lock_and_election(&mut client, &format!("{phase}/lock")).await;
    kv::try_namespace(&client, &format!("{phase}/namespace/")).await;
    kv::try_cluster(&mut client).await;
}

pub fn covered(what: &str) {
    println!("covered: {what}");
}

/// Whether the server reports that it does not support the request.
pub fn is_missing(error: &Error) -> bool {
    has_code(error, UNIMPLEMENTED)
}

fn has_code(error: &Error, code: i32) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.code() as i32 == code)
}

fn fault(kind: &str) {
    println!("fault: {kind}");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).expect("the test answers");
    assert_eq!(answer, "done\n");
}

pub fn endpoints() -> Vec<String> {
    let list = env::var("ENDPOINTS").expect("the test sets ENDPOINTS");
    list.split(',').map(str::to_owned).collect()
}

pub async fn connect() -> Client {
    connect_with(ConnectOptions::new()).await
}

/// Connects to a member that responds. The client gets only that endpoint, because `etcd-client`
/// would otherwise also send requests to members that are down.
pub async fn connect_with(options: ConnectOptions) -> Client {
    let deadline = Instant::now() + PATIENCE;
    loop {
        for endpoint in endpoints() {
            let options = options
                .clone()
                .with_connect_timeout(Duration::from_secs(1))
                .with_keep_alive(Duration::from_secs(5), Duration::from_secs(5))
                .with_require_leader(true);
            let Ok(mut client) = Client::connect([endpoint], Some(options)).await else { continue };
            match timeout(PATIENCE, client.get("no such key", None)).await {
                Ok(Ok(_)) => return client,
                // The member has responded; this user is only allowed to read other keys.
                Ok(Err(error)) if has_code(&error, PERMISSION_DENIED) => return client,
                _ => {}
            }
        }
        assert!(Instant::now() < deadline, "no member answers");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Calls a function until it succeeds, and returns its result.
pub async fn eventually<T, E: Display, F: Future<Output = Result<T, E>>>(
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match look().await {
            Ok(found) => return found,
            Err(reason) => {
                assert!(
                    Instant::now() < deadline,
                    "{what}: timed out after {PATIENCE:?}: {reason}"
                );
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Checks that a request was rejected with this error message.
#[track_caller]
pub fn refused<T: std::fmt::Debug>(result: Result<T, Error>, with: &str) {
    match result {
        Err(Error::GRpcStatus(status)) if status.message() == with => {}
        other => panic!("got {other:?}, expected the error {with:?}"),
    }
}

/// Waits for a future. Panics after the timeout.
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future)
        .await
        .unwrap_or_else(|_| panic!("{what}: timed out after {PATIENCE:?}"))
}
