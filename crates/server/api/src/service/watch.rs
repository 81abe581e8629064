//! The `etcdserverpb.Watch` service, which streams key changes to clients.
//!
//! Each stream checks its client's requests, and forwards them to the watch hub, which tracks all
//! watchers of the member. The stream encodes the hub's responses in chunks ([`WatchChunk`]), as
//! fast as the client reads them.
//!
//! Besides responses, the hub sends two other items:
//!
//! - A *receipt* confirms that the hub has processed a batch of the stream's requests.
//! - A *resume point* is a progress notification for all watchers of the stream. The client can
//!   resume its watchers from that revision on another stream.

mod encode;
mod permissions;
pub(crate) mod reservations;
mod retention;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, stream};
use host::WatchStream;
use prost::Message;
use proto::Method;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use proto::spliced::WatchResponse;
use scheduler::fair::ClientFlow;
use services::refusal::NO_WATCHER;
use services::{Caller, Messages, PayloadKind, Unsent, WatchChunk};
use state::Published;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use units::{Revision, injected_bug};
use watch::{Body, Create, Filters, PendingResponse, StreamItem, WatchId};

use self::encode::{EncodeLimits, WatchEncoder};
use self::permissions::{WatchedRange, WatcherPermissions};
use self::reservations::WatcherReservations;
use crate::error;
use crate::service::poll_on_wake::PollOnWake;
use crate::shared::ApiContext;
use crate::shared::identify::UserIdentity;
use crate::telemetry::activity::{StreamWatchers, received};
use crate::telemetry::api_metrics::{WatchResponseKind, count_stream_failure};
use crate::telemetry::attributes::SpanAttributes;

/// Up to this many previous values are read on the connection's thread. Each takes one engine
/// lookup.
const READS_INLINE_MAX: usize = 32;

/// The size of the chunks in which a large message is encoded. A stream whose client is not reading
/// holds one chunk. Nearly all responses for watchers that are catching up fit into a single chunk.
const CHUNK_BYTES: usize = 2 << 20;

/// A stream asks the hub for a receipt each time it has forwarded this many requests.
const REQUESTS_PER_RECEIPT: usize = 32;

/// The maximum number of requests per stream that the hub has not confirmed with a receipt. At the
/// limit, the stream stops reading requests from the client.
///
/// The limit is low because committed Raft entries wait in the same queue as these requests. It
/// also ensures that the responses to them fill at most half of the stream's response queue, so
/// that the hub never has to drop a progress request for lack of space.
const UNCONFIRMED_REQUESTS_MAX: usize = 2 * REQUESTS_PER_RECEIPT;

/// A stream yields to the other tasks on its thread after this many bytes. Encoding and sending
/// them takes a few tenths of a millisecond.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// A stream also yields after this much encoding time, because previous values may be read from
/// disk.
const YIELD_AFTER_TIME: Duration = Duration::from_millis(2);

/// How long a closing stream waits for its final resume point. The wait is limited because a
/// stalled disk can block the hub.
const RESUME_POINT_WAIT: Duration = Duration::from_millis(500);

/// How long events wait for their revision to be published. That takes microseconds, but it never
/// happens if a repair has replaced the history meanwhile.
const PUBLICATION_WAIT: Duration = Duration::from_millis(500);

/// Handles the RPC of the `Watch` service.
pub(crate) struct WatchService {
    pub(crate) shared: ApiContext,
}

