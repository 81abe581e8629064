//! `etcdserverpb.Watch`: streams of changes.

mod encode;
pub(crate) mod places;

use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, StreamExt, stream};
use host::WatchStream;
use prost::Message;
use proto::Method;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use proto::spliced::WatchResponse;
use scheduler::fair::Flow;
use services::{Caller, Messages, PayloadKind, Unsent, WatchPiece};
use state::Published;
use state::auth::Access;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;
use units::{Revision, planted};
use watch::{Create, Filters, PendingResponse, StreamItem, WatchId};

use self::encode::{Encoding, Limits};
use self::places::Places;
use crate::error;
use crate::service::woken::WhenWoken;
use crate::shared::Shared;
use crate::shared::identify::Identity;
use crate::telemetry::activity::{Watchers, received};
use crate::telemetry::attributes::Described;
use crate::telemetry::monitor::{Sent, note_broken};

/// Up to this many previous values are read on the connection's thread. Each is one access.
const READS_INLINE_MAX: usize = 32;

/// The size of the pieces in which a long message is encoded. A stream whose client does not read
/// keeps one. Nearly all responses for watchers that catch up fit into a single one.
const PIECE_BYTES: usize = 2 << 20;

/// A stream asks the hub for a receipt after so many requests.
const REQUESTS_PER_RECEIPT: usize = 32;

/// Requests of a stream that the hub has not confirmed. Further ones wait in the client's flow
/// control. Committed entries wait behind these requests, so there are few. Their answers fill half
/// of the stream's queue at most, so no progress request is dropped because of the others.
const UNCONFIRMED_MAX: usize = 2 * REQUESTS_PER_RECEIPT;

/// After so many bytes, a stream lets the other tasks of its thread run. Encoding and sending them
/// takes some tenths of a millisecond.
const TURN_BYTES: usize = 256 << 10;

/// It also does so after this much encoding, because previous values may come from the disk.
const TURN_TIME: Duration = Duration::from_millis(2);

/// How long the end of a stream waits for its resume point. A stalled disk can block the hub.
const RESUME_POINT_WAIT: Duration = Duration::from_millis(500);

/// The handlers of the calls.
pub(crate) struct Watch {
    pub(crate) shared: Shared,
}

impl Watch {
    pub(crate) async fn watch(
        &self,
        caller: &Caller,
        requests: Messages<WatchRequest>,
    ) -> Result<Messages<WatchPiece>, Status> {
        let mut end = self.shared.terminator.of(caller);
        let diverted = self.shared.diversion.end_of(Method::WatchWatch, caller);
        let stop_delay = self.shared.terminator.stop_delay;
        let end = async move {
            let status = tokio::select! {
                status = end.wait() => status,
                status = diverted => status,
            };
            if let Some(delay) =
                stop_delay.filter(|_| status.message() == error::stopped().message())
            {
                sleep(delay).await;
            }
            status
        };
        let watching = Watching {
            service: self.shared.clone(),
            caller: caller.clone(),
            flow: self.shared.queues.flow(caller, ""),
            end: WhenWoken::new(end.boxed()),
            requests: Some(WhenWoken::new(requests)),
            changes: self.shared.handle.watch().map_err(error::of_host)?,
            watchers: Watchers::new(&self.shared.activity, &caller.connection),
            places: Places::default(),
            has_created: false,
            unconfirmed: 0,
            turn_bytes: 0,
            turn_time: Duration::ZERO,
            denied: None,
            encoding: None,
            unsent: None,
            ending: None,
        };
        if caller.wants_resume_points {
            watching.changes.subscribe_to_resume_points().map_err(error::of_host)?;
        }
        let fragment_bytes_max = self.shared.options.message_bytes_max();
        let limits = Limits { fragment_bytes_max, piece_bytes: PIECE_BYTES };
        // Boxed, because each piece moves it.
        let pieces = stream::try_unfold(Box::new(watching), move |mut watching| async move {
            Ok(Some((watching.next(limits).await?, watching)))
        });
        // A front end polls a stream four times for each piece that it sends.
        let mut pieces = WhenWoken::new(pieces.boxed());
        Ok(stream::poll_fn(move |context| pieces.poll(context, StreamExt::poll_next_unpin)).boxed())
    }
}

