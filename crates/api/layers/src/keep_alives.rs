//! Sends the renewals of many clients on few streams, and merges those of one lease.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use services::{Caller, Code, Lease, Messages, Services, Status, async_trait};
use tokio::sync::{mpsc, oneshot, watch};

use crate::upstream::{broken, detached, ended};

/// Renewals of a client's stream that run at once, as on a member.
const RENEWALS_MAX: usize = 128;

/// Renewals that wait for the task of a shared stream. It takes them without waiting for anything.
const QUEUED_MAX: usize = 1_024;

/// Renewals that wait for an answer on a shared stream. They take a few MiB.
const WAITING_MAX: usize = 65_536;

/// Sends the keep-alives of all callers with the same credentials on one stream.
///
/// At most one request for a lease is in flight. Renewals that arrive meanwhile share the next
/// one. So the upstream has renewed the lease after the client has asked, and the TTL holds.
#[must_use]
pub fn merge_keep_alives(mut services: Services) -> Services {
    services.lease = Arc::new(KeepAlives { upstream: services.lease, shared: Arc::default() });
    services
}

struct KeepAlives {
    upstream: Arc<dyn Lease>,
    shared: Arc<Mutex<HashMap<Credentials, SharedStream>>>,
}

/// The facts about a caller on which the upstream's answers depend.
#[derive(Clone, Eq, Hash, PartialEq)]
struct Credentials {
    token: Option<Arc<str>>,
    certified_user: Option<String>,
    requires_leader: bool,
}

/// The way to the task of a shared stream. The task ends when no client uses it.
struct SharedStream {
    renewals: mpsc::WeakSender<Renewal>,
    failure: Failure,
}

/// The error of a shared stream. It is set before the renewals that wait are dropped.
type Failure = watch::Receiver<Option<Status>>;

type Reply = oneshot::Sender<Result<pb::LeaseKeepAliveResponse, Status>>;

/// A lease, and the place for the answer.
type Renewal = (i64, Reply);

impl KeepAlives {
    fn join(&self, caller: &Caller) -> (mpsc::Sender<Renewal>, Failure) {
        let credentials = Credentials {
            token: caller.token.clone(),
            certified_user: caller.certified_user().map(str::to_owned),
            requires_leader: caller.requires_leader,
        };
        let mut streams = self.shared.lock();
        if let Some(shared) = streams.get(&credentials)
            && shared.failure.borrow().is_none()
            && let Some(renewals) = shared.renewals.upgrade()
        {
            return (renewals, shared.failure.clone());
        }
        let (renewals, mut queue) = mpsc::channel(QUEUED_MAX);
        let (fail, failure) = watch::channel(None);
        let own = failure.clone();
        let shared = SharedStream { renewals: renewals.downgrade(), failure: failure.clone() };
        streams.insert(credentials.clone(), shared);
        drop(streams);
        let (upstream, caller) = (Arc::clone(&self.upstream), detached(caller));
        let streams = Arc::clone(&self.shared);
        tokio::spawn(async move {
            let mut in_flight = InFlight::default();
            fail.send_replace(in_flight.run(&upstream, &caller, &mut queue).await.err());
            let mut streams = streams.lock();
            if streams.get(&credentials).is_some_and(|shared| shared.failure.same_channel(&own)) {
                streams.remove(&credentials);
            }
        });
        (renewals, failure)
    }
}

#[async_trait]
impl Lease for KeepAlives {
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
        let (renewals, failure) = self.join(caller);
        let of_renewals = failure.clone();
        let renew = move |request: pb::LeaseKeepAliveRequest| {
            renew(request.id, renewals.clone(), of_renewals.clone())
        };
        let answers = requests.map_ok(renew).try_buffered(RENEWALS_MAX).boxed();
        Ok(stream::try_unfold((answers, failure), next_answer).boxed())
    }
}

async fn renew(
    id: i64,
    renewals: mpsc::Sender<Renewal>,
    mut failure: Failure,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let (reply, answer) = oneshot::channel();
    if renewals.send((id, reply)).await.is_ok()
        && let Ok(answer) = answer.await
    {
        return answer;
    }
    Err(failed(&mut failure).await)
}

type ClientStream = (Messages<pb::LeaseKeepAliveResponse>, Failure);

