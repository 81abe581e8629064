//! A client's watch stream. It sends requests to the [`watch::Hub`], and receives the hub's
//! responses.

use std::sync::Arc;

use budget::{Grant, Memory};
use machine_etcd::MachineRequest;
use pipeline::{OwnerQueue, StateWork};
use tokio::sync::mpsc;
use watch::{Create, Event, StreamId, StreamItem, WatchId};

use super::LocalRequests;
use crate::error::Error;
use crate::monitoring::Metrics;
use crate::queues::WorkQueues;
use crate::queues::streams::{QueuedResponse, gauge_value};
use crate::shutdown::{Shutdown, catch_panic};

/// A watch request is rejected if the state machine's queue already holds this many items.
const QUEUE_LEN_MAX: usize = 16_384;

/// The stream tells the hub which responses the client has dequeued, for flow control. Each report
/// may wake the hub's thread, so reports are batched until there are this many responses, or
/// `UNREPORTED_BYTES_MAX` bytes. Both limits are below a stream's smallest flow control window, so
/// the hub never stalls on an incomplete batch.
const UNREPORTED_RESPONSES_MAX: usize = 8;
const UNREPORTED_BYTES_MAX: usize = 24 << 10;

/// A client's watch stream, which can carry many watchers. If the client does not read its
/// responses, only its own watchers fall behind.
pub struct WatchStream {
    queues: Arc<WorkQueues>,
    metrics: Arc<Metrics>,
    shutdown: Arc<Shutdown>,
    id: StreamId,
    responses: mpsc::UnboundedReceiver<QueuedResponse>,
    /// The memory charged for the response that the caller is sending.
    sending_grant: Option<Arc<Grant>>,
    /// The sizes of the responses that the client has dequeued, but that the hub still counts as
    /// unread.
    unreported_costs: Vec<usize>,
}

impl WatchStream {
    /// Opens a stream without watchers.
    pub(crate) fn open(requests: &LocalRequests, memory: &Memory) -> Result<Self, Error> {
        let queues = Arc::clone(&requests.queues);
        let metrics = Arc::clone(&requests.metrics);
        let id = StreamId(requests.ids.next_id());
        let responses = queues.streams.open(id, memory);
        if let Err(error) =
            queues.offer_request(MachineRequest::Watch(Event::Open { stream: id }), QUEUE_LEN_MAX)
        {
            queues.streams.remove(id);
            return Err(error);
        }
        let stream = Self {
            queues,
            metrics,
            shutdown: Arc::clone(&requests.shutdown),
            id,
            responses,
            sending_grant: None,
            unreported_costs: Vec::new(),
        };
        stream.update_limit();
        Ok(stream)
    }

    /// Creates a watcher. The result arrives as a response on the stream.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub fn create(&self, create: Create) -> Result<(), Error> {
        self.send_event(Event::Create { stream: self.id, create })
    }

    /// Cancels a watcher. The result arrives as a response on the stream, unless there is no such
    /// watcher.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`create`](Self::create).
    pub fn cancel(&self, id: WatchId) -> Result<(), Error> {
        self.send_event(Event::Cancel { stream: self.id, id })
    }

    /// Requests a progress notification: the revision up to which the stream has sent all changes.
    /// It arrives as a response on the stream, or not at all.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`create`](Self::create).
    pub fn progress(&self) -> Result<(), Error> {
        self.send_event(Event::Progress { stream: self.id })
    }

    /// Requests a [receipt](StreamItem::Receipt), a response that confirms that all earlier
    /// requests were handled. A caller that waits for receipts gets backpressure. That keeps it
    /// from filling the state machine's queue, which all streams share with the committed entries.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`create`](Self::create).
    pub fn request_receipt(&self) -> Result<(), Error> {
        self.send_event(Event::Receipt { stream: self.id })
    }

    /// Requests a [resume point](StreamItem::ResumePoint): a revision after which all of the
    /// stream's watchers can resume on another member without missing an event.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`create`](Self::create).
    pub fn request_resume_point(&self) -> Result<(), Error> {
        self.send_event(Event::ResumePoint { stream: self.id })
    }

    /// Requests a resume point after each compaction.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`create`](Self::create).
    pub fn subscribe_to_resume_points(&self) -> Result<(), Error> {
        self.send_event(Event::ResumePointsAfterCompactions { stream: self.id })
    }

    /// Returns the next item, or `None` if the member has stopped. This is cancel safe.
    pub async fn recv(&mut self) -> Option<StreamItem> {
        drop(self.sending_grant.take());
        let QueuedResponse { item, grant } = self.responses.recv().await?;
        self.sending_grant = grant;
        self.update_limit();
        self.count_dequeued_events(&item);
        self.report_dequeued(item.cost());
        Some(item)
    }

    fn report_dequeued(&mut self, cost: usize) {
        self.unreported_costs.push(cost);
        if self.unreported_costs.len() < UNREPORTED_RESPONSES_MAX
            && self.unreported_costs.iter().sum::<usize>() < UNREPORTED_BYTES_MAX
        {
            return;
        }
        if self.try_report_inline() {
            return self.unreported_costs.clear();
        }
        let dequeued = |cost| MachineRequest::Watch(Event::Dequeued { stream: self.id, cost });
        let mut work =
            self.unreported_costs.drain(..).map(dequeued).map(StateWork::Request).collect();
        // Bypass the queue limit. If these reports were rejected, the hub would count the responses
        // as unread forever.
        self.queues.applier.push_all(&mut work);
    }

    /// Reports the dequeued responses on this thread if the hub is idle, which costs far less than
    /// waking its thread. Returns whether it has.
    fn try_report_inline(&self) -> bool {
        let Some(mut applier) = self.queues.applier.take_idle() else { return false };
        let machine = applier.machine_mut();
        match catch_panic(|| Ok(machine.try_record_dequeued(self.id, &self.unreported_costs))) {
            Ok(is_reported) => {
                self.queues.applier.put_back(applier);
                is_reported
            }
            Err(reason) => {
                self.shutdown.stop(reason);
                false
            }
        }
    }

    /// Sends the hub a new buffer limit when memory becomes tight, and when it recovers.
    fn update_limit(&self) {
        let notify = |bytes| {
            self.queues.post_request(MachineRequest::Watch(Event::SetMemoryLimit { bytes }))
        };
        self.queues.streams.update_limit(notify);
    }

    fn count_dequeued_events(&self, item: &StreamItem) {
        let events = item.events();
        if events > 0 {
            self.metrics.watch_events_pending.add(-gauge_value(events));
            self.metrics.watch_events.add(events as u64);
        }
    }

    fn send_event(&self, event: Event) -> Result<(), Error> {
        self.queues.offer_request(MachineRequest::Watch(event), QUEUE_LEN_MAX)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.queues.streams.remove(self.id);
        // Nothing more is sent to this stream, so draining it accounts for all its pending events.
        while let Ok(queued) = self.responses.try_recv() {
            self.metrics.watch_events_pending.add(-gauge_value(queued.item.events()));
        }
        self.queues.post_request(MachineRequest::Watch(Event::Close { stream: self.id }));
    }
}
