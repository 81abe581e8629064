//! The gRPC service of the *floor*, a minimal server that benchmarks use as a lower bound. It
//! implements `Put`, `Txn` and `Range` with constant responses.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use listen::{BoundSockets, ConnectionThreads, Keepalive, Options, PortSharing};
use proto::etcdserverpb::response_op::Response::ResponsePut;
use proto::etcdserverpb::{PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse};
use proto::mvccpb::KeyValue;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tower_service::Service;
use urls::Urls;

use super::replica::FloorMember;
use crate::message::key;
use crate::request::{PREFIX, PUT, RANGE, TXN, VALUE_BYTES};
use crate::wire::framed;

/// etcd's default keepalive settings.
const KEEPALIVE: Keepalive =
    Keepalive { interval: Duration::from_secs(7_200), timeout: Duration::from_secs(20) };

/// The gRPC status codes that the floor uses.
const OK: &str = "0";
const UNIMPLEMENTED: &str = "12";
const UNAVAILABLE: &str = "14";

/// Serves clients on a free port, and passes the address to `report`. Returns only on an error.
pub(super) fn serve(replica: FloorMember, report: impl FnOnce(SocketAddr)) -> io::Result<()> {
    let floor = FloorService(Arc::new(Methods::new(replica)));
    let service = move |_, _| floor.clone();
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let urls = Urls::parse_list("http://127.0.0.1:0").expect("the URL is valid");
        let bound = BoundSockets::bind(&urls, PortSharing::Exclusive).await;
        let listening = bound.and_then(BoundSockets::listen).map_err(io::Error::other)?;
        report(listening.address().expect("the URL is one for TCP"));
        let options = Options::clients(u32::MAX, KEEPALIVE, None);
        let (_running, stop) = watch::channel(false);
        listening
            .serve(service, ConnectionThreads::per_core(), options, stop, Duration::ZERO)
            .await;
        Err(io::Error::other("the listener has ended"))
    })
}

#[derive(Clone)]
struct FloorService(Arc<Methods>);

impl<B: Body<Data = Bytes, Error: Send> + Send + 'static> Service<Request<B>> for FloorService {
    type Response = Response<ConstantBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let methods = Arc::clone(&self.0);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let (message, status) = match methods.respond(head.uri.path(), body).await {
                Ok(message) => (Some(message), OK),
                Err(status) => (None, status),
            };
            let mut response = Response::new(ConstantBody { message, status: Some(status) });
            let grpc = HeaderValue::from_static("application/grpc");
            response.headers_mut().insert(CONTENT_TYPE, grpc);
            Ok(response)
        })
    }
}

/// The floor member, and the pre-encoded response of each gRPC method.
struct Methods {
    replica: FloorMember,
    put: Bytes,
    txn: Bytes,
    range: Bytes,
}

impl Methods {
    fn new(replica: FloorMember) -> Self {
        let header = || {
            let cluster_id = u64::MAX;
            let member_id = u64::MAX;
            Some(ResponseHeader { cluster_id, member_id, revision: 1, raft_term: 1 })
        };
        let put = || PutResponse { header: header(), ..PutResponse::default() };
        let responses = vec![ResponseOp { response: Some(ResponsePut(put())) }];
        let txn = TxnResponse { header: header(), succeeded: true, responses };
        let kvs = vec![KeyValue {
            key: key(PREFIX, 0).into(),
            value: vec![b'v'; VALUE_BYTES].into(),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            lease: 0,
        }];
        let range = RangeResponse { header: header(), kvs, count: 1, ..RangeResponse::default() };
        let [put, txn, range] = [framed(&put()), framed(&txn), framed(&range)].map(Bytes::from);
        Self { replica, put, txn, range }
    }

    /// Handles a request, and returns the encoded response or a gRPC status code.
    async fn respond<B>(&self, path: &str, body: B) -> Result<Bytes, &'static str>
    where
        B: Body<Data = Bytes, Error: Send> + Send,
    {
        let request = read(body).await.ok_or(UNAVAILABLE)?;
        let (done, response) = match path {
            PUT => (Some(self.replica.write(&request)), &self.put),
            TXN => (Some(self.replica.write(&request)), &self.txn),
            RANGE => (self.replica.start_read_round_trip(), &self.range),
            _ => return Err(UNIMPLEMENTED),
        };
        drop(request);
        if let Some(done) = done {
            done.await.or(Err(UNAVAILABLE))?;
        }
        Ok(response.clone())
    }
}

/// Reads a request body. Returns `None` if it is incomplete or empty. Most requests have a single
/// frame, which is not copied.
async fn read<B: Body<Data = Bytes, Error: Send> + Send>(body: B) -> Option<Bytes> {
    let mut body = pin!(body);
    let mut bytes = Bytes::new();
    while let Some(frame) = poll_fn(|context| body.as_mut().poll_frame(context)).await {
        let data = frame.ok()?.into_data().unwrap_or_default();
        if bytes.is_empty() {
            bytes = data;
        } else if !data.is_empty() {
            bytes = [&bytes[..], &data[..]].concat().into();
        }
    }
    (!bytes.is_empty()).then_some(bytes)
}

/// A response body with one message, followed by trailers with the status code.
#[derive(Default)]
struct ConstantBody {
    message: Option<Bytes>,
    status: Option<&'static str>,
}

impl Body for ConstantBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        Poll::Ready(self.status.take().map(|status| {
            let mut trailers = HeaderMap::new();
            let name = HeaderName::from_static("grpc-status");
            trailers.insert(name, HeaderValue::from_static(status));
            Ok(Frame::trailers(trailers))
        }))
    }
}