impl WatchService {
    pub(crate) async fn watch(
        &self,
        caller: &Caller,
        requests: Messages<WatchRequest>,
    ) -> Result<Messages<WatchChunk>, Status> {
        let mut close_signal = self.shared.terminator.signal_for(caller);
        let diverted = self.shared.diversion.divert_stream(Method::WatchWatch, caller);
        let stop_delay = self.shared.terminator.stop_delay;
        let close_signal = async move {
            let status = tokio::select! {
                status = close_signal.wait() => status,
                status = diverted => status,
            };
            if let Some(delay) =
                stop_delay.filter(|_| status.message() == error::stopped().message())
            {
                sleep(delay).await;
            }
            status
        };
        let session = WatchSession {
            shared: self.shared.clone(),
            caller: caller.clone(),
            flow: self.shared.queues.flow(caller, ""),
            close_signal: PollOnWake::new(close_signal.boxed()),
            requests: Some(PollOnWake::new(requests)),
            hub_stream: self.shared.keyspace.watch().map_err(error::from_host_error)?,
            watchers: StreamWatchers::new(&self.shared.activity, &caller.connection),
            reservations: WatcherReservations::default(),
            permissions: WatcherPermissions::default(),
            auth_changes: PollOnWake::new(self.shared.auth_changes()),
            retention: None,
            has_requested_watcher: false,
            unconfirmed_requests: 0,
            bytes_since_yield: 0,
            time_since_yield: Duration::ZERO,
            pending_denial: None,
            encoding: None,
            unsent: None,
            closing_status: None,
        };
        if caller.wants_resume_points {
            session.hub_stream.subscribe_to_resume_points().map_err(error::from_host_error)?;
        }
        let fragment_bytes_max = self.shared.options.message_bytes_max();
        let limits = EncodeLimits { fragment_bytes_max, chunk_bytes: CHUNK_BYTES };
        // The session is boxed, because it is moved once per chunk.
        let chunks = stream::try_unfold(Box::new(session), move |mut session| async move {
            Ok(Some((session.next(limits).await?, session)))
        });
        // Skip redundant polls: a front end polls the stream four times for each chunk that it
        // sends.
        let mut chunks = PollOnWake::new(chunks.boxed());
        Ok(stream::poll_fn(move |context| chunks.poll(context, StreamExt::poll_next_unpin)).boxed())
    }
}

/// Checks that the caller may read the keys that it wants to watch, and returns its identity.
async fn authorize_watcher(
    shared: &ApiContext,
    caller: &Caller,
    request: &WatchCreateRequest,
) -> Result<UserIdentity, Status> {
    // Skip the check for a negative start revision, which the hub rejects with a different error.
    if request.start_revision < 0 || !shared.keyspace.published().auth.is_enabled() {
        return Ok(UserIdentity::default());
    }
    let identity = shared.identify(caller).await?;
    WatchedRange::of(request).check(&shared.keyspace.published().auth, identity.caller())?;
    Ok(identity)
}

/// The state of one client's watch stream, with any number of watchers.
struct WatchSession {
    shared: ApiContext,
    caller: Caller,
    /// Identifies this stream's client in the fair queue for reads. It includes the user name once
    /// the first watcher is requested.
    flow: ClientFlow,
    /// `None` once the client has finished sending, which does not end the stream.
    requests: Option<PollOnWake<Messages<WatchRequest>>>,
    hub_stream: WatchStream,
    /// Completes with a status when this member must close the stream.
    close_signal: PollOnWake<BoxFuture<'static, Status>>,
    /// The closing status, held while the stream waits for its final resume point.
    closing_status: Option<Status>,
    watchers: StreamWatchers,
    reservations: WatcherReservations,
    permissions: WatcherPermissions,
    /// Wakes an idle stream after users or roles have changed.
    auth_changes: PollOnWake<BoxStream<'static, ()>>,
    /// The task that maintains the retained view of the response that is being sent.
    retention: Option<JoinSet<()>>,
    /// Whether the client has requested a watcher yet. The first request is exempt from the user's
    /// rate limit, because opening the stream was already counted against that limit.
    has_requested_watcher: bool,
    /// The number of requests forwarded to the hub that no receipt has confirmed yet.
    unconfirmed_requests: usize,
    /// The bytes encoded since the task last yielded.
    bytes_since_yield: usize,
    /// The time spent on encoding since the task last yielded.
    time_since_yield: Duration,
    /// The rejection of a create request. It is held back until all earlier create requests have
    /// their responses, because clients match responses to requests by order.
    pending_denial: Option<WatchResponse>,
    /// The remainder of the response that is being sent, with its kind and the encoding time so
    /// far.
    encoding: Option<(WatchEncoder, WatchResponseKind, Duration)>,
    /// Counts the chunk that is being sent against the connection's limit on unsent bytes.
    unsent: Option<Unsent>,
}

