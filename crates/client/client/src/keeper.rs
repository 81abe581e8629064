//! Keeps a lease alive from a background task, and fails over between members.

use std::time::Duration;

use futures_util::stream;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use services::Messages;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{self, Instant};
use tonic::{Code, Status};

use crate::call::{RetryBackoff, with_deadline};
use crate::client::Client;
use crate::error::Error;
use crate::incoming::ResponseStream;
use crate::tokens::TOKEN_REFRESHES_MAX;

/// The reason why a [`Keeper`] stopped renewing its lease.
#[derive(Clone, Debug, PartialEq)]
pub enum Lost {
    /// The lease has expired or was revoked, or the key of a lock or leadership was deleted.
    Ended,
    /// A member rejected the renewal for a reason that applies to every member.
    Refused(Error),
    /// No member renewed the lease within its TTL. Whether it has expired is unknown.
    Unanswered,
}

/// Keeps a lease alive. When the keeper is dropped, the renewals stop and the lease expires.
#[derive(Debug)]
pub struct Keeper {
    state: watch::Receiver<Result<LeaseKeepAliveResponse, Lost>>,
    task: JoinHandle<()>,
}

impl Keeper {
    /// Spawns the renewal task. `first_response` is the response to the first renewal, which was
    /// sent at `requested_at`.
    pub(crate) fn spawn(
        client: Client,
        requested_at: Instant,
        first_response: LeaseKeepAliveResponse,
    ) -> Self {
        let id = first_response.id;
        let lease_deadline = LeaseDeadline::new(requested_at, &first_response);
        let (sender, state) = watch::channel(Ok(first_response));
        let task = tokio::spawn(async move {
            let lost = keep_alive_loop(&client, id, lease_deadline, &sender).await;
            drop(sender.send_replace(Err(lost)));
        });
        Self { state, task }
    }

    /// Returns the latest keep-alive response.
    ///
    /// # Errors
    ///
    /// Returns the reason if the lease is lost.
    pub fn last(&self) -> Result<LeaseKeepAliveResponse, Lost> {
        self.state.borrow().clone()
    }

    /// Waits until the lease has been renewed again since the previous call, and returns the latest
    /// keep-alive response.
    ///
    /// # Errors
    ///
    /// Returns the reason if the lease is lost.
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

type StateSender = watch::Sender<Result<LeaseKeepAliveResponse, Lost>>;

/// The time until which the lease certainly exists. It is one TTL after the last renewal request
/// was sent, because the member cannot have restarted the TTL any earlier.
#[derive(Clone, Copy)]
struct LeaseDeadline {
    ttl: Duration,
    valid_until: Instant,
}

impl LeaseDeadline {
    fn new(requested_at: Instant, renewal: &LeaseKeepAliveResponse) -> Self {
        let ttl = Duration::from_secs(renewal.ttl.unsigned_abs());
        Self { ttl, valid_until: requested_at + ttl }
    }

