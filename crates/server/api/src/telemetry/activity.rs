//! Attributes requests, bytes and watchers to key prefixes and to clients, for `etcdctl top`.
//!
//! Traffic is counted only while a [`TrafficRecording`] exists. Otherwise a request costs one
//! atomic load. Watchers are always tracked, because most of them are created before a recording
//! starts.

mod ranking;
mod watchers;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;
use proto::inspectpb::{TopResponse, Traffic};
use proto::spliced::{Response, TxnResponse};
use services::Connection;
use tonic::Status;

use self::ranking::TrafficRanking;
pub(crate) use self::watchers::StreamWatchers;
use self::watchers::WatchedKeys;

/// The maximum number of concurrent recordings. Every request is counted once per recording.
const RECORDINGS_MAX: usize = 8;

/// Tracks a member's active recordings and its watch streams.
#[derive(Default)]
pub(crate) struct ActivityTracker {
    /// Whether `periods` is non-empty. It changes only while `periods` is locked.
    is_recording: AtomicBool,
    /// The current reporting period of each recording, by recording ID.
    periods: Mutex<BTreeMap<u64, ReportPeriod>>,
    streams: Mutex<BTreeMap<u64, Arc<WatchedKeys>>>,
    next_id: AtomicU64,
}

/// Defines how keys are grouped into prefixes, and how connections are grouped into clients.
#[derive(Clone, Copy)]
pub(crate) struct TrafficGrouping {
    pub(crate) separator: u8,
    pub(crate) depth: u32,
    pub(crate) by_host: bool,
}

/// One `etcdctl top` session. Traffic is counted until it is dropped.
pub(crate) struct TrafficRecording {
    activity: Arc<ActivityTracker>,
    id: u64,
}

/// The traffic since a recording's last report.
struct ReportPeriod {
    grouping: TrafficGrouping,
    start: Instant,
    prefixes: TrafficRanking,
    clients: TrafficRanking,
}

/// Returns the traffic of one request.
pub(crate) fn received(bytes: usize) -> Traffic {
    Traffic { requests: 1, received_bytes: bytes as u64, ..Traffic::default() }
}

/// Returns the traffic of one response.
pub(crate) fn sent(bytes: usize) -> Traffic {
    Traffic { sent_bytes: bytes as u64, ..Traffic::default() }
}

impl ActivityTracker {
    pub(crate) fn start_recording(
        self: &Arc<Self>,
        grouping: TrafficGrouping,
    ) -> Result<TrafficRecording, Status> {
        let mut periods = self.periods.lock();
        if periods.len() == RECORDINGS_MAX {
            let message = format!("this member already serves {RECORDINGS_MAX} calls of top");
            return Err(Status::resource_exhausted(message));
        }
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        periods.insert(id, ReportPeriod::new(grouping));
        self.is_recording.store(true, Ordering::Relaxed);
        Ok(TrafficRecording { activity: Arc::clone(self), id })
    }

    /// Counts traffic for the client on this connection.
    pub(crate) fn count_client(&self, connection: &Connection, traffic: impl FnOnce() -> Traffic) {
        if self.is_recording() {
            let traffic = traffic();
            for period in self.periods.lock().values_mut() {
                period.clients.add(period.grouping.client(connection).as_bytes(), traffic);
            }
        }
    }

    /// Counts traffic for the prefix of a key.
    pub(crate) fn count_key(&self, key: &[u8], traffic: impl FnOnce() -> Traffic) {
        if self.is_recording() {
            let traffic = traffic();
            for period in self.periods.lock().values_mut() {
                period.prefixes.add(period.grouping.prefix(key), traffic);
            }
        }
    }

    /// Counts an executed operation for the prefix of its key.
    pub(crate) fn count_operation(
        &self,
        key: &[u8],
        request: &impl Message,
        response: &impl Message,
    ) {
        self.count_key(key, || Traffic {
            sent_bytes: response.encoded_len() as u64,
            ..received(request.encoded_len())
        });
    }

    /// Counts the operations that a transaction executed. If it executed none, counts the whole
    /// transaction for the key of its first comparison.
    pub(crate) fn count_txn(&self, request: &TxnRequest, response: &TxnResponse) {
        let executed = if response.succeeded { &request.success } else { &request.failure };
        if let ([], [compare, ..]) = (&executed[..], &request.compare[..]) {
            self.count_operation(&compare.key, request, response);
        }
        for (operation, op_response) in executed.iter().zip(&response.responses) {
            let count = |key: &[u8]| self.count_operation(key, operation, op_response);
            match (&operation.request, &op_response.response) {
                (Some(Request::RequestRange(range)), _) => count(&range.key),
                (Some(Request::RequestPut(put)), _) => count(&put.key),
                (Some(Request::RequestDeleteRange(delete)), _) => count(&delete.key),
                (Some(Request::RequestTxn(txn)), Some(Response::ResponseTxn(op_response))) => {
                    self.count_txn(txn, op_response);
                }
                (Some(Request::RequestTxn(_)) | None, _) => {}
            }
        }
    }

