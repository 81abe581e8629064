//! The thread that makes blocking calls to the journal on behalf of consensus. Each call has a
//! `ticket`, the ID by which consensus matches the response. The results also update the journal's
//! health: its current error (a `Fault`) and its latest `Head`.
//!
//! If the node's thread is idle, this thread runs the node inline to handle each response. At low
//! load, a put therefore switches threads only twice. Shutdown does not wait for this thread,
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

/// The connection is closed after this time without a call. Leaders, and members that are looking
/// for a leader, make calls more often than this, so only followers close their connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a leader checks whether another client of the database keeps old row versions from
/// being freed (vacuumed), which slows the journal down.
const VACUUM_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the thread. It exits when it receives `None`, or when the member is dropped.
pub(crate) fn start(
    effects: &Arc<EffectExecutor>,
    open_journal: OpenJournal,
    calls: Receiver<Option<JournalCall>>,
) {
    let name = format!("journal-{}", effects.latest.identity.node);
    let idle_timeout = IDLE_TIMEOUT.max(2 * effects.config.consensus.election_timeout);
    let shutdown = Arc::downgrade(&effects.shutdown);
    let effects = Arc::downgrade(effects);
    let run = move || {
        let result = catch_panic(|| Ok(serve(&effects, &open_journal, &calls, idle_timeout)));
        if let (Err(reason), Some(shutdown)) = (result, shutdown.upgrade()) {
            shutdown.stop(reason);
        }
    };
    Builder::new()
        .name(name)
        .spawn(run)
        .expect("the operating system must be able to spawn a thread");
}

/// Executes calls until the member has stopped. Always returns `None`; the `Option` allows `?` to
/// exit.
fn serve(
    effects: &Weak<EffectExecutor>,
    open_journal: &OpenJournal,
    calls: &Receiver<Option<JournalCall>>,
    idle_timeout: Duration,
) -> Option<Infallible> {
    let mut journal = open_journal();
    let mut vacuum_checked_at = Instant::now();
    loop {
        let call = match calls.recv_timeout(idle_timeout) {
            Err(RecvTimeoutError::Timeout) => {
                // Close the idle connection. The next call reopens it.
                journal.rest();
                note_idle(&*effects.upgrade()?);
                calls.recv().ok()
            }
            call => call.ok(),
        };
        let (ticket, request) = call.flatten()?;
        let started = Instant::now();
        let response = request.execute(&mut *journal);
        let took = started.elapsed();
        let is_write_ok = matches!(response, JournalResponse::Written(Ok(_)));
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
        // Skip the vacuum check after a slow write, because a second slow call could make the
        // leader lose leadership.
        let was_fast = took < effects.config.consensus.election_timeout / 4;
        if is_write_ok && was_fast && vacuum_checked_at.elapsed() >= VACUUM_CHECK_INTERVAL {
            let health = Arc::clone(&subsystem.health);
            let metrics = Arc::clone(&effects.metrics);
            drop(effects);
            vacuum_checked_at = Instant::now();
            match journal.held_transactions() {
                Ok(held_transactions) => {
                    metrics.journal.held_transactions.store(held_transactions, Ordering::Relaxed)
                }
                Err(fault) => health.note_failure(&fault, JournalAccess::Head),
            }
        }
    }
}

/// Clears the journal error of an idle follower. Its last call may have failed, but it now has a
/// leader, so it makes no further call that could clear the error.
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
    let metrics = &effects.metrics.journal;
    let health = &subsystem.health;
    let (fault, access) = match response {
        JournalResponse::Read(read_result) => {
            metrics.count_call("read", read_result);
            match read_result {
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
        JournalResponse::Written(write_result) => {
            let is_append = matches!(request, Request::Append { .. });
            metrics.count_call(if is_append { "append" } else { "acquire" }, write_result);
            match write_result {
                Ok(head) => {
                    health.note_head(*head);
                    if let Request::Append { fence, .. } = request {
                        metrics.appends.took(took);
                        subsystem.checkpoints.note_append(*fence, head);
                    }
                    return health.note_success(JournalAccess::Write);
                }
                // Another leader has taken over, which is not a problem with the journal.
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

/// Fails all pending proposals and reads now, because they could only time out while the journal is
/// unusable.
pub(crate) fn fail_pending_requests(effects: &EffectExecutor) {
    let queues = &effects.queues;
    for ticket in queues.pending_requests.tickets() {
        queues.post(Event::Withdraw { ticket });
        queues
            .pending_requests
            .complete(ticket, Err(error::Error::TimedOut(TimeoutCause::Unknown)));
    }
}
