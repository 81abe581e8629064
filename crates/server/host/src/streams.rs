//! Clients' streams of watchers, and reads of old changes for watchers that are behind.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pipeline::StateWork as Work;
use tokio::sync::mpsc;
use watch::{Create, Event, ReadRequest, Response, StreamId, WatchId};

use crate::Error;
use crate::environment::rejected_as;
use crate::figures::Figures;
use crate::shared::Shared;

/// Work that may wait for the state machine when a client's request about watchers arrives. Beyond
/// it, the request is refused.
const WORK_MAX: usize = 16_384;

/// The channel for the responses of each stream. The channels are unbounded, because the hub limits
/// the responses in flight of each stream.
#[derive(Default)]
pub(crate) struct Streams(Mutex<HashMap<StreamId, mpsc::UnboundedSender<Response>>>);

impl Streams {
    /// Sends a response to a stream, unless its client has closed it.
    pub(crate) fn deliver(&self, stream: StreamId, response: Response, figures: &Figures) {
        if let Some(responses) = self.open().get(&stream) {
            // They are counted first, because the client may take the response at once.
            let events = signed(response.events());
            figures.events_pending.add(events);
            if responses.send(response).is_err() {
                figures.events_pending.add(-events);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open().is_empty()
    }

    /// Ends all streams, because the member has stopped.
    pub(crate) fn close(&self) {
        self.open().clear();
    }

    fn open(&self) -> MutexGuard<'_, HashMap<StreamId, mpsc::UnboundedSender<Response>>> {
        // No code that holds this lock panics in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A client's stream of watchers. If the client does not take its responses, only its own watchers
/// fall behind.
pub struct WatchStream {
    shared: Arc<Shared>,
    id: StreamId,
    responses: mpsc::UnboundedReceiver<Response>,
}

impl WatchStream {
    /// Opens a stream without watchers.
    pub(crate) fn open(shared: &Arc<Shared>) -> Result<Self, Error> {
        let id = StreamId(shared.ids.draw());
        let (sender, responses) = mpsc::unbounded_channel();
        shared.streams.open().insert(id, sender);
        let work = Work::Watch(Event::Open { stream: id });
        if let Err(rejected) = shared.applier.offer(work, WORK_MAX) {
            shared.streams.open().remove(&id);
            return Err(rejected_as(&rejected));
        }
        Ok(Self { shared: Arc::clone(shared), id, responses })
    }

    /// Creates a watcher. The answer is a response.
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`], or [`Error::TooManyRequests`].
    pub fn create(&self, create: Create) -> Result<(), Error> {
        self.event(Event::Create { stream: self.id, create })
    }

    /// Cancels a watcher. The answer is a response, unless there is no such watcher.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create).
    pub fn cancel(&self, id: WatchId) -> Result<(), Error> {
        self.event(Event::Cancel { stream: self.id, id })
    }

    /// Asks up to which revision the stream has sent all changes. The answer is a response, or
    /// there is none.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create).
    pub fn progress(&self) -> Result<(), Error> {
        self.event(Event::Progress { stream: self.id })
    }

    /// The next response; `None` when the member has stopped.
    pub async fn next(&mut self) -> Option<Response> {
        let response = self.responses.recv().await?;
        self.note_taken(&response);
        let taken = Event::Taken { stream: self.id, cost: response.cost() };
        // `post` has no limit, unlike `offer`. If this event were refused, the hub would count the
        // response as unread for ever.
        self.shared.applier.post(Work::Watch(taken));
        Some(response)
    }

    fn note_taken(&self, response: &Response) {
        let events = response.events();
        if events > 0 {
            self.shared.figures.events_pending.add(-signed(events));
            self.shared.figures.events.add(events as u64);
        }
    }

    fn event(&self, event: Event) -> Result<(), Error> {
        let offered = self.shared.applier.offer(Work::Watch(event), WORK_MAX);
        offered.map_err(|rejected| rejected_as(&rejected))
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.shared.streams.open().remove(&self.id);
        // Nothing is sent to this stream any more, so these are all events that wait.
        while let Ok(response) = self.responses.try_recv() {
            self.shared.figures.events_pending.add(-signed(response.events()));
        }
        self.shared.applier.post(Work::Watch(Event::Close { stream: self.id }));
    }
}

/// The number of events, for a gauge.
fn signed(events: usize) -> i64 {
    i64::try_from(events).unwrap_or(i64::MAX)
}

impl Shared {
    /// Reads old changes for watchers that are behind, on another thread.
    pub(crate) fn read_for_watchers(&self, request: ReadRequest) {
        let shared = self.weak();
        self.runtime.spawn(async move {
            let Some(shared) = shared.upgrade() else { return };
            let token = request.token;
            let read =
                shared.read_changes(move |published| request.read(&published.snapshot)).await;
            if let Ok(outcome) = read {
                shared.applier.post(Work::Watch(Event::ReadDone { token, outcome }));
            }
        });
    }
}
