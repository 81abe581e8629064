//! `etcdserverpb.Watch`: streams of changes.

mod encode;

use std::collections::VecDeque;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use host::WatchStream;
use prost::Message;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use proto::spliced::WatchResponse;
use state::Published;
use state::auth::Access;
use tonic::{Status, Streaming};
use units::Revision;
use watch::{Body, Create, Filters, Picked, WatchId};

use crate::activity::{Watchers, received};
use crate::caller::Caller;
use crate::ends::StreamEnd;
use crate::monitor::{Sent, note_broken};
use crate::room::{Kind, Unsent};
use crate::service::{Answers, Service};
use crate::{error, words};

/// Up to this many previous values are read on the connection's thread. Each is one access.
const READS_INLINE_MAX: usize = 32;

/// Watchers that a stream may have asked for before they are created. A client that reconnects asks
/// for all of its watchers at once, and all streams share one queue of 16,384 requests to the
/// thread that creates them. Further requests wait in the client's flow control.
const CREATING_MAX: usize = 1_024;

impl Service {
    pub(crate) async fn watch(
        &self,
        caller: &Caller,
        requests: Streaming<WatchRequest>,
    ) -> Result<Answers<WatchResponse>, Status> {
        Ok(self.watching(caller, Some(requests))?.answers())
    }

    /// Creates a single watcher.
    pub(crate) async fn watch_one(
        &self,
        caller: &Caller,
        request: WatchCreateRequest,
    ) -> Result<Answers<WatchResponse>, Status> {
        let mut watching = self.watching(caller, None)?;
        let request_union = Some(RequestUnion::CreateRequest(request));
        watching.take(WatchRequest { request_union }).await?;
        Ok(watching.answers())
    }

    fn watching(
        &self,
        caller: &Caller,
        requests: Option<Streaming<WatchRequest>>,
    ) -> Result<Watching, Status> {
        Ok(Watching {
            service: self.clone(),
            caller: caller.clone(),
            end: self.ends.of(caller),
            requests,
            changes: self.handle.watch().map_err(error::of_host)?,
            watchers: Watchers::new(&self.activity, &caller.connection),
            denied: None,
            encoded: VecDeque::new(),
            unsent: None,
        })
    }
}

/// One stream of a client, with any number of watchers.
struct Watching {
    service: Service,
    caller: Caller,
    /// `None` when the client sends no more, which does not end the stream.
    requests: Option<Streaming<WatchRequest>>,
    changes: WatchStream,
    end: StreamEnd,
    watchers: Watchers,
    /// The refusal of a watcher, until all earlier watchers are answered. Clients match the answers
    /// to their requests by their order.
    denied: Option<WatchResponse>,
    /// The messages of a response that wait to be sent.
    encoded: VecDeque<WatchResponse>,
    /// Counts the message that is being sent.
    unsent: Option<Unsent>,
}

impl Watching {
    fn answers(self) -> Answers<WatchResponse> {
        let answers = stream::try_unfold(self, |mut watching| async move {
            Ok(Some((watching.next().await?, watching)))
        });
        answers.boxed()
    }

