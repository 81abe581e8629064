//! A mock of the upstream (the API implementation that a layer wraps) for tests. The test accepts
//! each call and supplies its responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use futures_util::{StreamExt, stream};
use harness::soon;
use proto::{Reason, etcdserverpb as pb};
use services::{Caller, Kv, Lease, Messages, Services, Status, Watch, async_trait, status};
use tokio::sync::{Mutex, mpsc};

/// The sending half of a message stream.
pub(crate) type StreamSender<T> = mpsc::UnboundedSender<Result<T, Status>>;

/// The test's side of a call. A unary call is a stream with one response.
pub(crate) struct ScriptedCall<Req, Resp> {
    requests: Messages<Req>,
    responses: StreamSender<Resp>,
}

impl<Req, Resp> ScriptedCall<Req, Resp> {
    pub(crate) async fn request(&mut self) -> Req {
        soon(self.requests.next())
            .await
            .expect("the layer should send another request")
            .expect("the request stream should not fail")
    }

    pub(crate) fn respond(&self, response: Result<Resp, Status>) {
        assert!(
            self.responses.send(response).is_ok(),
            "the layer should still be reading responses"
        );
    }

    pub(crate) async fn wait_until_dropped(&self) {
        soon(self.responses.closed()).await;
    }
}

/// The calls to one method that the test has not accepted yet.
pub(crate) struct CallQueue<Req, Resp> {
    sender: mpsc::UnboundedSender<ScriptedCall<Req, Resp>>,
    receiver: Mutex<mpsc::UnboundedReceiver<ScriptedCall<Req, Resp>>>,
}

impl<Req, Resp> Default for CallQueue<Req, Resp> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl<Req: Send + 'static, Resp: Send + 'static> CallQueue<Req, Resp> {
    pub(crate) async fn accept(&self) -> ScriptedCall<Req, Resp> {
        soon(self.receiver.lock().await.recv())
            .await
            .expect("the queue owns a sender, so the channel is open")
    }

    pub(crate) async fn is_empty(&self) -> bool {
        self.receiver.lock().await.is_empty()
    }

    fn open(&self, requests: Messages<Req>) -> Messages<Resp> {
        let (responses, response_stream) = channel();
        assert!(self.sender.send(ScriptedCall { requests, responses }).is_ok());
        response_stream
    }

    async fn call_unary(&self) -> Result<Resp, Status> {
        let mut responses = self.open(stream::empty().boxed());
        responses.next().await.expect("the test should respond to the call")
    }
}

/// The mock upstream. It treats every transaction as a layer's permission check, and responds to it
/// at once. Other calls wait in a queue until the test responds.
#[derive(Default)]
pub(crate) struct ScriptedUpstream {
    /// The revision that permission checks return.
    pub(crate) revision: AtomicI64,
    pub(crate) denies_access: AtomicBool,
    /// Whether the next permission check times out.
    pub(crate) times_out: AtomicBool,
    pub(crate) ranges: CallQueue<(), pb::RangeResponse>,
    pub(crate) puts: CallQueue<(), pb::PutResponse>,
    pub(crate) watches: CallQueue<pb::WatchRequest, pb::WatchResponse>,
    pub(crate) keep_alives: CallQueue<pb::LeaseKeepAliveRequest, pb::LeaseKeepAliveResponse>,
}

pub(crate) fn scripted_upstream() -> (Arc<ScriptedUpstream>, Services) {
    let upstream = Arc::new(ScriptedUpstream::default());
    let mut services = Services::default();
    services.kv = upstream.clone();
    services.watch = upstream.clone();
    services.lease = upstream.clone();
    (upstream, services)
}

pub(crate) fn channel<T: Send + 'static>() -> (StreamSender<T>, Messages<T>) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
}

pub(crate) fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() })
}

#[async_trait]
impl Kv for ScriptedUpstream {
    async fn range(&self, _: &Caller, _: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.ranges.call_unary().await
    }

    async fn put(&self, _: &Caller, _: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        self.puts.call_unary().await
    }

    async fn txn(&self, _: &Caller, _: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        if self.times_out.swap(false, Ordering::Relaxed) {
            Err(Status::unavailable("etcdserver: request timed out"))
        } else if self.denies_access.load(Ordering::Relaxed) {
            Err(status(Reason::PermissionDenied))
        } else {
            let header = header(self.revision.load(Ordering::Relaxed));
            Ok(pb::TxnResponse { header, ..pb::TxnResponse::default() })
        }
    }
}

#[async_trait]
impl Watch for ScriptedUpstream {
    async fn watch(
        &self,
        _: &Caller,
        requests: Messages<pb::WatchRequest>,
    ) -> Result<Messages<pb::WatchResponse>, Status> {
        Ok(self.watches.open(requests))
    }
}

#[async_trait]
impl Lease for ScriptedUpstream {
    async fn lease_keep_alive(
        &self,
        _: &Caller,
        requests: Messages<pb::LeaseKeepAliveRequest>,
    ) -> Result<Messages<pb::LeaseKeepAliveResponse>, Status> {
        Ok(self.keep_alives.open(requests))
    }
}