/// Checks that the caller can read the keys that it wants to watch. As in etcd, a watcher
/// remains when the permission is revoked later. Returns the caller's identity.
async fn permit_watcher(
    shared: &Shared,
    caller: &Caller,
    request: &WatchCreateRequest,
) -> Result<Identity, Status> {
    // Such a request is refused in any case, with another reason.
    if request.start_revision < 0 || !shared.handle.published().auth.is_enabled() {
        return Ok(Identity::default());
    }
    let identity = shared.identify(caller).await?;
    // An empty key stands for the lowest one.
    let key = if request.key.is_empty() { &[0][..] } else { &request.key };
    let auth = &shared.handle.published().auth;
    let permitted = auth.check(identity.caller(), Access::Read, key, &request.range_end);
    permitted.map_err(|refusal| error::of_refusal(refusal.into()))?;
    Ok(identity)
}

/// One stream of a client, with any number of watchers.
struct Watching {
    service: Shared,
    caller: Caller,
    /// The origin of its long reads. The user is known from the first watcher on.
    flow: Flow,
    /// `None` when the client sends no more, which does not end the stream.
    requests: Option<WhenWoken<Messages<WatchRequest>>>,
    changes: WatchStream,
    /// The status with which this member ends the stream.
    end: WhenWoken<BoxFuture<'static, Status>>,
    /// That status, while the stream waits for its last resume point.
    ending: Option<Status>,
    watchers: Watchers,
    places: Places,
    /// Whether a watcher was requested. The first one has counted toward the rate with the call.
    has_created: bool,
    /// The requests that were passed to the hub, and for which no receipt has arrived.
    unconfirmed: usize,
    /// The bytes that were encoded since the task last yielded, and the time that this took.
    turn_bytes: usize,
    turn_time: Duration,
    /// The refusal of a watcher, until all earlier watchers are answered. Clients match the answers
    /// to their requests by their order.
    denied: Option<WatchResponse>,
    /// The rest of the response that is being sent, with its kind and the time spent on encoding.
    encoding: Option<(Encoding, Sent, Duration)>,
    /// Counts the piece that is being sent.
    unsent: Option<Unsent>,
}

impl Watching {
    /// The next piece, or the error that ends the stream. A stream never ends without an error,
    /// because Go's client would end all its watches; it resumes them after
    /// [`Code::Unavailable`](tonic::Code).
    async fn next(&mut self, limits: Limits) -> Result<WatchPiece, Status> {
        // The client has room for the next piece, so it has received most of the former one.
        self.unsent = None;
        if self.turn_bytes >= TURN_BYTES || self.turn_time >= TURN_TIME {
            (self.turn_bytes, self.turn_time) = (0, Duration::ZERO);
            tokio::task::yield_now().await;
        }
        loop {
            if self.encoding.is_none()
                && let Some(denied) = self.denied.take_if(|_| self.watchers.creating() == 0)
            {
                self.encoding = Some((Encoding::of(denied), Sent::Control, Duration::ZERO));
            }
            if let Some(encoding) = self.encoding.take() {
                return self.encode(encoding, limits).await;
            }
            let accepts = self.unconfirmed < UNCONFIRMED_MAX
                && self.denied.is_none()
                && self.ending.is_none();
            // `select!` drops the branches that lose. No message is lost, because each branch takes
            // its message only when it completes.
            tokio::select! {
                request = said(&mut self.requests), if accepts => {
                    let broken = &self.service.monitor.watches_broken;
                    match request.map_err(|status| note_broken(status, broken))? {
                        Some(request) => self.take(request).await?,
                        None => self.requests = None,
                    }
                }
                item = self.changes.recv() => match item.ok_or_else(error::stopped)? {
                    StreamItem::Response(pending) => self.begin_response(pending),
                    StreamItem::Receipt => self.unconfirmed -= REQUESTS_PER_RECEIPT,
                    StreamItem::ResumePoint(revision) => self.begin_resume_point(revision),
                },
                status = self.end.next(FutureExt::poll_unpin) => self.begin_end(status)?,
            }
        }
    }

    fn begin_response(&mut self, pending: PendingResponse) {
        self.places.answered(pending.response.id, &pending.response.body);
        self.watchers.answered(pending.response.id, &pending.response.body);
        let sent = Sent::of(&pending);
        if planted!(ApiDropsEvents) && matches!(sent, Sent::Events(2)) {
            return;
        }
        let header = self.service.header_without_revision();
        self.encoding = Some((Encoding::new(pending, header), sent, Duration::ZERO));
    }

    fn begin_resume_point(&mut self, revision: Option<Revision>) {
        // A stream that is closing was only waiting for this resume point.
        if let Some(status) = self.ending.clone() {
            self.end = WhenWoken::new(ready(status).boxed());
        }
        if let Some(revision) = revision {
            let encoding = Encoding::resume_point(revision, self.service.header_without_revision());
            self.encoding = Some((encoding, Sent::Progress, Duration::ZERO));
        }
    }