    /// The next response, or the error that ends the stream. A stream never ends without an error,
    /// because Go's client would end all its watches; it resumes them after
    /// [`Code::Unavailable`](tonic::Code).
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        // The client has room for the next message, so it has received most of the former one.
        self.unsent = None;
        loop {
            self.encoded.extend(self.denied.take_if(|_| self.watchers.creating() == 0));
            if let Some(response) = self.encoded.pop_front() {
                let connection = &self.caller.connection;
                connection.room.to_send(Kind::Changes).await;
                let bytes = response.encoded_len();
                self.watchers.count_sent(WatchId(response.watch_id), bytes);
                self.unsent = Unsent::new(connection, Kind::Changes, bytes);
                return Ok(response);
            }
            let accepts = self.watchers.creating() < CREATING_MAX && self.denied.is_none();
            // `select!` drops the branches that lose. No message is lost, because each branch takes
            // its message only when it completes.
            tokio::select! {
                request = said(&mut self.requests), if accepts => {
                    let broken = &self.service.monitor.watches_broken;
                    match request.map_err(|status| note_broken(words::of_etcd(status), broken))? {
                        Some(request) => self.take(request).await?,
                        None => self.requests = None,
                    }
                }
                response = self.changes.next() => {
                    let response = response.ok_or_else(error::stopped)?;
                    self.encode(response).await?;
                }
                status = self.end.wait() => return Err(status),
            }
        }
    }

    async fn take(&mut self, request: WatchRequest) -> Result<(), Status> {
        if let Some(RequestUnion::CreateRequest(request)) = &request.request_union
            && let Err(status) = self.permit(request).await
        {
            self.denied = Some(encode::denied(&status, self.service.header()));
            return Ok(());
        }
        self.pass_on(request).map_err(error::of_host)
    }

    /// Checks that the caller can read the keys that it wants to watch. As in etcd, a watcher
    /// remains when the permission is revoked later.
    async fn permit(&self, request: &WatchCreateRequest) -> Result<(), Status> {
        // Such a request is refused in any case, with another reason.
        if request.start_revision < 0 || !self.service.handle.published().auth.is_enabled() {
            return Ok(());
        }
        let identity = self.service.identify(&self.caller).await?;
        // An empty key stands for the lowest one.
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        let auth = &self.service.handle.published().auth;
        let permitted = auth.check(identity.caller(), Access::Read, key, &request.range_end);
        permitted.map_err(|refusal| error::of_refusal(refusal.into()))
    }

    fn pass_on(&mut self, request: WatchRequest) -> Result<(), host::Error> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let _step = self.caller.traces.step("watch", &request);
                self.service.activity.count_key(&request.key, || received(request.encoded_len()));
                let filtered = |kind| request.filters.contains(&i32::from(kind));
                self.changes.create(Create {
                    id: WatchId(request.watch_id),
                    filters: Filters {
                        puts: filtered(FilterType::Noput),
                        deletes: filtered(FilterType::Nodelete),
                    },
                    key: request.key.clone(),
                    range_end: request.range_end,
                    start: Revision(request.start_revision),
                    previous: request.prev_kv,
                    progress: request.progress_notify,
                    fragment: request.fragment,
                })?;
                self.watchers.requested(request.key);
                Ok(())
            }
            Some(RequestUnion::CancelRequest(request)) => {
                self.changes.cancel(WatchId(request.watch_id))
            }
            Some(RequestUnion::ProgressRequest(_)) => self.changes.progress(),
            None => Ok(()),
        }
    }

    async fn encode(&mut self, response: watch::Response) -> Result<(), Status> {
        self.watchers.answered(response.id, &response.body);
        let (began, sent) = (Instant::now(), Sent::of(&response));
        let handle = &self.service.handle;
        let header = self.service.header_without_revision();
        let limit = self.service.options.message_bytes_max();
        let messages = if reads_much(&response.body) {
            let read = move |state: &Published| encode::encode(response, header, limit, state);
            handle.read(read).await
        } else {
            encode::encode(response, header, limit, &handle.published())
                .map_err(|fault| handle.fault(fault))
        };
        self.encoded.extend(messages.map_err(error::of_host)?);
        self.service.monitor.watching.sent(sent, began.elapsed());
        Ok(())
    }
}

/// Whether a response may need so many previous values that another thread should read them.
fn reads_much(body: &Body) -> bool {
    let Body::Events(delivery) = body else { return false };
    let events = || delivery.picked.iter().flat_map(Picked::events);
    delivery.previous && events().nth(READS_INLINE_MAX).is_some()
}

/// The client's next request, or `None` if it sends no more. The caller then sets `requests` to
/// `None`, and with that, this function waits forever.
async fn said(
    requests: &mut Option<Streaming<WatchRequest>>,
) -> Result<Option<WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.message().await,
        None => std::future::pending().await,
    }
}