    /// Returns the interval between renewals: a third of the TTL, as in etcd's own clients. Two
    /// renewals in a row can fail before the lease expires.
    fn renew_interval(&self) -> Duration {
        self.ttl / 3
    }
}

/// Renews the lease until it is lost, moving to another member whenever a stream fails.
async fn keep_alive_loop(
    client: &Client,
    id: i64,
    mut lease_deadline: LeaseDeadline,
    state: &StateSender,
) -> Lost {
    let mut backoff = RetryBackoff::new(client.pool.member_count());
    let mut token_refreshes = 0;
    // The caller has just renewed the lease, so the next renewal is due a third of the TTL later.
    time::sleep_until(lease_deadline.valid_until - lease_deadline.renew_interval() * 2).await;
    loop {
        let valid_before = lease_deadline.valid_until;
        let outcome = renew_at_one_member(client, id, &mut lease_deadline, state).await;
        // A renewal has succeeded since the last failure, so reset the backoff.
        if lease_deadline.valid_until > valid_before {
            backoff = RetryBackoff::new(client.pool.member_count());
            token_refreshes = 0;
        }
        match outcome {
            KeepAliveStreamEnd::Retryable => {}
            KeepAliveStreamEnd::LeaseGone => return Lost::Ended,
            // The next attempt uses a new token.
            KeepAliveStreamEnd::Refused(error)
                if client.tokens.allows_retry(&error) && token_refreshes < TOKEN_REFRESHES_MAX =>
            {
                token_refreshes += 1;
            }
            KeepAliveStreamEnd::Refused(error) => return Lost::Refused(error),
        }
        let retry_at = Instant::now() + backoff.next_delay();
        if retry_at >= lease_deadline.valid_until {
            // No time is left for a retry. The lease still exists until `valid_until`, so it must
            // not be reported as lost before then.
            time::sleep_until(lease_deadline.valid_until).await;
            return Lost::Unanswered;
        }
        time::sleep_until(retry_at).await;
    }
}

/// Why the keep-alive stream to one member ended.
enum KeepAliveStreamEnd {
    /// The member or its connection failed. Another member may still renew the lease.
    Retryable,
    /// The lease has expired or was revoked.
    LeaseGone,
    /// The member rejected the renewal, and the other members would reject it too.
    Refused(Error),
}

/// Opens a keep-alive stream to one member, and renews the lease for as long as that member
/// responds.
async fn renew_at_one_member(
    client: &Client,
    id: i64,
    lease_deadline: &mut LeaseDeadline,
    state: &StateSender,
) -> KeepAliveStreamEnd {
    let token = match client.tokens.get(response_deadline(lease_deadline)).await {
        Ok(token) => token,
        Err(error) => return classify_error(error),
    };
    let member = client.pool.pick();
    let member_failed = |status: Option<Status>| {
        client.pool.record_failure(member.index);
        // The member may have restarted, and members forget tokens when they restart.
        client.tokens.invalidate(&token);
        status.map_or(KeepAliveStreamEnd::Retryable, |status| {
            classify_error(Error::from_status(&status))
        })
    };
    // At most one request is in flight at a time.
    let (requests, receiver) = mpsc::channel::<LeaseKeepAliveRequest>(1);
    let caller = client.caller(&token);
    let mut requested_at = Instant::now();
    // Queue a request before opening the stream: a member sends the response headers with its first
    // response, so the stream would otherwise never open.
    if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
        return member_failed(None);
    }
    let opening = member.services.lease.lease_keep_alive(&caller, request_stream(receiver));
    let opening = client.pool.unless_unresponsive(&member, opening);
    let mut responses =
        match with_deadline(response_deadline(lease_deadline), opening).await.flatten() {
            Some(Ok(responses)) => ResponseStream::new(responses),
            Some(Err(status)) => return member_failed(Some(status)),
            None => return member_failed(None),
        };
    loop {
        let response = client.pool.unless_unresponsive(&member, responses.message());
        let renewal =
            match with_deadline(response_deadline(lease_deadline), response).await.flatten() {
                Some(Ok(Some(renewal))) => renewal,
                Some(Err(status)) => return member_failed(Some(status)),
                Some(Ok(None)) | None => return member_failed(None),
            };
        // A member reports a missing lease with a TTL of 0, not with an error.
        if renewal.ttl <= 0 {
            return KeepAliveStreamEnd::LeaseGone;
        }
        client.pool.record_success(member.index);
        *lease_deadline = LeaseDeadline::new(requested_at, &renewal);
        drop(state.send_replace(Ok(renewal)));
        time::sleep(lease_deadline.renew_interval()).await;
        requested_at = Instant::now();
        if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
            return member_failed(None);
        }
    }
}

/// Turns the channel into the request stream of the RPC.
fn request_stream(
    mut receiver: mpsc::Receiver<LeaseKeepAliveRequest>,
) -> Messages<LeaseKeepAliveRequest> {
    Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context).map(|next| next.map(Ok))))
}

/// Returns the deadline for a response: one renewal interval from now, which leaves time to try
/// another member, but never past the lease's expiry.
fn response_deadline(lease_deadline: &LeaseDeadline) -> Option<Instant> {
    Some((Instant::now() + lease_deadline.renew_interval()).min(lease_deadline.valid_until))
}

fn classify_error(error: Error) -> KeepAliveStreamEnd {
    match error {
        Error::Refused {
            code: Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated,
            ..
        } => KeepAliveStreamEnd::Refused(error),
        _ => KeepAliveStreamEnd::Retryable,
    }
}
