//! The cluster of a client as an implementation of the contract. `table.rs` lists its calls.
//!
//! A watch or keep-alive stream counts as open when a connection has accepted it. etcd sends the
//! headers of these streams with their first answer, and a client may send its first request much
//! later. Waiting for the headers would time out idle streams.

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

use crate::call::{AnswerSlot, Attempt, Deadlines, Failure};
use crate::client::Client;
use crate::error::Error;
use crate::liveness::abandoned;
use crate::pool::{Link, Pool, Silence};
use crate::rules::{Repeat, Rules, Wait};
use crate::tokens::{RENEWALS_MAX, Tokens};

/// A longer timeout of a caller counts as this one, a year. Clocks and gRPC's metadata cannot
/// express every duration.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The requests of a stream, until an attempt reads them.
type Place<Q> = Arc<Mutex<Option<Messages<Q>>>>;

impl Client {
    /// This client's cluster as an implementation of the contract, for proxies. It uses the
    /// client's connections, and repeats calls by the client's rules. The statuses of members keep
    /// their code and text. If no member is reached within the client's timeout, or a connection
    /// breaks, the code is `Unavailable`. Streams of watches and keep-alives also end with this
    /// code if their member stops answering and the client knows another one.
    ///
    /// Each call has the token of its caller, and never this client's credentials. **But members
    /// may take the common name in this client's TLS certificate for the user of a caller without a
    /// token.** A proxy must therefore create its client with [`Client::for_proxy`].
    ///
    /// The [guide](crate::guide) describes timeouts and streams.
    #[must_use]
    pub fn remote(&self) -> Services {
        self.remote_with(self.timeout, None)
    }

    /// The same as [`Client::remote`], except that **a caller without a token acts as this client's
    /// user**. Its token is renewed when a member rejects a call. A stream that is open keeps its
    /// token.
    #[must_use]
    pub fn remote_as_user(&self) -> Services {
        self.remote_with(self.timeout, Some(Arc::clone(&self.tokens)))
    }

    /// The same as [`Client::remote`], except that a call connects and makes further attempts only
    /// for this time. A member that it has reached may take the client's whole timeout to answer.
    #[must_use]
    pub fn remote_retrying_for(&self, retrying: Duration) -> Services {
        self.remote_with(Some(retrying.min(self.timeout.unwrap_or(TIMEOUT_MAX))), None)
    }

    fn remote_with(&self, retrying: Option<Duration>, tokens: Option<Arc<Tokens>>) -> Services {
        let pool = Arc::clone(&self.pool);
        Services::with_history_of(Arc::new(Remote {
            pool,
            timeout: self.timeout,
            retrying,
            tokens,
        }))
    }
}

/// Forwards each call to a member. The parameter `send` of its functions makes one attempt.
pub(crate) struct Remote {
    pool: Arc<Pool>,
    /// The client's timeout.
    timeout: Option<Duration>,
    /// How long a call makes further attempts. It is not longer than the timeout.
    retrying: Option<Duration>,
    /// The tokens for callers that have none.
    tokens: Option<Arc<Tokens>>,
}

impl Remote {
    /// Forwards one request, and returns its answer.
    pub(crate) async fn unary<Q, A, F>(
        &self,
        _method: impl Send,
        caller: &Caller,
        request: Q,
        send: impl Fn(Arc<Link>, Caller, Q) -> F + Sync,
    ) -> Result<A, Status>
    where
        Q: Rules + Clone + Sync,
        A: Send,
        F: Future<Output = Result<A, Status>> + Send,
    {
        let answer = AnswerSlot::new();
        let attempt = |link, caller| answer.filled_by(send(link, caller, request.clone()));
        self.forward(caller, request.repeat(), request.wait(), &attempt).await?;
        Ok(answer.take())
    }

