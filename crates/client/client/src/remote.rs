//! Exposes a client's whole cluster as an implementation of `Services`, the set of traits for the
//! client API. A proxy uses it to forward calls with retries and failover. `table.rs` implements
//! each RPC on top of the methods here.
//!
//! `Caller` is the context of the proxy's own client, such as its auth token and timeout.
//! `Messages` is a boxed stream. The type parameters `Q` and `A` are the request and response
//! messages.
//!
//! A watch or keep-alive stream counts as open as soon as a connection has accepted it. etcd sends
//! the response headers of these streams only with the first response, and a client may send its
//! first request much later. Waiting for the headers would therefore time out idle streams.

use std::error::Error as _;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, future, stream};
use parking_lot::Mutex;
use proto::Method;
use services::{Caller, Messages, Services};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Status;

use crate::call::{AttemptFn, CallDeadlines, CallFailure, ResponseSlot};
use crate::client::Client;
use crate::error::Error;
use crate::liveness::abandoned_status;
use crate::pool::{FailoverSignal, Pool, PoolMember};
use crate::retry_policy::{RequestPolicy, ResponseTime, RetryPolicy};
use crate::tokens::{TOKEN_REFRESHES_MAX, TokenCache};

/// The cap on a caller's timeout: one year. `Instant` and the gRPC timeout header cannot represent
/// every duration.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Holds the request stream of a bidirectional call until an attempt starts to read it.
type RequestSlot<Q> = Arc<Mutex<Option<Messages<Q>>>>;

impl Client {
    /// Returns this client's cluster as a [`Services`] implementation, for proxies. It uses the
    /// client's connections and retry policy. A member's status is passed on with its code and
    /// message. If no member is reached within the client's timeout, or a connection breaks, the
    /// code is `Unavailable`. Watch and keep-alive streams also end with `Unavailable` if their
    /// member stops responding and the client has another endpoint.
    ///
    /// Each call carries its caller's token, never this client's credentials. **However, if the
    /// caller has no token, members may authenticate it as the common name in this client's TLS
    /// certificate.** A proxy must therefore create its client with [`Client::for_proxy`].
    ///
    /// `docs/guide/rust-client.md` describes timeouts and streams.
    #[must_use]
    pub fn remote(&self) -> Services {
        self.remote_with(self.timeout, None)
    }

    /// Like [`Client::remote`], except that **a caller without a token acts as this client's
    /// user**. The client's token is refreshed when a member rejects it. A stream that is already
    /// open keeps its token.
    #[must_use]
    pub fn remote_as_user(&self) -> Services {
        self.remote_with(self.timeout, Some(Arc::clone(&self.tokens)))
    }

    /// Like [`Client::remote`], except that a call stops connecting and retrying after the given
    /// time. A member that has been reached may still take the client's whole timeout to respond.
    #[must_use]
    pub fn remote_retrying_for(&self, retry_time: Duration) -> Services {
        self.remote_with(Some(retry_time.min(self.timeout.unwrap_or(TIMEOUT_MAX))), None)
    }

    fn remote_with(
        &self,
        retry_period: Option<Duration>,
        tokens: Option<Arc<TokenCache>>,
    ) -> Services {
        let pool = Arc::clone(&self.pool);
        Services::of(Arc::new(RemoteCluster { pool, timeout: self.timeout, retry_period, tokens }))
    }
}

/// Forwards each call to a member. In each method, the `send` parameter makes one attempt.
pub(crate) struct RemoteCluster {
    pool: Arc<Pool>,
    /// The client's timeout.
    timeout: Option<Duration>,
    /// How long a call keeps retrying. It is not longer than `timeout`.
    retry_period: Option<Duration>,
    /// Supplies the client's own token to callers that have none.
    tokens: Option<Arc<TokenCache>>,
}

impl RemoteCluster {
    /// Forwards a unary call.
    pub(crate) async fn unary<Q, A, F>(
        &self,
        _method: impl Send,
        caller: &Caller,
        request: Q,
        send: impl Fn(Arc<PoolMember>, Caller, Q) -> F + Sync,
    ) -> Result<A, Status>
    where
        Q: RequestPolicy + Clone + Sync,
        A: Send,
        F: Future<Output = Result<A, Status>> + Send,
    {
        let slot = ResponseSlot::new();
        let attempt = |member, caller| slot.capture(send(member, caller, request.clone()));
        self.forward(caller, request.retry_policy(), request.response_time(), &attempt).await?;
        Ok(slot.take())
    }