/// The next answer for a client. The failure of the shared stream also ends a client that is idle.
async fn next_answer(
    (mut answers, mut failure): ClientStream,
) -> Result<Option<(pb::LeaseKeepAliveResponse, ClientStream)>, Status> {
    let answer = tokio::select! {
        biased;
        answer = answers.try_next() => answer?,
        status = failed(&mut failure) => return Err(status),
    };
    Ok(answer.map(|answer| (answer, (answers, failure))))
}

async fn failed(failure: &mut Failure) -> Status {
    let status = failure.wait_for(Option::is_some).await.ok().and_then(|it| Option::clone(&it));
    status.unwrap_or_else(ended)
}

/// The requests of a shared stream that have no answer yet.
#[derive(Default)]
struct InFlight {
    /// The leases in the order of the requests, each with the clients that get the answer.
    sent: VecDeque<(i64, Vec<Reply>)>,
    /// For each lease in `sent`, the clients that have asked after the request.
    later: HashMap<i64, Vec<Reply>>,
    /// The number of all these clients.
    waiting: usize,
}

impl InFlight {
    /// Serves the queue until no client uses it, or the upstream fails.
    async fn run(
        &mut self,
        upstream: &Arc<dyn Lease>,
        caller: &Caller,
        queue: &mut mpsc::Receiver<Renewal>,
    ) -> Result<(), Status> {
        let (mut requests, mut answers) = open(upstream, caller);
        // The requests in `sent` that the current stream has received.
        let mut passed = 0;
        loop {
            for (id, _) in self.sent.range(passed..) {
                // If the upstream has dropped the requests, its answers report the reason.
                requests.send(*id).ok();
            }
            passed = self.sent.len();
            tokio::select! {
                renewal = queue.recv(), if self.waiting < WAITING_MAX => match renewal {
                    Some(renewal) => self.add(renewal),
                    None => return Ok(()),
                },
                answer = answers.next() => match answer.unwrap_or_else(|| Err(ended())) {
                    Ok(answer) if self.sent.front().is_some_and(|(id, _)| *id == answer.id) => {
                        self.answer(&Ok(answer));
                        passed -= 1;
                    }
                    Ok(_) => return Err(Status::unavailable("the cluster renewed another lease")),
                    // The refusal is about the keys of one lease. The others need a new stream.
                    Err(status) if status.code() == Code::PermissionDenied && passed > 0 => {
                        self.answer(&Err(status));
                        (requests, answers) = open(upstream, caller);
                        passed = 0;
                    }
                    Err(status) if status.message().starts_with("etcdserver: ") => {
                        return Err(status);
                    }
                    Err(status) => return Err(broken(status)),
                },
            }
        }
    }

    fn add(&mut self, (id, reply): Renewal) {
        self.waiting += 1;
        match self.later.entry(id) {
            Entry::Occupied(later) => later.into_mut().push(reply),
            Entry::Vacant(later) => {
                later.insert(Vec::new());
                self.sent.push_back((id, vec![reply]));
            }
        }
    }

    /// Answers the oldest request, and queues the next one for its lease.
    fn answer(&mut self, answer: &Result<pb::LeaseKeepAliveResponse, Status>) {
        let (id, replies) = self.sent.pop_front().expect("a request is in flight");
        self.waiting -= replies.len();
        for reply in replies {
            // A client that has gone needs no answer.
            reply.send(answer.clone()).ok();
        }
        if let Some(later) = self.later.remove(&id).filter(|later| !later.is_empty()) {
            self.later.insert(id, Vec::new());
            self.sent.push_back((id, later));
        }
    }
}

/// Opens a stream when its answers are first read, because etcd accepts the call only with its
/// first answer. [`WAITING_MAX`] limits the requests.
fn open(
    upstream: &Arc<dyn Lease>,
    caller: &Caller,
) -> (mpsc::UnboundedSender<i64>, Messages<pb::LeaseKeepAliveResponse>) {
    let (sender, mut ids) = mpsc::unbounded_channel::<i64>();
    let requests = stream::poll_fn(move |context| ids.poll_recv(context));
    let requests: Messages<_> = requests.map(|id| Ok(pb::LeaseKeepAliveRequest { id })).boxed();
    let (upstream, caller) = (Arc::clone(upstream), caller.clone());
    let call = async move { upstream.lease_keep_alive(&caller, requests).await };
    (sender, stream::once(call).try_flatten().boxed())
}

#[cfg(test)]
mod tests;
