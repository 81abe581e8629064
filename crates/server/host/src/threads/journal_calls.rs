//! The thread that makes the blocking calls to the journal (the log in an external database) for
//! consensus.
//!
//! If the node's thread is idle, this thread runs the node inline to handle each response. At low
//! load, a put therefore changes threads only twice. Shutdown does not wait for this thread,
//! because a call blocks until the database responds.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread::Builder;
use std::time::{Duration, Instant};

use consensus::JournalEvent;
use journal::{Error, FaultKind, JournalResponse, Request};
use node::Event;

use super::effects::{EffectExecutor, JournalCall, JournalSubsystem};
use crate::disks::OpenJournal;
use crate::error::{self, TimeoutCause};
use crate::latest::JournalAccess;
use crate::shutdown::catch_panic;

/// The connection is closed after this time without a call. A leader, and a member that is looking
/// for one, make calls more often, so only followers close theirs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a leader checks whether another client of the database slows the journal down, by
/// keeping old rows from being freed.
const INSPECT_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the thread. It exits when it receives `None`, or when the member is dropped.
pub(crate) fn start(
    effects: &Arc<EffectExecutor>,
    open: OpenJournal,
    calls: Receiver<Option<JournalCall>>,
) {
    let name = format!("journal-{}", effects.latest.identity.node);
    let idle_timeout = IDLE_TIMEOUT.max(2 * effects.config.consensus.election_timeout);
    let (shutdown, effects) = (Arc::downgrade(&effects.shutdown), Arc::downgrade(effects));
    let run = move || {
        let served = catch_panic(|| Ok(serve(&effects, &open, &calls, idle_timeout)));
        if let (Err(reason), Some(shutdown)) = (served, shutdown.upgrade()) {
            shutdown.stop(reason);
        }
    };
    Builder::new().name(name).spawn(run).expect("a process can have one more thread");
}

/// Executes calls until the member has stopped. Always returns `None`; the `Option` allows `?` to
/// exit.
fn serve(
    effects: &Weak<EffectExecutor>,
    open: &OpenJournal,
    calls: &Receiver<Option<JournalCall>>,
    idle_timeout: Duration,
) -> Option<Infallible> {
    let (mut journal, mut inspected_at) = (open(), Instant::now());
    loop {
        let call = match calls.recv_timeout(idle_timeout) {
            Err(RecvTimeoutError::Timeout) => {
                journal.rest();
                note_idle(&*effects.upgrade()?);
                calls.recv().ok()
            }
            call => call.ok(),
        };
        let (ticket, request) = call.flatten()?;
        let began = Instant::now();
        let response = request.execute(&mut *journal);
        let (took, is_written) =
            (began.elapsed(), matches!(response, JournalResponse::Written(Ok(_))));
        let effects = effects.upgrade()?;
        let subsystem = effects.journal.as_ref()?;
        let report_guard = subsystem.report_lock.lock();
        if effects.shutdown.has_stopped() {
            return None;
        }
        record_call(&effects, subsystem, &request, &response, took);
        let event = JournalEvent::Answered { ticket, answer: response };
        if let Err(reason) = pipeline::report_journal(&*effects, event) {
            effects.shutdown.stop(reason);
            return None;
        }
        drop(report_guard);
        // Skip the check after a slow write, because a second slow call would cost the leader its
        // term.
        let has_time = took < effects.config.consensus.election_timeout / 4;
        if is_written && has_time && inspected_at.elapsed() >= INSPECT_INTERVAL {
            let (health, metrics) = (Arc::clone(&subsystem.health), Arc::clone(&effects.metrics));
            drop(effects);
            inspected_at = Instant::now();
            match journal.held_transactions() {
                Ok(held) => metrics.journal.held_transactions.store(held, Ordering::Relaxed),
                Err(fault) => health.note_failure(&fault, JournalAccess::Head),
            }
        }
    }
}

/// Clears the fault of an idle follower. Its last call may have failed, but it has a leader and
/// needs no further call.
fn note_idle(effects: &EffectExecutor) {
    let has_leader = effects.latest.leader_status().leadership.leader.is_some();
    if let Some(subsystem) = effects.journal.as_ref().filter(|_| has_leader) {
        subsystem.health.note_success(JournalAccess::Write);
    }
}

/// Counts a call in the metrics, and updates the journal's health from its response.
fn record_call(
    effects: &EffectExecutor,
    subsystem: &JournalSubsystem,
    request: &Request,
    response: &JournalResponse,
    took: Duration,
) {
    let (metrics, health) = (&effects.metrics.journal, &subsystem.health);
    let (fault, access) = match response {
        JournalResponse::Read(read) => {
            metrics.count_call("read", read);
            match read {
                Ok(None) => return,
                Ok(Some(page)) => {
                    health.note_head(page.head);
                    let is_empty = page.entries.is_empty();
                    let access = if is_empty { JournalAccess::Head } else { JournalAccess::Data };
                    return health.note_success(access);
                }
                Err(fault) if fault.kind == FaultKind::Damaged => (fault, JournalAccess::Data),
                Err(fault) => (fault, JournalAccess::Head),
            }
        }
        JournalResponse::Written(written) => {
            let is_append = matches!(request, Request::Append { .. });
            metrics.count_call(if is_append { "append" } else { "acquire" }, written);
            match written {
                Ok(head) => {
                    health.note_head(*head);
                    if let Request::Append { fence, .. } = request {
                        metrics.appends.took(took);
                        subsystem.checkpoints.note_append(*fence, head);
                    }
                    return health.note_success(JournalAccess::Write);
                }
                Err(Error::Fenced) => return,
                Err(Error::Unknown(fault)) => (fault, JournalAccess::Write),
            }
        }
    };
    health.note_failure(fault, access);
    if health.rejecting_fault().is_some() {
        fail_pending_requests(effects);
    }
}

/// Fails all pending proposals and reads, because they would only time out.
pub(crate) fn fail_pending_requests(effects: &EffectExecutor) {
    let queues = &effects.queues;
    for ticket in queues.waiters.tickets() {
        queues.post(Event::Withdraw { ticket });
        queues.waiters.complete(ticket, Err(error::Error::TimedOut(TimeoutCause::Unknown)));
    }
}