    /// Forwards one request, and opens the stream of its answers.
    pub(crate) async fn streaming<Q, A, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: Q,
        send: impl Fn(Arc<Link>, Caller, Q) -> F + Sync,
    ) -> Result<Messages<A>, Status>
    where
        Q: Rules + Clone + Sync,
        A: 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send,
    {
        // etcd opens this stream when the election has a leader. Its request is also that of the
        // call `Leader`, whose wait is short.
        let wait = if method == Method::ElectionObserve { Wait::Unlimited } else { request.wait() };
        let attempt = |link, caller| send(link, caller, request.clone());
        let (link, answers) = self.open(caller, request.repeat(), wait, attempt).await?;
        Ok(passed_on(Arc::clone(&self.pool), link.member, answers))
    }

    /// Opens a stream in both directions. Other members are tried until one reads the requests.
    pub(crate) async fn duplex<Q, A, F>(
        &self,
        _method: Method,
        caller: &Caller,
        requests: Messages<Q>,
        send: impl Fn(Arc<Link>, Caller, Messages<Q>) -> F + Sync,
    ) -> Result<Messages<A>, Status>
    where
        Q: Send + 'static,
        A: Send + 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
    {
        let unread = Mutex::new(Arc::new(Mutex::new(Some(requests))));
        let (unread, send) = (&unread, &send);
        let attempt = move |link: Arc<Link>, caller: Caller| {
            offer(unread, move |requests| send(link, caller, requests))
        };
        let (link, answers) = self.open(caller, Repeat::Always, Wait::Short, attempt).await?;
        let answers = until_silence(answers, self.pool.silence(&link));
        Ok(passed_on(Arc::clone(&self.pool), link.member, answers))
    }

    async fn open<A, F>(
        &self,
        caller: &Caller,
        repeat: Repeat,
        wait: Wait,
        attempt: impl Fn(Arc<Link>, Caller) -> F + Sync,
    ) -> Result<(Arc<Link>, Messages<A>), Status>
    where
        A: 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send,
    {
        let (has_timeout, opened) = (caller.timeout.is_some(), AnswerSlot::new());
        let attempt = |link: Arc<Link>, mut caller: Caller| {
            // A member applies a timeout to the whole stream. The client's is only for the opening.
            if !has_timeout {
                caller.timeout = None;
            }
            let opening = attempt(Arc::clone(&link), caller);
            opened.filled_by(opening.map_ok(|answers| (link, answers)))
        };
        self.forward(caller, repeat, wait, &attempt).await?;
        Ok(opened.take())
    }

    async fn forward(
        &self,
        caller: &Caller,
        repeat: Repeat,
        wait: Wait,
        attempt: Attempt<'_>,
    ) -> Result<(), Status> {
        let now = Instant::now();
        let of_caller = caller.timeout.map(|timeout| now + timeout.min(TIMEOUT_MAX));
        let of_client = self.timeout.map(|timeout| now + timeout);
        let deadlines = Deadlines {
            attempts: of_caller.into_iter().chain(self.retrying.map(|time| now + time)).min(),
            answer: match wait {
                Wait::Short => of_caller.or(of_client),
                Wait::Unlimited => of_caller,
            },
        };
        let outcome = match self.tokens.as_deref().filter(|_| caller.token.is_none()) {
            None => self.pool.call(deadlines, repeat, caller, attempt).await,
            // Boxed, so that the futures of a proxy's calls stay small.
            Some(tokens) => {
                Box::pin(self.as_user(tokens, deadlines, repeat, caller, attempt)).await
            }
        };
        outcome.map_err(|failure| match failure {
            Failure::Final { status, .. } | Failure::Pausing { status } => for_caller(&status),
            Failure::Unanswered { .. } if of_caller.is_some_and(|end| end <= Instant::now()) => {
                deadline_exceeded()
            }
            Failure::Unanswered { previous } => unanswered(previous.as_ref()),
        })
    }

    /// Makes a call with the client's token, and again with a new one if a member rejects it.
    async fn as_user(
        &self,
        tokens: &Tokens,
        deadlines: Deadlines,
        repeat: Repeat,
        caller: &Caller,
        attempt: Attempt<'_>,
    ) -> Result<(), Failure> {
        let (mut caller, mut renewals) = (caller.clone(), 0);
        loop {
            let token = tokens.get(deadlines.attempts).await.map_err(|error| {
                let status = match error {
                    Error::Refused { code, message, .. } => Status::new(code, message),
                    error => Status::unavailable(format!("the login failed: {error}")),
                };
                Failure::Final { status, previous: None }
            })?;
            token.add_to(&mut caller);
            match self.pool.call(deadlines, repeat, &caller, attempt).await {
                Err(Failure::Final { status, .. })
                    if renewals < RENEWALS_MAX
                        && tokens.allows_retry(&Error::of_status(&status)) =>
                {
                    tokens.forget(&token);
                    renewals += 1;
                }
                outcome => return outcome,
            }
        }
    }
}

