//! An upstream whose answers a test gives.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use futures_util::{StreamExt, stream};
use harness::soon;
use proto::{Reason, etcdserverpb as pb};
use services::{Caller, Kv, Lease, Messages, Services, Status, Watch, async_trait, status};
use tokio::sync::{Mutex, mpsc};

/// Sends the messages of a stream.
pub(crate) type Outlet<T> = mpsc::UnboundedSender<Result<T, Status>>;

/// The test's end of a call. A call with a single answer has a stream of one.
pub(crate) struct Call<Q, A> {
    requests: Messages<Q>,
    answers: Outlet<A>,
}

impl<Q, A> Call<Q, A> {
    pub(crate) async fn request(&mut self) -> Q {
        soon(self.requests.next()).await.expect("a request follows").expect("it is no error")
    }

    pub(crate) fn answer(&self, answer: Result<A, Status>) {
        assert!(self.answers.send(answer).is_ok(), "the layer reads the answers");
    }

    pub(crate) async fn dropped(&self) {
        soon(self.answers.closed()).await;
    }
}

/// The calls of one method.
pub(crate) struct Calls<Q, A> {
    sender: mpsc::UnboundedSender<Call<Q, A>>,
    receiver: Mutex<mpsc::UnboundedReceiver<Call<Q, A>>>,
}

impl<Q, A> Default for Calls<Q, A> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl<Q: Send + 'static, A: Send + 'static> Calls<Q, A> {
    pub(crate) async fn accept(&self) -> Call<Q, A> {
        soon(self.receiver.lock().await.recv()).await.expect("the sender exists")
    }

    pub(crate) async fn is_empty(&self) -> bool {
        self.receiver.lock().await.is_empty()
    }

    fn open(&self, requests: Messages<Q>) -> Messages<A> {
        let (answers, received) = channel();
        assert!(self.sender.send(Call { requests, answers }).is_ok());
        received
    }

    async fn once(&self) -> Result<A, Status> {
        let mut answers = self.open(stream::empty().boxed());
        answers.next().await.expect("the test answers")
    }
}

#[derive(Default)]
pub(crate) struct Scripted {
    /// The revision with which permission checks are answered.
    pub(crate) revision: AtomicI64,
    pub(crate) denies: AtomicBool,
    /// Whether the next permission check times out.
    pub(crate) times_out: AtomicBool,
    pub(crate) ranges: Calls<(), pb::RangeResponse>,
    pub(crate) puts: Calls<(), pb::PutResponse>,
    pub(crate) watches: Calls<pb::WatchRequest, pb::WatchResponse>,
    pub(crate) keep_alives: Calls<pb::LeaseKeepAliveRequest, pb::LeaseKeepAliveResponse>,
}

pub(crate) fn scripted() -> (Arc<Scripted>, Services) {
    let (upstream, mut services) = (Arc::new(Scripted::default()), Services::default());
    services.kv = upstream.clone();
    services.watch = upstream.clone();
    services.lease = upstream.clone();
    (upstream, services)
}

pub(crate) fn channel<T: Send + 'static>() -> (Outlet<T>, Messages<T>) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
}

pub(crate) fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() })
}

#[async_trait]
impl Kv for Scripted {
    async fn range(&self, _: &Caller, _: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.ranges.once().await
    }

    async fn put(&self, _: &Caller, _: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        self.puts.once().await
    }

    async fn txn(&self, _: &Caller, _: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        if self.times_out.swap(false, Ordering::Relaxed) {
            Err(Status::unavailable("etcdserver: request timed out"))
        } else if self.denies.load(Ordering::Relaxed) {
            Err(status(Reason::PermissionDenied))
        } else {
            let header = header(self.revision.load(Ordering::Relaxed));
            Ok(pb::TxnResponse { header, ..pb::TxnResponse::default() })
        }
    }
}

#[async_trait]
impl Watch for Scripted {
    async fn watch(
        &self,
        _: &Caller,
        requests: Messages<pb::WatchRequest>,
    ) -> Result<Messages<pb::WatchResponse>, Status> {
        Ok(self.watches.open(requests))
    }
}

#[async_trait]
impl Lease for Scripted {
    async fn lease_keep_alive(
        &self,
        _: &Caller,
        requests: Messages<pb::LeaseKeepAliveRequest>,
    ) -> Result<Messages<pb::LeaseKeepAliveResponse>, Status> {
        Ok(self.keep_alives.open(requests))
    }
}