impl WatchSession {
    /// Returns the next chunk, or the error that ends the stream. A stream never ends without an
    /// error, because the Go client would then cancel all its watches, whereas it resumes them
    /// after [`Code::Unavailable`](tonic::Code).
    async fn next(&mut self, limits: EncodeLimits) -> Result<WatchChunk, Status> {
        // The client is ready for the next chunk, so it has received most of the previous one.
        self.unsent = None;
        if self.bytes_since_yield >= YIELD_AFTER_BYTES || self.time_since_yield >= YIELD_AFTER_TIME
        {
            self.bytes_since_yield = 0;
            self.time_since_yield = Duration::ZERO;
            tokio::task::yield_now().await;
        }
        loop {
            if self.encoding.is_none()
                && let Some(denied) =
                    self.pending_denial.take_if(|_| self.watchers.pending_count() == 0)
            {
                self.encoding = Some((
                    WatchEncoder::without_events(denied),
                    WatchResponseKind::Control,
                    Duration::ZERO,
                ));
            }
            if let Some(encoding) = self.encoding.take() {
                return self.encode(encoding, limits).await;
            }
            let accepts_requests = self.unconfirmed_requests < UNCONFIRMED_REQUESTS_MAX
                && self.pending_denial.is_none()
                && self.closing_status.is_none();
            if accepts_requests && let Some(id) = self.permissions.next_to_cancel() {
                let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id.0 });
                self.handle_request(WatchRequest { request_union: Some(cancel) }).await?;
                continue;
            }
            // All branches are cancel safe: each consumes a message only when it completes.
            tokio::select! {
                request = next_request(&mut self.requests), if accepts_requests => {
                    let failure_count = &self.shared.metrics.watch_failures;
                    match request.map_err(|status| count_stream_failure(status, failure_count))? {
                        Some(request) => self.handle_request(request).await?,
                        None => self.requests = None,
                    }
                }
                item = self.hub_stream.recv() => match item.ok_or_else(error::stopped)? {
                    StreamItem::Response(pending) => self.begin_response(pending).await?,
                    StreamItem::Receipt => self.unconfirmed_requests -= REQUESTS_PER_RECEIPT,
                    StreamItem::ResumePoint(revision) => self.begin_resume_point(revision),
                },
                status = self.close_signal.next(FutureExt::poll_unpin) => self.begin_close(status)?,
                _ = self.auth_changes.next(StreamExt::poll_next_unpin) => self.check_permissions()?,
            }
        }
    }

    async fn begin_response(&mut self, pending: PendingResponse) -> Result<(), Status> {
        let id = pending.response.id;
        let body = &pending.response.body;
        if matches!(body, Body::Events(_)) {
            self.check_permissions_at(pending.response.revision).await?;
        }
        let is_denied = self.permissions.is_denied(id);
        self.permissions.handle_response(id, body);
        self.reservations.handle_response(id, body);
        self.watchers.handle_response(id, body);
        if matches!(body, Body::Created) {
            // The permission may have been revoked since the request was checked.
            self.check_permissions()?;
        }
        let kind = WatchResponseKind::of(&pending);
        let encoder = match body {
            Body::Canceled if is_denied => {
                WatchEncoder::without_events(encode::revoked_response(id, self.shared.header()))
            }
            Body::Events(_) | Body::Progress | Body::Compacted { .. } if is_denied => return Ok(()),
            Body::Progress if id.0 == NO_WATCHER && self.permissions.drops_events() => {
                return Ok(());
            }
            _ if injected_bug!(ApiDropsEvents) && matches!(kind, WatchResponseKind::Events(2)) => {
                return Ok(());
            }
            _ => WatchEncoder::new(pending, self.shared.header_without_revision()),
        };
        self.encoding = Some((encoder, kind, Duration::ZERO));
        Ok(())
    }

    /// Checks the permissions in a state that includes `revision`. The hub delivers events just
    /// before their state is published, and that state may also revoke a permission.
    async fn check_permissions_at(&mut self, revision: Revision) -> Result<(), Status> {
        let is_checkable =
            |state: &Published| !state.auth.is_enabled() || state.snapshot.revision() >= revision;
        let is_current =
            |state: &Published| is_checkable(state) && !self.permissions.needs_check(&state.auth);
        if self.shared.keyspace.peek(is_current) {
            return Ok(());
        }
        let mut published = self.shared.keyspace.watch_published();
        let wait = async { published.wait_for(|state| is_checkable(state)).await.is_ok() };
        if Box::pin(timeout(PUBLICATION_WAIT, wait)).await == Ok(false) {
            return Err(error::stopped());
        }
        self.check_permissions()
    }

    /// Denies the watchers whose user has lost the permission. Fails if that ends the stream.
    fn check_permissions(&mut self) -> Result<(), Status> {
        let auth = self.shared.keyspace.peek(|state| Arc::clone(&state.auth));
        if !self.permissions.needs_check(&auth) {
            return Ok(());
        }
        if self.permissions.user.is_some() {
            return self.permissions.check(&auth);
        }
        // Watchers that were created while authentication was disabled have no user yet. If the
        // certificate's user lacks a permission, the client may still have a password.
        self.permissions.user = self.shared.identify_without_waiting(&self.caller);
        let is_permitted =
            self.permissions.check(&auth).is_ok() && !self.permissions.drops_events();
        if is_permitted { Ok(()) } else { Err(error::watch_needs_login()) }
    }

    fn begin_resume_point(&mut self, revision: Option<Revision>) {
        // If the stream is closing, this is the resume point that it was waiting for. Close the
        // stream as soon as the resume point is sent.
        if let Some(status) = self.closing_status.clone() {
            self.close_signal = PollOnWake::new(ready(status).boxed());
        }
        if let Some(revision) = revision.filter(|_| !self.permissions.drops_events()) {
            let encoder =
                WatchEncoder::resume_point(revision, self.shared.header_without_revision());
            self.encoding = Some((encoder, WatchResponseKind::Progress, Duration::ZERO));
        }
    }

    /// Starts closing the stream. Fails with `status` immediately, unless the client must first get
    /// a resume point.
    fn begin_close(&mut self, status: Status) -> Result<(), Status> {
        // `moves_streams` means that the client has opted in to resuming its streams on another
        // member.
        let wants_resume_point = self.caller.moves_streams || self.caller.wants_resume_points;
        if !wants_resume_point
            || self.closing_status.is_some()
            || self.hub_stream.request_resume_point().is_err()
        {
            return Err(status);
        }
        self.closing_status = Some(status.clone());
        self.close_signal = PollOnWake::new(sleep(RESUME_POINT_WAIT).map(|()| status).boxed());
        Ok(())
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        if let Some(RequestUnion::CreateRequest(request)) = &request.request_union {
            // On a lagging member, authorization waits until the member has applied the login that
            // issued the caller's token. If that wait times out, the watcher is denied, and the Go
            // client does not resume a denied watcher. The stream must therefore be able to close
            // during the wait.
            let permitted = tokio::select! {
                biased;
                permitted = authorize_watcher(&self.shared, &self.caller, request) => permitted,
                status = self.close_signal.next(FutureExt::poll_unpin) => {
                    return self.begin_close(status);
                }
            };
            let admitted = permitted.and_then(|identity| self.admit(&identity, request));
            if let Some(mut record) =
                self.shared.audit(Method::WatchWatch.path(), &self.caller, request)
            {
                record.finish(&admitted);
            }
            if let Err(status) = admitted {
                self.pending_denial = Some(encode::denied_response(&status, self.shared.header()));
                return Ok(());
            }
        }
        self.forward_to_hub(request).map_err(error::from_host_error)?;
        self.unconfirmed_requests += 1;
        if self.unconfirmed_requests.is_multiple_of(REQUESTS_PER_RECEIPT) {
            self.hub_stream.request_receipt().map_err(error::from_host_error)?;
        }
        Ok(())
    }

    /// Checks the user's limits for a new watcher, and reserves its memory and its slot.
    fn admit(
        &mut self,
        identity: &UserIdentity,
        request: &WatchCreateRequest,
    ) -> Result<(), Status> {
        self.flow = self.shared.queues.flow(&self.caller, identity.user());
        if !identity.user().is_empty() {
            self.permissions.user.get_or_insert_with(|| identity.user().into());
        }
        if std::mem::replace(&mut self.has_requested_watcher, true) && self.shared.has_user_limits()
        {
            self.shared.check_rate(identity.user())?;
        }
        let slot = self.shared.acquire_watcher_slot(identity.user())?;
        let key_bytes = request.key.len() + request.range_end.len();
        self.reservations.reserve(self.shared.handle.memory(), key_bytes, slot)
    }

    fn forward_to_hub(&mut self, request: WatchRequest) -> Result<(), host::Error> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let _span = self.caller.traces.step("watch", || request.attributes());
                self.shared.activity.count_key(&request.key, || received(request.encoded_len()));
                self.permissions.requested(WatchedRange::of(&request));
                let has_filter = |kind| request.filters.contains(&i32::from(kind));
                self.hub_stream.create(Create {
                    id: WatchId(request.watch_id),
                    filters: Filters {
                        omits_puts: has_filter(FilterType::Noput),
                        omits_deletes: has_filter(FilterType::Nodelete),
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
                self.hub_stream.cancel(WatchId(request.watch_id))
            }
            Some(RequestUnion::ProgressRequest(_)) => self.hub_stream.progress(),
            None => Ok(()),
        }
    }

    /// Waits until the connection is below its limit on unsent bytes, and then encodes the next
    /// chunk of a response.
    async fn encode(
        &mut self,
        (encoder, kind, encode_time): (WatchEncoder, WatchResponseKind, Duration),
        limits: EncodeLimits,
    ) -> Result<WatchChunk, Status> {
        let connection = &self.caller.connection;
        connection.budget.to_send(PayloadKind::Changes).await;
        let start = Instant::now();
        let id = WatchId(encoder.watch_id());
        let needs_blocking_pool = encoder.may_read_more_than(READS_INLINE_MAX);
        let read = move |state: &Published| encoder.next_chunk(limits, state);
        let encoded = if needs_blocking_pool {
            // Count a full chunk against the connection's limit now, so that other streams cannot
            // use up that capacity during the read.
            let _reserved = Unsent::reserved(connection, PayloadKind::Changes, CHUNK_BYTES);
            // Read in a separate task, so that a client that stops polling cannot hold on to a read
            // permit. Dropping the `JoinSet` aborts the task.
            let shared = self.shared.clone();
            let flow = self.flow;
            let mut task = JoinSet::new();
            task.spawn(async move {
                shared.read_chunk_fairly(flow, move |state| read(state).map(Ok)).await
            });
            task.join_next().await.and_then(Result::ok).ok_or_else(error::stopped)?
        } else {
            // Few engine lookups are needed, so read on the current thread.
            self.shared.keyspace.read_inline(read).map_err(error::from_host_error)
        };
        let (chunk, rest) = encoded?.ok_or_else(|| {
            Status::unavailable(
                "etcdserver: events or previous values were compacted while they were sent",
            )
        })?;
        let elapsed = start.elapsed();
        let bytes = chunk.fields.encoded_len();
        let encode_time = encode_time + elapsed;
        self.watchers.count_sent(id, bytes);
        self.bytes_since_yield += bytes;
        self.time_since_yield += elapsed;
        self.unsent = Unsent::new(connection, PayloadKind::Changes, bytes);
        match rest.as_ref().and_then(|rest| rest.retained.as_ref()) {
            Some(retained) if self.retention.is_none() => {
                let maintain = retained.clone().maintain(self.shared.keyspace.clone());
                self.retention.insert(JoinSet::new()).spawn(maintain);
            }
            Some(_) => {}
            None => self.retention = None,
        }
        match rest {
            Some(rest) => self.encoding = Some((rest, kind, encode_time)),
            None => self.shared.metrics.watch_sends.record(kind, encode_time),
        }
        Ok(chunk)
    }
}

/// Returns the client's next request, or `None` once it has finished sending. The caller then sets
/// `requests` to `None`, after which this future never completes.
async fn next_request(
    requests: &mut Option<PollOnWake<Messages<WatchRequest>>>,
) -> Result<Option<WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.next(StreamExt::poll_next_unpin).await.transpose(),
        None => std::future::pending().await,
    }
}
