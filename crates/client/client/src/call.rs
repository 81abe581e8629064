//! The retry loop: sends a request to a member, and retries it with backoff where that is safe.
//!
//! A *call* consists of one or more *attempts*. The `Pool` of cluster members picks the member for
//! each attempt. `Caller` is a request's context, with its auth token and timeout.

use std::collections::hash_map::RandomState;
use std::error::Error as _;
use std::hash::{BuildHasher, Hasher};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::Reason;
use services::Caller;
use tokio::time::{self, Instant};
use tonic::Status;

use crate::client::Client;
use crate::error::Error;
use crate::liveness::{abandoned_status, unsent_status};
use crate::pool::{Pool, PoolMember};
use crate::retry_policy::{RequestPolicy, RetryPolicy};
use crate::tokens::TOKEN_REFRESHES_MAX;

/// The initial and the maximum backoff after all members have failed. etcd's clients use the same
/// initial backoff. The maximum is about the duration of an election.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The maximum number of attempts per call, as in etcd's clients. It bounds calls that have no
/// timeout.
const ATTEMPTS_MAX: usize = 100;

/// The delay between retries of a rate-limited call, and the number of such retries. Together they
/// allow a wait of one minute. In that time, even the lowest rate limit admits a few dozen
/// concurrent calls.
const RATE_LIMIT_DELAY: Duration = Duration::from_millis(100);
const RATE_LIMIT_RETRIES_MAX: usize = 600;

/// Makes one attempt against a member, and stores the response in a [`ResponseSlot`].
pub(crate) type AttemptFn<'a> =
    &'a (dyn Fn(Arc<PoolMember>, Caller) -> BoxFuture<'a, Result<(), Status>> + Sync);

/// Holds the response of the successful attempt. This keeps the response type out of the retry
/// loops, so they are compiled once instead of once for each of about a hundred RPCs.
pub(crate) struct ResponseSlot<A>(Mutex<Option<A>>);

impl<A: Send> ResponseSlot<A> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Wraps `attempt` in a type-erased future that stores its response in this slot.
    pub(crate) fn capture<'a>(
        &'a self,
        attempt: impl Future<Output = Result<A, Status>> + Send + 'a,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(attempt.map_ok(|response| *self.0.lock() = Some(response)))
    }

    pub(crate) fn take(&self) -> A {
        self.0.lock().take().expect("a successful attempt must have stored its response")
    }
}

/// The deadlines of one call. `None` means no deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallDeadlines {
    /// The deadline for connecting to a member and for starting another attempt.
    pub(crate) attempts: Option<Instant>,
    /// The deadline for a connected member to respond. It is not earlier than `attempts`.
    pub(crate) response: Option<Instant>,
}

impl CallDeadlines {
    /// Uses one deadline for the whole call.
    pub(crate) fn single(deadline: Option<Instant>) -> Self {
        Self { attempts: deadline, response: deadline }
    }
}

/// Why a call failed. `previous` is the status of the attempt before the last one.
#[derive(Debug)]
pub(crate) enum CallFailure {
    /// The last attempt failed, and no retry is allowed.
    Final { status: Status, previous: Option<Status> },
    /// The last attempt failed, and the deadline passed during the backoff.
    TimedOutInBackoff { status: Status },
    /// The deadline passed during the last attempt.
    TimedOutInAttempt { previous: Option<Status> },
}

impl From<CallFailure> for Error {
    fn from(failure: CallFailure) -> Self {
        let last = match failure {
            CallFailure::Final { status, previous } => match Self::from_status(&status) {
                Self::Deadline { .. } => previous,
                error => return error,
            },
            CallFailure::TimedOutInBackoff { status } => Some(status),
            CallFailure::TimedOutInAttempt { previous } => previous,
        };
        Self::Deadline { last: last.map(|status| Box::new(Self::from_status(&status))) }
    }
}

/// Builds a closure that makes one attempt with the given `Services` method: `send!(kv.put)`.
macro_rules! send {
    ($service:ident . $function:ident) => {
        |connection, caller, request| async move {
            connection.services.$service.$function(&caller, request).await
        }
    };
}
pub(crate) use send;