    /// Returns a copy of the request if a recording is active, so that it can be counted after it
    /// has executed. The copy is boxed to keep the call's future small.
    pub(crate) fn clone_if_recording<M: Clone>(&self, request: &M) -> Option<Box<M>> {
        self.is_recording().then(|| Box::new(request.clone()))
    }

    fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }
}

impl TrafficRecording {
    /// Returns the traffic since the last report, and the current watchers.
    pub(crate) fn report(&self) -> TopResponse {
        let ReportPeriod { grouping, start, mut prefixes, mut clients } = {
            let mut periods = self.activity.periods.lock();
            let period =
                periods.get_mut(&self.id).expect("every active recording has a reporting period");
            mem::replace(period, ReportPeriod::new(period.grouping))
        };
        let elapsed_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
        let streams: Vec<_> = self.activity.streams.lock().values().cloned().collect();
        let watcher = Traffic { watchers: 1, ..Traffic::default() };
        for stream in streams {
            let client = grouping.client(&stream.connection);
            for key in stream.keys() {
                prefixes.add(grouping.prefix(&key), watcher);
                clients.add(client.as_bytes(), watcher);
            }
        }
        let prefixes = prefixes.into_sources();
        let clients = clients.into_sources();
        TopResponse { header: None, elapsed_ms, prefixes, clients }
    }
}

impl Drop for TrafficRecording {
    fn drop(&mut self) {
        let mut periods = self.activity.periods.lock();
        periods.remove(&self.id);
        self.activity.is_recording.store(!periods.is_empty(), Ordering::Relaxed);
    }
}

impl ReportPeriod {
    fn new(grouping: TrafficGrouping) -> Self {
        let (prefixes, clients) = Default::default();
        Self { grouping, start: Instant::now(), prefixes, clients }
    }
}

impl TrafficGrouping {
    /// Returns the prefix of a key: the key up to and including its last separator, limited to
    /// `depth` path segments. A separator at the start of the key is ignored. If the key has no
    /// other separator, the whole key is returned.
    fn prefix(self, key: &[u8]) -> &[u8] {
        let separator_positions = (1..key.len()).filter(|index| key[*index] == self.separator);
        match separator_positions.take(self.depth as usize).last() {
            Some(end) => &key[..=end],
            // A watcher can have an empty key, which stands for the lowest possible key.
            None if key.is_empty() => b"\0",
            None => key,
        }
    }

    fn client(self, connection: &Connection) -> String {
        let address = match connection.address {
            Some(address) if self.by_host => address.ip().to_string(),
            Some(address) => address.to_string(),
            None => "unix".to_owned(),
        };
        match &connection.certificate {
            Some(name) => format!("{name}@{address}"),
            None => address,
        }
    }
}

#[cfg(test)]
mod tests {
    use watch::{Body, WatchId, WatchRejection};

    use super::*;

    const GROUPING: TrafficGrouping = TrafficGrouping { separator: b'/', depth: 2, by_host: false };

    #[test]
    fn recordings_are_limited_and_counting_ends_with_the_last() {
        let activity = Arc::<ActivityTracker>::default();
        let mut recordings: Vec<_> =
            (0..20).flat_map(|_| activity.start_recording(GROUPING)).collect();
        assert_eq!(recordings.len(), RECORDINGS_MAX);
        recordings.truncate(1);
        assert!(activity.clone_if_recording(&()).is_some());
        recordings.clear();
        assert!(activity.clone_if_recording(&()).is_none());
        activity.count_key(b"a", || {
            panic!("messages must not be measured while no recording is active")
        });
        activity.count_client(&Connection::default(), || {
            panic!("messages must not be measured while no recording is active")
        });
    }

    #[test]
    fn only_existing_watchers_are_reported() {
        let activity = Arc::<ActivityTracker>::default();
        let mut watchers = StreamWatchers::new(&activity, &Arc::default());
        for key in ["refused", "canceled", "/a/b/c/d"] {
            watchers.requested(key.into());
        }
        watchers.handle_response(WatchId(-1), &Body::Refused(WatchRejection::EmptyRange));
        watchers.handle_response(WatchId(0), &Body::Created);
        watchers.handle_response(WatchId(1), &Body::Created);
        watchers.handle_response(WatchId(0), &Body::Canceled);
        let recording = activity.start_recording(GROUPING).unwrap();
        let names: Vec<_> =
            recording.report().prefixes.into_iter().map(|source| source.name).collect();
        assert_eq!(names, ["/a/b/"]);
        drop(watchers);
        assert_eq!(recording.report().prefixes, []);
    }
}