    /// Returns the status that ends the stream, unless a resume point must come first.
    fn begin_end(&mut self, status: Status) -> Result<(), Status> {
        let is_wanted = self.caller.moves_streams || self.caller.wants_resume_points;
        if !is_wanted || self.ending.is_some() || self.changes.request_resume_point().is_err() {
            return Err(status);
        }
        self.ending = Some(status.clone());
        self.end = WhenWoken::new(sleep(RESUME_POINT_WAIT).map(|()| status).boxed());
        Ok(())
    }

    async fn take(&mut self, request: WatchRequest) -> Result<(), Status> {
        if let Some(RequestUnion::CreateRequest(request)) = &request.request_union {
            // A member that is behind waits here for the login that has made the caller's token.
            // After that wait it would deny the watcher, and Go's client would not resume it.
            let permitted = tokio::select! {
                biased;
                permitted = permit_watcher(&self.service, &self.caller, request) => permitted,
                status = self.end.next(FutureExt::poll_unpin) => return self.begin_end(status),
            };
            let admitted = permitted.and_then(|identity| self.admit(&identity, request));
            if let Some(mut record) =
                self.service.audit(Method::WatchWatch.path(), &self.caller, request)
            {
                record.finish(&admitted);
            }
            if let Err(status) = admitted {
                self.denied = Some(encode::denied(&status, self.service.header()));
                return Ok(());
            }
        }
        self.pass_on(request).map_err(error::of_host)?;
        self.unconfirmed += 1;
        if self.unconfirmed.is_multiple_of(REQUESTS_PER_RECEIPT) {
            self.changes.request_receipt().map_err(error::of_host)?;
        }
        Ok(())
    }

    /// Takes a place for a watcher, within the limits of its user.
    fn admit(&mut self, identity: &Identity, request: &WatchCreateRequest) -> Result<(), Status> {
        self.flow = self.service.queues.flow(&self.caller, identity.user());
        if std::mem::replace(&mut self.has_created, true) && self.service.has_user_limits() {
            self.service.check_rate(identity.user())?;
        }
        let of_user = self.service.count_watcher(identity.user())?;
        let key_bytes = request.key.len() + request.range_end.len();
        self.places.request(self.service.handle.memory(), key_bytes, of_user)
    }

    fn pass_on(&mut self, request: WatchRequest) -> Result<(), host::Error> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let _step = self.caller.traces.step("watch", || request.attributes());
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

    /// Waits until the connection has room, and then encodes the next piece of a response.
    async fn encode(
        &mut self,
        (encoding, sent, took): (Encoding, Sent, Duration),
        limits: Limits,
    ) -> Result<WatchPiece, Status> {
        let (handle, connection) = (&self.service.handle, &self.caller.connection);
        connection.budget.to_send(PayloadKind::Changes).await;
        let (began, id) = (Instant::now(), WatchId(encoding.watch_id()));
        let is_long = encoding.reads_more_than(READS_INLINE_MAX);
        let read = move |state: &Published| encoding.piece(limits, state);
        let encoded = if is_long {
            // Other streams must not find the same room meanwhile.
            let _reserved = Unsent::reserved(connection, PayloadKind::Changes, PIECE_BYTES);
            // A client that stops reading must not keep a turn, so the read has its own task.
            // Dropping the set ends that task.
            let (service, flow, mut task) = (self.service.clone(), self.flow, JoinSet::new());
            task.spawn(async move {
                service.read_piece_for(flow, move |state| read(state).map(Ok)).await
            });
            task.join_next().await.and_then(Result::ok).ok_or_else(error::stopped)?
        } else {
            handle.glance(read).map_err(error::of_host)
        };
        let (piece, rest) = encoded?.ok_or_else(|| {
            Status::unavailable(
                "etcdserver: events or previous values were compacted while they were sent",
            )
        })?;
        let elapsed = began.elapsed();
        let (bytes, took) = (piece.fields.encoded_len(), took + elapsed);
        self.watchers.count_sent(id, bytes);
        self.turn_bytes += bytes;
        self.turn_time += elapsed;
        self.unsent = Unsent::new(connection, PayloadKind::Changes, bytes);
        match rest {
            Some(rest) => self.encoding = Some((rest, sent, took)),
            None => self.service.monitor.watching.sent(sent, took),
        }
        Ok(piece)
    }
}

/// The client's next request, or `None` if it sends no more. The caller then sets `requests` to
/// `None`, and with that, this function waits forever.
async fn said(
    requests: &mut Option<WhenWoken<Messages<WatchRequest>>>,
) -> Result<Option<WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.next(StreamExt::poll_next_unpin).await.transpose(),
        None => std::future::pending().await,
    }
}
