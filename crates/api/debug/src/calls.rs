//! `/debug/requests` shows active and recent calls, and `/debug/events` the recent failures.
//!
//! These endpoints are unauthenticated, so they never show keys or any other client-supplied text.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Html;
use axum::routing::any;
use parking_lot::{Mutex, MutexGuard};
use port::CODE_NAMES;
use services::{Code, Connection, Step, Trace, Tracer};

/// The number of finished calls retained per method, as in etcd.
const RECENT_MAX: usize = 10;

/// The maximum number of rows in the tables of active and failed calls. Longer tables would not be
/// readable.
const ROWS_MAX: usize = 100;

/// A [`Tracer`] that records calls for `/debug/requests` and `/debug/events`. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct CallLog(Arc<Mutex<CallHistory>>);

#[derive(Debug, Default)]
struct CallHistory {
    /// The number of calls started so far, which also numbers the calls.
    calls_started: u64,
    /// Keyed by call number. The limit on in-flight requests bounds this map.
    active: BTreeMap<u64, CallRecord>,
    /// Keyed by method, newest first.
    recent: BTreeMap<&'static str, VecDeque<CallRecord>>,
    failed: VecDeque<CallRecord>,
}

#[derive(Clone, Copy, Debug)]
struct CallRecord {
    method: &'static str,
    client: Option<SocketAddr>,
    started: Instant,
    /// The number of KV, lease or watch requests that the call has executed.
    steps: u64,
    /// The call's duration and status code, once it has finished.
    result: Option<(Duration, Code)>,
}

impl CallLog {
    /// Returns a router for `/debug/requests` and `/debug/events`.
    pub fn router(&self) -> Router {
        let router = Router::new().route("/debug/requests", any(requests_page));
        router.route("/debug/events", any(events_page)).with_state(self.clone())
    }

    fn calls(&self) -> MutexGuard<'_, CallHistory> {
        self.0.lock()
    }
}

impl Tracer for CallLog {
    fn begin(
        &self,
        method: &'static str,
        _: &HeaderMap,
        connection: &Connection,
    ) -> Option<Box<dyn Trace>> {
        let client = connection.address;
        let mut calls = self.calls();
        calls.calls_started += 1;
        let call_number = calls.calls_started;
        let call = CallRecord { method, client, started: Instant::now(), steps: 0, result: None };
        calls.active.insert(call_number, call);
        Some(Box::new(CallLogTrace { log: self.clone(), call_number }))
    }
}

struct CallLogTrace {
    log: CallLog,
    call_number: u64,
}

impl Trace for CallLogTrace {
    fn step(&self, _: &Step) {
        self.log.calls().active.entry(self.call_number).and_modify(|call| call.steps += 1);
    }

    fn end(&self, code: Code) {
        let mut calls = self.log.calls();
        let mut call =
            calls.active.remove(&self.call_number).expect("`Trace::end` is called only once");
        call.result = Some((call.started.elapsed(), code));
        let recent = calls.recent.entry(call.method).or_default();
        recent.push_front(call);
        recent.truncate(RECENT_MAX);
        if code != Code::Ok {
            calls.failed.push_front(call);
            calls.failed.truncate(ROWS_MAX);
        }
    }
}

async fn requests_page(State(log): State<CallLog>) -> Html<String> {
    let calls = log.calls();
    let title = format!("Active calls: {}", calls.active.len());
    let active = html_table(&title, calls.active.values().take(ROWS_MAX));
    let recent = html_table("Recent calls of each method", calls.recent.values().flatten());
    Html(format!("<!DOCTYPE html>\n<title>/debug/requests</title>\n{active}{recent}"))
}

async fn events_page(State(log): State<CallLog>) -> Html<String> {
    let failed = html_table("Recent failures", log.calls().failed.iter());
    Html(format!("<!DOCTYPE html>\n<title>/debug/events</title>\n{failed}"))
}

fn html_table<'a>(title: &str, calls: impl Iterator<Item = &'a CallRecord>) -> String {
    let rows = calls.map(|CallRecord { method, client, started, steps, result: end }| {
        let client = client.map_or("Unix socket".to_owned(), |address| address.to_string());
        let age = started.elapsed();
        let (duration, code) =
            end.map_or((age, "active"), |(duration, code)| (duration, CODE_NAMES[code as usize]));
        format!(
            "<tr><td>{method}<td>{code}<td>{steps}<td>{client}<td>{age:.1?} ago<td>{duration:.1?}\n"
        )
    });
    let header_row = "<tr><th>method<th>status<th>steps<th>client<th>began<th>duration";
    format!(
        "<h2>{title}</h2>\n<table border=1>\n{header_row}\n{}</table>\n",
        rows.collect::<String>()
    )
}