    /// Forwards a server-streaming call.
    pub(crate) async fn streaming<Q, A, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: Q,
        send: impl Fn(Arc<PoolMember>, Caller, Q) -> F + Sync,
    ) -> Result<Messages<A>, Status>
    where
        Q: RequestPolicy + Clone + Sync,
        A: 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send,
    {
        // etcd does not open an `Observe` stream until the election has a leader. This has to be
        // decided by the method, because the `Leader` RPC has the same request type and responds
        // quickly.
        let response_time = if method == Method::ElectionObserve {
            ResponseTime::Unlimited
        } else {
            request.response_time()
        };
        let attempt = |member, caller| send(member, caller, request.clone());
        let (member, responses) =
            self.open_stream(caller, request.retry_policy(), response_time, attempt).await?;
        Ok(relay_responses(Arc::clone(&self.pool), member.index, responses))
    }

    /// Forwards a bidirectional streaming call. Tries members until one of them starts to read the
    /// requests.
    pub(crate) async fn duplex<Q, A, F>(
        &self,
        _method: Method,
        caller: &Caller,
        requests: Messages<Q>,
        send: impl Fn(Arc<PoolMember>, Caller, Messages<Q>) -> F + Sync,
    ) -> Result<Messages<A>, Status>
    where
        Q: Send + 'static,
        A: Send + 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
    {
        let unread_requests = Mutex::new(Arc::new(Mutex::new(Some(requests))));
        let unread_requests = &unread_requests;
        let send = &send;
        let attempt = move |member: Arc<PoolMember>, caller: Caller| {
            try_open_duplex(unread_requests, move |requests| send(member, caller, requests))
        };
        let (member, responses) =
            self.open_stream(caller, RetryPolicy::Idempotent, ResponseTime::Short, attempt).await?;
        let responses = until_failover(responses, self.pool.failover_signal(&member));
        Ok(relay_responses(Arc::clone(&self.pool), member.index, responses))
    }

    /// Opens a stream, with retries. Returns the member that accepted it, and its responses.
    async fn open_stream<A, F>(
        &self,
        caller: &Caller,
        policy: RetryPolicy,
        response_time: ResponseTime,
        attempt: impl Fn(Arc<PoolMember>, Caller) -> F + Sync,
    ) -> Result<(Arc<PoolMember>, Messages<A>), Status>
    where
        A: 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send,
    {
        let has_timeout = caller.timeout.is_some();
        let opened = ResponseSlot::new();
        let attempt = |member: Arc<PoolMember>, mut caller: Caller| {
            // A member applies the timeout header to the whole stream. The client's own timeout
            // limits only the opening of the stream, so send a timeout only if the caller has set
            // one.
            if !has_timeout {
                caller.timeout = None;
            }
            let opening = attempt(Arc::clone(&member), caller);
            opened.capture(opening.map_ok(|responses| (member, responses)))
        };
        self.forward(caller, policy, response_time, &attempt).await?;
        Ok(opened.take())
    }

    /// Runs the retry loop for one call. Combines the caller's and the client's timeouts, and
    /// converts a failure to the status for the caller.
    async fn forward(
        &self,
        caller: &Caller,
        policy: RetryPolicy,
        response_time: ResponseTime,
        attempt: AttemptFn<'_>,
    ) -> Result<(), Status> {
        let now = Instant::now();
        let caller_deadline = caller.timeout.map(|timeout| now + timeout.min(TIMEOUT_MAX));
        let client_deadline = self.timeout.map(|timeout| now + timeout);
        let deadlines = CallDeadlines {
            attempts: caller_deadline
                .into_iter()
                .chain(self.retry_period.map(|time| now + time))
                .min(),
            response: match response_time {
                ResponseTime::Short => caller_deadline.or(client_deadline),
                ResponseTime::Unlimited => caller_deadline,
            },
        };
        let outcome = match self.tokens.as_deref().filter(|_| caller.token.is_none()) {
            None => self.pool.call(deadlines, policy, caller, attempt).await,
            // Boxed, so that a proxy's call futures stay small.
            Some(tokens) => {
                Box::pin(self.call_as_user(tokens, deadlines, policy, caller, attempt)).await
            }
        };
        outcome.map_err(|failure| match failure {
            CallFailure::Final { status, .. } | CallFailure::TimedOutInBackoff { status } => {
                status_for_caller(&status)
            }
            CallFailure::TimedOutInAttempt { .. }
                if caller_deadline.is_some_and(|deadline| deadline <= Instant::now()) =>
            {
                deadline_exceeded()
            }
            CallFailure::TimedOutInAttempt { previous } => timeout_status(previous.as_ref()),
        })
    }

    /// Makes a call with the client's token, and retries with a new token if a member rejects it.
    async fn call_as_user(
        &self,
        tokens: &TokenCache,
        deadlines: CallDeadlines,
        policy: RetryPolicy,
        caller: &Caller,
        attempt: AttemptFn<'_>,
    ) -> Result<(), CallFailure> {
        let mut caller = caller.clone();
        let mut refreshes = 0;
        loop {
            let token = tokens.get(deadlines.attempts).await.map_err(|error| {
                let status = match error {
                    Error::Refused { code, message, .. } => Status::new(code, message),
                    error => Status::unavailable(format!("the login failed: {error}")),
                };
                CallFailure::Final { status, previous: None }
            })?;
            token.add_to(&mut caller);
            match self.pool.call(deadlines, policy, &caller, attempt).await {
                Err(CallFailure::Final { status, .. })
                    if refreshes < TOKEN_REFRESHES_MAX
                        && tokens.allows_retry(&Error::from_status(&status)) =>
                {
                    tokens.invalidate(&token);
                    refreshes += 1;
                }
                outcome => return outcome,
            }
        }
    }
}