/// Exponential backoff between attempts. There is no delay until every member has been tried. Each
/// such round is followed by a delay, which doubles up to [`BACKOFF_MAX`].
pub(crate) struct RetryBackoff {
    member_count: usize,
    attempts: usize,
    delay: Duration,
}

impl RetryBackoff {
    pub(crate) fn new(member_count: usize) -> Self {
        assert!(member_count > 0, "a pool has at least one member");
        Self { member_count, attempts: 0, delay: BACKOFF_MIN }
    }

    /// Counts a failed attempt. Returns how long to wait before the next one.
    pub(crate) fn next_delay(&mut self) -> Duration {
        self.attempts += 1;
        if !self.attempts.is_multiple_of(self.member_count) {
            return Duration::ZERO;
        }
        let delay = self.delay;
        self.delay = (delay * 2).min(BACKOFF_MAX);
        // Jitter of 50% to 100% keeps clients that failed together from retrying together.
        let random = RandomState::new().build_hasher().finish();
        delay.mul_f64(0.5 + 0.5 * (random as f64 / u64::MAX as f64))
    }
}

impl Client {
    /// Sends a request until a member responds, the retry policy forbids another attempt, or the
    /// client's timeout expires. If a member rejects the auth token, retries with a new token.
    pub(crate) async fn call<M, R, F>(
        &self,
        message: M,
        send: impl Fn(Arc<PoolMember>, Caller, M) -> F + Sync,
    ) -> Result<R, Error>
    where
        M: RequestPolicy + Clone + Sync,
        R: Send,
        F: Future<Output = Result<R, Status>> + Send,
    {
        let slot = ResponseSlot::new();
        let attempt = |member, caller| slot.capture(send(member, caller, message.clone()));
        self.call_as_user(message.retry_policy(), &attempt).await.map(|()| slot.take())
    }

    /// Runs the retry loop with the client's auth token. Also refreshes a rejected token and, if
    /// enabled, waits out the user's rate limit.
    async fn call_as_user(&self, policy: RetryPolicy, attempt: AttemptFn<'_>) -> Result<(), Error> {
        let mut deadline = self.deadline();
        let mut token_refreshes = 0;
        let mut rate_limit_retries = 0;
        loop {
            let token = self.tokens.get(deadline).await?;
            let attempts_deadline =
                deadline.or_else(|| Instant::now().checked_add(self.retry_period?));
            let caller = self.caller(&token);
            let deadlines = CallDeadlines { attempts: attempts_deadline, response: deadline };
            let error = match self.pool.call(deadlines, policy, &caller, attempt).await {
                Ok(()) => return Ok(()),
                Err(failure) => Error::from(failure),
            };
            if self.waits_at_rate_limit
                && rate_limit_retries < RATE_LIMIT_RETRIES_MAX
                && is_rate_limited(&error)
            {
                time::sleep(RATE_LIMIT_DELAY).await;
                deadline = self.deadline();
                rate_limit_retries += 1;
                continue;
            }
            if token_refreshes == TOKEN_REFRESHES_MAX || !self.tokens.allows_retry(&error) {
                return Err(error);
            }
            self.tokens.invalidate(&token);
            token_refreshes += 1;
        }
    }
}

