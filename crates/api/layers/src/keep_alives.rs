//! A gRPC proxy layer that multiplexes the lease keep-alives of many clients onto a few streams to
//! the upstream cluster, and coalesces renewals of the same lease.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use services::{Caller, Code, Lease, Messages, Services, Status, async_trait};
use tokio::sync::{mpsc, oneshot, watch};

use crate::upstream::{detached, retryable_status, stream_ended};

/// The maximum number of concurrent renewals per client stream, the same as on a member.
const CLIENT_RENEWALS_MAX: usize = 128;

/// The capacity of the queue to a shared stream's task. The task drains the queue without waiting
/// for the upstream.
const QUEUED_RENEWALS_MAX: usize = 1_024;

/// The maximum number of renewals that wait for a response on a shared stream. This many use a few
/// MiB.
const WAITING_RENEWALS_MAX: usize = 65_536;

/// Multiplexes the keep-alives of all callers with the same credentials onto one upstream stream.
///
/// At most one request per lease is in flight, and renewals that arrive in the meantime share the
/// next request. So the upstream always renews the lease after the client sent its request, and the
/// client can rely on the returned TTL.
#[must_use]
pub fn merge_keep_alives(mut services: Services) -> Services {
    services.lease = Arc::new(KeepAliveLayer { upstream: services.lease, streams: Arc::default() });
    services
}

struct KeepAliveLayer {
    upstream: Arc<dyn Lease>,
    streams: Arc<Mutex<HashMap<StreamKey, SharedStream>>>,
}

/// The properties of a caller that affect the upstream's responses. Callers with equal keys share a
/// stream.
#[derive(Clone, Eq, Hash, PartialEq)]
struct StreamKey {
    token: Option<Arc<str>>,
    certified_user: Option<String>,
    requires_leader: bool,
}

/// A handle to the task that drives a shared stream. The task exits when no client uses it.
struct SharedStream {
    renewals: mpsc::WeakSender<Renewal>,
    failure: FailureReceiver,
}

/// Receives the error of a shared stream. The error is set before the pending renewals are dropped.
type FailureReceiver = watch::Receiver<Option<Status>>;

type ReplySender = oneshot::Sender<Result<pb::LeaseKeepAliveResponse, Status>>;

/// A lease ID, and the channel for the response.
type Renewal = (i64, ReplySender);

impl KeepAliveLayer {
    /// Returns the shared stream for the caller's credentials, and starts one if none is running.
    fn join_stream(&self, caller: &Caller) -> (mpsc::Sender<Renewal>, FailureReceiver) {
        let stream_key = StreamKey {
            token: caller.token.clone(),
            certified_user: caller.certified_user().map(str::to_owned),
            requires_leader: caller.requires_leader,
        };
        let mut streams = self.streams.lock();
        if let Some(shared) = streams.get(&stream_key)
            && shared.failure.borrow().is_none()
            && let Some(renewals) = shared.renewals.upgrade()
        {
            return (renewals, shared.failure.clone());
        }
        let (renewals, mut queue) = mpsc::channel(QUEUED_RENEWALS_MAX);
        let (failure_sender, failure) = watch::channel(None);
        let own_failure = failure.clone();
        let shared = SharedStream { renewals: renewals.downgrade(), failure: failure.clone() };
        streams.insert(stream_key.clone(), shared);
        drop(streams);
        let upstream = Arc::clone(&self.upstream);
        let caller = detached(caller);
        let streams = Arc::clone(&self.streams);
        tokio::spawn(async move {
            let mut in_flight = InFlightRenewals::default();
            failure_sender.send_replace(in_flight.run(&upstream, &caller, &mut queue).await.err());
            let mut streams = streams.lock();
            // Remove this stream's entry, unless a newer stream has replaced it.
            if streams
                .get(&stream_key)
                .is_some_and(|shared| shared.failure.same_channel(&own_failure))
            {
                streams.remove(&stream_key);
            }
        });
        (renewals, failure)
    }
}

#[async_trait]
impl Lease for KeepAliveLayer {
    services::forward! {
        upstream;
        lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }

    async fn lease_keep_alive(
        &self,
        caller: &Caller,
        requests: Messages<pb::LeaseKeepAliveRequest>,
    ) -> Result<Messages<pb::LeaseKeepAliveResponse>, Status> {
        let (renewals, failure) = self.join_stream(caller);
        let renewal_failure = failure.clone();
        let renew = move |request: pb::LeaseKeepAliveRequest| {
            renew(request.id, renewals.clone(), renewal_failure.clone())
        };
        let responses = requests.map_ok(renew).try_buffered(CLIENT_RENEWALS_MAX).boxed();
        Ok(stream::try_unfold((responses, failure), next_response).boxed())
    }
}

async fn renew(
    lease_id: i64,
    renewals: mpsc::Sender<Renewal>,
    mut failure: FailureReceiver,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let (reply, response) = oneshot::channel();
    if renewals.send((lease_id, reply)).await.is_ok()
        && let Ok(response) = response.await
    {
        return response;
    }
    Err(wait_for_failure(&mut failure).await)
}

type ClientStreamState = (Messages<pb::LeaseKeepAliveResponse>, FailureReceiver);