/// Makes one attempt to open a stream with the requests in `unread`. They stay there if it fails or
/// is dropped.
///
/// The stream counts as open when its requests are first read, which happens only on an established
/// connection. This function does not wait for the response headers: etcd sends them with its first
/// answer, and a caller may send its first request only after the stream is open.
async fn offer<Q, A, F>(
    unread: &Mutex<Place<Q>>,
    send: impl FnOnce(Messages<Q>) -> F,
) -> Result<Messages<A>, Status>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
{
    let Some(offered) = withdraw(unread) else {
        // A silent member's connection has read the requests just when its attempt was dropped.
        return Ok(stream::iter([Err(abandoned())]).boxed());
    };
    let (taken, taking) = oneshot::channel();
    let mut opening = Box::pin(send(taken_when_read(offered, taken)));
    let opened = tokio::select! {
        biased;
        opened = &mut opening => Some(opened),
        Ok(()) = taking => None,
    };
    match opened {
        None => Ok(opening.try_flatten_stream().boxed()),
        Some(Ok(answers)) => Ok(answers),
        Some(Err(status)) => {
            if withdraw(unread).is_none() {
                // Another member would miss the requests that this one has read.
                return Ok(stream::iter([Err(status)]).boxed());
            }
            Err(status)
        }
    }
}

/// Moves the requests to a new place, so that an earlier attempt cannot take them later. Returns
/// that place, or `None` if they have been taken.
fn withdraw<Q>(unread: &Mutex<Place<Q>>) -> Option<Place<Q>> {
    let mut place = unread.lock();
    let requests = place.lock().take()?;
    let fresh = Arc::new(Mutex::new(Some(requests)));
    *place = Arc::clone(&fresh);
    Some(fresh)
}

/// A stream that takes the offered requests when it is first read, and reports that.
fn taken_when_read<Q: Send + 'static>(
    offered: Place<Q>,
    taken: oneshot::Sender<()>,
) -> Messages<Q> {
    let take = future::lazy(move |_| {
        let requests = offered.lock().take();
        // Sending fails if the attempt has ended, and then nothing waits for the report.
        taken.send(()).unwrap_or_default();
        stream::iter(requests).flatten()
    });
    stream::once(take).flatten().boxed()
}

/// The answers of a member, and an error if it becomes silent.
fn until_silence<A: 'static>(answers: Messages<A>, silence: Silence) -> Messages<A> {
    let mut open = Some((answers, silence));
    Box::pin(stream::poll_fn(move |context| {
        let Some((answers, silence)) = &mut open else { return Poll::Ready(None) };
        let next = match answers.poll_next_unpin(context) {
            Poll::Ready(next) => next,
            Poll::Pending => {
                ready!(silence.as_mut().poll(context));
                Some(Err(abandoned()))
            }
        };
        if !matches!(next, Some(Ok(_))) {
            open = None;
        }
        Poll::Ready(next)
    }))
}

/// The answers of a member, with the statuses that a caller gets.
fn passed_on<A: 'static>(pool: Arc<Pool>, member: usize, answers: Messages<A>) -> Messages<A> {
    Box::pin(answers.map(move |answer| {
        answer.map_err(|status| {
            // The caller's next stream goes to another member.
            if Repeat::Always.allows(&Error::of_status(&status)) {
                pool.record_failure(member);
            }
            for_caller(&status)
        })
    }))
}

/// A member's status without its response headers, or the status for a failure of the connection.
fn for_caller(status: &Status) -> Status {
    match Error::of_status(status) {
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

/// The status for an attempt without an answer. It must differ from that of the previous attempt,
/// which may tell the caller that its write was not executed.
fn unanswered(previous: Option<&Status>) -> Status {
    let text = "the cluster is unreachable or too slow: no member answered within the timeout";
    match previous.map(for_caller) {
        Some(previous) => Status::unavailable(format!("{text} (before: {})", previous.message())),
        None => Status::unavailable(text),
    }
}