/// Makes one attempt to open a bidirectional stream with the requests in `unread_requests`. If the
/// attempt fails or is dropped before it reads them, they remain there for the next attempt.
///
/// The stream counts as open when its requests are first polled, which happens only on an
/// established connection. This function does not wait for the response headers: etcd sends them
/// with its first response, and a caller may not send its first request until the stream is open.
async fn try_open_duplex<Q, A, F>(
    unread_requests: &Mutex<RequestSlot<Q>>,
    send: impl FnOnce(Messages<Q>) -> F,
) -> Result<Messages<A>, Status>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
{
    let Some(slot) = reclaim_requests(unread_requests) else {
        // The previous attempt was abandoned because its member was unresponsive, but it took the
        // requests at that same moment. They cannot be sent again.
        return Ok(stream::iter([Err(abandoned_status())]).boxed());
    };
    let (taken_sender, taken_receiver) = oneshot::channel();
    let mut opening = Box::pin(send(take_on_first_poll(slot, taken_sender)));
    let opened = tokio::select! {
        biased;
        opened = &mut opening => Some(opened),
        Ok(()) = taken_receiver => None,
    };
    match opened {
        None => Ok(opening.try_flatten_stream().boxed()),
        Some(Ok(responses)) => Ok(responses),
        Some(Err(status)) => {
            if reclaim_requests(unread_requests).is_none() {
                // Do not retry: another member would miss the requests that this one has consumed.
                return Ok(stream::iter([Err(status)]).boxed());
            }
            Err(status)
        }
    }
}

/// Moves the requests to a new slot, so that an earlier attempt cannot take them later. Returns the
/// new slot, or `None` if the requests have already been taken.
fn reclaim_requests<Q>(unread_requests: &Mutex<RequestSlot<Q>>) -> Option<RequestSlot<Q>> {
    let mut slot = unread_requests.lock();
    let requests = slot.lock().take()?;
    let new_slot = Arc::new(Mutex::new(Some(requests)));
    *slot = Arc::clone(&new_slot);
    Some(new_slot)
}

/// Returns a stream that takes the requests out of `slot` on its first poll, and then signals
/// `taken_sender`.
fn take_on_first_poll<Q: Send + 'static>(
    slot: RequestSlot<Q>,
    taken_sender: oneshot::Sender<()>,
) -> Messages<Q> {
    let take = future::lazy(move |_| {
        let requests = slot.lock().take();
        // Sending fails only if the attempt has ended, and then nothing waits for the signal.
        taken_sender.send(()).unwrap_or_default();
        stream::iter(requests).flatten()
    });
    stream::once(take).flatten().boxed()
}

/// Yields `responses`, and ends with an error if the member becomes unresponsive.
fn until_failover<A: 'static>(responses: Messages<A>, failover: FailoverSignal) -> Messages<A> {
    let mut state = Some((responses, failover));
    Box::pin(stream::poll_fn(move |context| {
        let Some((responses, failover)) = &mut state else { return Poll::Ready(None) };
        let next = match responses.poll_next_unpin(context) {
            Poll::Ready(next) => next,
            Poll::Pending => {
                ready!(failover.as_mut().poll(context));
                Some(Err(abandoned_status()))
            }
        };
        if !matches!(next, Some(Ok(_))) {
            state = None;
        }
        Poll::Ready(next)
    }))
}

/// Relays a member's responses to the caller, translating errors with [`status_for_caller`].
fn relay_responses<A: 'static>(
    pool: Arc<Pool>,
    member_index: usize,
    responses: Messages<A>,
) -> Messages<A> {
    Box::pin(responses.map(move |response| {
        response.map_err(|status| {
            // Avoid this member, so that the caller's next stream goes to another one.
            if RetryPolicy::Idempotent.allows(&Error::from_status(&status)) {
                pool.record_failure(member_index);
            }
            status_for_caller(&status)
        })
    }))
}

/// Converts a status for the proxy's caller. Strips the response headers from a member's status,
/// and turns a connection failure into `Unavailable`.
fn status_for_caller(status: &Status) -> Status {
    match Error::from_status(status) {
        Error::Connect { message } => {
            Status::unavailable(format!("the cluster is unreachable: {message}"))
        }
        Error::Transport { message } => {
            Status::unavailable(format!("the connection to the cluster broke: {message}"))
        }
        Error::Deadline { .. } if status.source().is_some() => deadline_exceeded(),
        _ => {
            let details = Bytes::copy_from_slice(status.details());
            Status::with_details(status.code(), status.message(), details)
        }
    }
}

fn deadline_exceeded() -> Status {
    Status::deadline_exceeded(Error::Deadline { last: None }.to_string())
}

/// Returns the status for an attempt that timed out. The previous attempt's status must not be
/// returned as it is, because it could wrongly tell the caller that its write was not executed.
fn timeout_status(previous: Option<&Status>) -> Status {
    let text = "the cluster is unreachable or too slow: no member answered within the timeout";
    match previous.map(status_for_caller) {
        Some(previous) => Status::unavailable(format!("{text} (before: {})", previous.message())),
        None => Status::unavailable(text),
    }
}