/// Returns the next response for a client. If the shared stream fails, this fails even when the
/// client is idle.
async fn next_response(
    (mut responses, mut failure): ClientStreamState,
) -> Result<Option<(pb::LeaseKeepAliveResponse, ClientStreamState)>, Status> {
    let response = tokio::select! {
        biased;
        response = responses.try_next() => response?,
        status = wait_for_failure(&mut failure) => return Err(status),
    };
    Ok(response.map(|response| (response, (responses, failure))))
}

async fn wait_for_failure(failure: &mut FailureReceiver) -> Status {
    let status = failure.wait_for(Option::is_some).await.ok().and_then(|it| Option::clone(&it));
    status.unwrap_or_else(stream_ended)
}

/// The requests on a shared stream that are waiting for a response.
#[derive(Default)]
struct InFlightRenewals {
    /// The lease IDs in request order, each with the clients that are waiting for that response.
    requests: VecDeque<(i64, Vec<ReplySender>)>,
    /// For each lease in `requests`, the clients whose renewals arrived after that lease's request
    /// was queued.
    next_batch: HashMap<i64, Vec<ReplySender>>,
    /// The total number of waiting clients in `requests` and `next_batch`.
    waiting: usize,
}

impl InFlightRenewals {
    /// Serves `queue` until no client uses it, or the upstream fails.
    async fn run(
        &mut self,
        upstream: &Arc<dyn Lease>,
        caller: &Caller,
        queue: &mut mpsc::Receiver<Renewal>,
    ) -> Result<(), Status> {
        let (mut requests, mut responses) = open_upstream(upstream, caller);
        // How many entries of `self.requests` have been written to the current upstream stream.
        let mut forwarded = 0;
        loop {
            for (id, _) in self.requests.range(forwarded..) {
                // If the upstream has dropped the request stream, its response stream reports why.
                requests.send(*id).ok();
            }
            forwarded = self.requests.len();
            tokio::select! {
                renewal = queue.recv(), if self.waiting < WAITING_RENEWALS_MAX => match renewal {
                    Some(renewal) => self.add(renewal),
                    None => return Ok(()),
                },
                next = responses.next() => match next.unwrap_or_else(|| Err(stream_ended())) {
                    Ok(response)
                        if self.requests.front().is_some_and(|(id, _)| *id == response.id) =>
                    {
                        self.complete_oldest(&Ok(response));
                        forwarded -= 1;
                    }
                    Ok(_) => return Err(Status::unavailable("the cluster renewed another lease")),
                    // The caller lacks permission for the keys of the oldest request's lease. Only
                    // that request fails, but the error ends the upstream stream, so resend the
                    // other requests on a new one.
                    Err(status) if status.code() == Code::PermissionDenied && forwarded > 0 => {
                        self.complete_oldest(&Err(status));
                        (requests, responses) = open_upstream(upstream, caller);
                        forwarded = 0;
                    }
                    Err(status) if status.message().starts_with("etcdserver: ") => {
                        return Err(status);
                    }
                    Err(status) => return Err(retryable_status(status)),
                },
            }
        }
    }

    fn add(&mut self, (id, reply): Renewal) {
        self.waiting += 1;
        match self.next_batch.entry(id) {
            Entry::Occupied(next_batch) => next_batch.into_mut().push(reply),
            Entry::Vacant(next_batch) => {
                next_batch.insert(Vec::new());
                self.requests.push_back((id, vec![reply]));
            }
        }
    }

    /// Completes the oldest request, and queues another one if more clients are waiting to renew
    /// that lease.
    fn complete_oldest(&mut self, response: &Result<pb::LeaseKeepAliveResponse, Status>) {
        let (id, replies) =
            self.requests.pop_front().expect("a response implies an in-flight request");
        self.waiting -= replies.len();
        for reply in replies {
            // The client may have disconnected, which is fine.
            reply.send(response.clone()).ok();
        }
        if let Some(next_batch) =
            self.next_batch.remove(&id).filter(|next_batch| !next_batch.is_empty())
        {
            self.next_batch.insert(id, Vec::new());
            self.requests.push_back((id, next_batch));
        }
    }
}

/// Returns the two halves of a new upstream stream. The call starts only when the responses are
/// first polled: etcd sends its headers with the first response, so awaiting the call before
/// sending a request would hang. The request channel is unbounded, but [`WAITING_RENEWALS_MAX`]
/// limits its length.
fn open_upstream(
    upstream: &Arc<dyn Lease>,
    caller: &Caller,
) -> (mpsc::UnboundedSender<i64>, Messages<pb::LeaseKeepAliveResponse>) {
    let (sender, mut ids) = mpsc::unbounded_channel::<i64>();
    let requests = stream::poll_fn(move |context| ids.poll_recv(context));
    let requests: Messages<_> = requests.map(|id| Ok(pb::LeaseKeepAliveRequest { id })).boxed();
    let upstream = Arc::clone(upstream);
    let caller = caller.clone();
    let call = async move { upstream.lease_keep_alive(&caller, requests).await };
    (sender, stream::once(call).try_flatten().boxed())
}

#[cfg(test)]
mod tests;