impl Pool {
    /// Makes attempts until one succeeds, `policy` forbids a retry, or a deadline passes.
    pub(crate) async fn call(
        &self,
        deadlines: CallDeadlines,
        policy: RetryPolicy,
        caller: &Caller,
        attempt: AttemptFn<'_>,
    ) -> Result<(), CallFailure> {
        let mut backoff = RetryBackoff::new(self.member_count());
        let mut previous_status = None;
        // Limit the failovers. If the request itself stalls each member that executes it, it would
        // otherwise fail over forever.
        let mut failovers_left = backoff.member_count;
        loop {
            let member = self.pick();
            let mut caller = caller.clone();
            // Propagate the timeout, so that the member does not keep working for a client that has
            // stopped waiting.
            caller.timeout =
                deadlines.response.map(|end| end.saturating_duration_since(Instant::now()));
            let outcome = {
                let sending = attempt(Arc::clone(&member), caller);
                let running =
                    pin!(self.run_with_failover(&member, policy, &mut failovers_left, sending));
                await_response(&member, deadlines, running).await
            };
            let status = match outcome {
                Some(Ok(())) => {
                    self.record_success(member.index);
                    return Ok(());
                }
                Some(Err(status)) => status,
                None => {
                    // This member may be stuck, so route later calls to the others.
                    self.record_failure(member.index);
                    return Err(CallFailure::TimedOutInAttempt { previous: previous_status });
                }
            };
            let error = Error::from_status(&status);
            let timed_out = matches!(error, Error::Deadline { .. });
            // Avoid this member for later calls, even if the current call cannot be retried. The
            // other members may not have the same problem.
            if timed_out || RetryPolicy::Idempotent.allows(&error) {
                self.record_failure(member.index);
            }
            // A status with an error source was created locally, and not by the member. The
            // connection has its own timer for the same timeout, and that timer fired first.
            if timed_out && status.source().is_some() {
                return Err(CallFailure::TimedOutInAttempt { previous: previous_status });
            }
            // If a learner has rejected the request, try each member only once. The learner is
            // unlikely to be promoted during the call.
            let attempts_max = match error.reason() {
                Reason::NotSupportedForLearner => self.member_count(),
                _ => ATTEMPTS_MAX,
            };
            if !policy.allows(&error) || backoff.attempts + 1 >= attempts_max {
                return Err(CallFailure::Final { status, previous: previous_status });
            }
            if with_deadline(deadlines.attempts, time::sleep(backoff.next_delay())).await.is_none()
            {
                return Err(CallFailure::TimedOutInBackoff { status });
            }
            previous_status = Some(status);
        }
    }

    /// Runs an attempt that has not been polled yet. Abandons it if the member becomes unresponsive
    /// and the request can safely go to another member.
    async fn run_with_failover(
        &self,
        member: &PoolMember,
        policy: RetryPolicy,
        failovers_left: &mut usize,
        mut attempt: BoxFuture<'_, Result<(), Status>>,
    ) -> Result<(), Status> {
        let Some(liveness) = &member.liveness else { return attempt.await };
        if policy == RetryPolicy::AtMostOnce && !member.is_connected() {
            // A request that waits for a connection is sent as soon as the connection is up, and
            // cannot be canceled reliably. So first connect with a harmless request, which can be
            // abandoned, and only then start the write.
            let connected = self.unless_unresponsive(member, liveness.connect()).await;
            if let Err(status) = connected.unwrap_or_else(|| Err(unsent_status()))
                && policy.allows(&Error::from_status(&status))
            {
                return Err(status);
            }
        }
        if let Some(output) = self.unless_unresponsive(member, attempt.as_mut()).await {
            return output;
        }
        if policy == RetryPolicy::Idempotent && *failovers_left > 0 {
            *failovers_left -= 1;
            return Err(abandoned_status());
        }
        attempt.await
    }
}

/// Returns whether the user hit a per-user rate limit. Only the message distinguishes this from
/// other causes of `ResourceExhausted`.
fn is_rate_limited(error: &Error) -> bool {
    matches!(error, Error::Refused { message, .. } if message.ends_with("requests per second"))
}

/// Returns the output of an attempt, or `None` on timeout. The attempt may run past
/// `deadlines.attempts` only if the member is connected.
async fn await_response<F: Future>(
    member: &PoolMember,
    deadlines: CallDeadlines,
    mut attempt: Pin<&mut F>,
) -> Option<F::Output> {
    if let Some(output) = with_deadline(deadlines.attempts, attempt.as_mut()).await {
        return Some(output);
    }
    if deadlines.response == deadlines.attempts || !member.is_connected() {
        return None;
    }
    with_deadline(deadlines.response, attempt).await
}

/// Returns the output of `future`, or `None` if the deadline passes first.
pub(crate) async fn with_deadline<F: Future>(
    deadline: Option<Instant>,
    future: F,
) -> Option<F::Output> {
    match deadline {
        Some(deadline) => time::timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}
