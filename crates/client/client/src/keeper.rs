//! Renews a lease in the background.

use std::time::Duration;

use futures_util::stream;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use services::Messages;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{self, Instant};
use tonic::{Code, Status};

use crate::call::{Pauses, before};
use crate::client::Client;
use crate::error::Error;
use crate::incoming::Incoming;
use crate::tokens::RENEWALS_MAX;

/// Why a keeper stopped renewing its lease.
#[derive(Clone, Debug, PartialEq)]
pub enum Lost {
    /// The lease has expired or was revoked.
    Ended,
    /// A member rejected the renewal for a reason that applies to every member.
    Refused(Error),
    /// No member renewed the lease within its TTL. Whether it has expired is unknown.
    Unanswered,
}

/// Renews a lease until it is dropped. The lease then expires.
#[derive(Debug)]
pub struct Keeper {
    state: watch::Receiver<Result<LeaseKeepAliveResponse, Lost>>,
    task: JoinHandle<()>,
}

impl Keeper {
    /// Starts to renew the lease. `first` is its first renewal, and `asked` is the time at which it
    /// was requested.
    pub(crate) fn spawn(client: Client, asked: Instant, first: LeaseKeepAliveResponse) -> Self {
        let (id, life) = (first.id, Life::new(asked, &first));
        let (sender, state) = watch::channel(Ok(first));
        let task = tokio::spawn(async move {
            let lost = keep(&client, id, life, &sender).await;
            drop(sender.send_replace(Err(lost)));
        });
        Self { state, task }
    }

    /// The last renewal, or why the lease is lost.
    ///
    /// # Errors
    ///
    /// When the lease is lost.
    pub fn last(&self) -> Result<LeaseKeepAliveResponse, Lost> {
        self.state.borrow().clone()
    }

    /// Waits until the lease has been renewed again since the last call, and returns the newest
    /// renewal.
    ///
    /// # Errors
    ///
    /// When the lease is lost.
    pub async fn renewed(&mut self) -> Result<LeaseKeepAliveResponse, Lost> {
        // The task stores the reason before it drops the sender.
        if self.state.changed().await.is_err() {
            return self.last();
        }
        self.state.borrow_and_update().clone()
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) -> Lost {
        let mut state = self.state.clone();
        match state.wait_for(Result::is_err).await.as_deref() {
            Ok(Err(lost)) => lost.clone(),
            // The runtime has shut down, and the task with it.
            Ok(Ok(_)) | Err(_) => Lost::Unanswered,
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

type State = watch::Sender<Result<LeaseKeepAliveResponse, Lost>>;

/// How long the lease exists for certain. This is counted from the time of the request, because the
/// member's renewal happens later.
#[derive(Clone, Copy)]
struct Life {
    ttl: Duration,
    until: Instant,
}

impl Life {
    fn new(asked: Instant, renewal: &LeaseKeepAliveResponse) -> Self {
        let ttl = Duration::from_secs(renewal.ttl.unsigned_abs());
        Self { ttl, until: asked + ttl }
    }

    /// The time between two renewals, a third of the TTL as in etcd's own clients. Two renewals in
    /// a row may fail before the lease expires.
    fn pause(&self) -> Duration {
        self.ttl / 3
    }
}

/// Renews the lease at one member after another, until it is lost.
async fn keep(client: &Client, id: i64, mut life: Life, state: &State) -> Lost {
    let mut pauses = Pauses::new(client.pool.members());
    let mut renewals = 0;
    // The caller has just renewed the lease, so the next renewal is due a third of the TTL later.
    time::sleep_until(life.until - life.pause() * 2).await;
    loop {
        let before = life.until;
        let end = renew_at_one_member(client, id, &mut life, state).await;
        // A renewal has succeeded since the last failure, so the pauses begin with the shortest
        // again.
        if life.until > before {
            pauses = Pauses::new(client.pool.members());
            renewals = 0;
        }
        match end {
            End::Failed => {}
            End::Ended => return Lost::Ended,
            // The next attempt uses a new token.
            End::Refused(error)
                if client.tokens.allows_retry(&error) && renewals < RENEWALS_MAX =>
            {
                renewals += 1;
            }
            End::Refused(error) => return Lost::Refused(error),
        }
        let again = Instant::now() + pauses.next();
        if again >= life.until {
            // The lease exists until then, and the keeper must not report it as lost earlier.
            time::sleep_until(life.until).await;
            return Lost::Unanswered;
        }
        time::sleep_until(again).await;
    }
}

/// Why renewing at one member ended.
enum End {
    /// Another member may renew the lease.
    Failed,
    /// The lease has expired or was revoked.
    Ended,
    /// Other members would reject the renewal, too.
    Refused(Error),
}

/// Opens a stream to a member and renews the lease on it for as long as the member answers.
async fn renew_at_one_member(client: &Client, id: i64, life: &mut Life, state: &State) -> End {
    let token = match client.tokens.get(answer_deadline(life)).await {
        Ok(token) => token,
        Err(error) => return end(error),
    };
    let link = client.pool.pick();
    let failed = |status: Option<Status>| {
        client.pool.record_failure(link.member);
        // The member may have restarted, and members forget tokens when they restart.
        client.tokens.forget(&token);
        status.map_or(End::Failed, |status| end(Error::of_status(&status)))
    };
    // At most one request is unanswered at a time.
    let (requests, receiver) = mpsc::channel::<LeaseKeepAliveRequest>(1);
    let caller = client.caller(&token);
    let mut asked = Instant::now();
    // A member sends its response headers with its first answer. The stream therefore opens only if
    // a request is sent before.
    if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
        return failed(None);
    }
    let opening = link.services.lease.lease_keep_alive(&caller, outgoing(receiver));
    let opening = client.pool.unless_silent(&link, opening);
    let mut answers = match before(answer_deadline(life), opening).await.flatten() {
        Some(Ok(answers)) => Incoming::new(answers),
        Some(Err(status)) => return failed(Some(status)),
        None => return failed(None),
    };
    loop {
        let answer = client.pool.unless_silent(&link, answers.message());
        let renewal = match before(answer_deadline(life), answer).await.flatten() {
            Some(Ok(Some(renewal))) => renewal,
            Some(Err(status)) => return failed(Some(status)),
            Some(Ok(None)) | None => return failed(None),
        };
        // Members do not answer with an error if the lease does not exist, but with a TTL of 0.
        if renewal.ttl <= 0 {
            return End::Ended;
        }
        client.pool.record_success(link.member);
        *life = Life::new(asked, &renewal);
        drop(state.send_replace(Ok(renewal)));
        time::sleep(life.pause()).await;
        asked = Instant::now();
        if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
            return failed(None);
        }
    }
}

/// The requests of a stream.
fn outgoing(
    mut receiver: mpsc::Receiver<LeaseKeepAliveRequest>,
) -> Messages<LeaseKeepAliveRequest> {
    Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context).map(|next| next.map(Ok))))
}

/// Until when to wait for an answer. If none arrives, there is time to ask another member.
fn answer_deadline(life: &Life) -> Option<Instant> {
    Some((Instant::now() + life.pause()).min(life.until))
}

fn end(error: Error) -> End {
    match error {
        Error::Refused {
            code: Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated,
            ..
        } => End::Refused(error),
        _ => End::Failed,
    }
}
