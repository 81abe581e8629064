//! The thread that makes the calls of consensus to the journal.
//!
//! It gives each answer to the node itself if that is idle. At low load, a put therefore changes
//! threads only twice. A member that stops does not wait for this thread, because a call blocks
//! until the database answers.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread::Builder;
use std::time::{Duration, Instant};

use consensus::JournalEvent;
use journal::{Answer, Error, FaultKind, Request};
use node::Event;

use super::effects::{Effects, JournalCall, JournalJobs};
use crate::disks::OpenJournal;
use crate::error::{self, TimeoutCause};
use crate::latest::JournalAccess;
use crate::shutdown::catch_panic;

/// The connection is closed after this time without a call. A leader and a member that looks for
/// one make calls more often, so only followers close theirs.
const REST_AFTER: Duration = Duration::from_secs(5);

/// How often a leader asks whether another client slows the journal down.
const INSPECT_EVERY: Duration = Duration::from_secs(10);

/// Starts the thread. It ends after a `None` in the channel, or when the member is dropped.
pub(crate) fn start(
    effects: &Arc<Effects>,
    open: OpenJournal,
    calls: Receiver<Option<JournalCall>>,
) {
    let name = format!("journal-{}", effects.latest.identity.node);
    let rest_after = REST_AFTER.max(2 * effects.config.consensus.election_timeout);
    let (shutdown, effects) = (Arc::downgrade(&effects.shutdown), Arc::downgrade(effects));
    let run = move || {
        let served = catch_panic(|| Ok(serve(&effects, &open, &calls, rest_after)));
        if let (Err(reason), Some(shutdown)) = (served, shutdown.upgrade()) {
            shutdown.stop(reason);
        }
    };
    Builder::new().name(name).spawn(run).expect("a process can have one more thread");
}

/// Makes calls until the member has stopped, and returns `None` then.
fn serve(
    effects: &Weak<Effects>,
    open: &OpenJournal,
    calls: &Receiver<Option<JournalCall>>,
    rest_after: Duration,
) -> Option<Infallible> {
    let (mut journal, mut inspected) = (open(), Instant::now());
    loop {
        let call = match calls.recv_timeout(rest_after) {
            Err(RecvTimeoutError::Timeout) => {
                journal.rest();
                note_idle(&*effects.upgrade()?);
                calls.recv().ok()
            }
            call => call.ok(),
        };
        let (ticket, request) = call.flatten()?;
        let began = Instant::now();
        let answer = request.execute(&mut *journal);
        let (took, is_done) = (began.elapsed(), matches!(answer, Answer::Written(Ok(_))));
        let effects = effects.upgrade()?;
        let jobs = effects.journal.as_ref()?;
        let reporting = jobs.reporting.lock();
        if effects.shutdown.has_stopped() {
            return None;
        }
        note(&effects, jobs, &request, &answer, took);
        let answered = JournalEvent::Answered { ticket, answer };
        if let Err(reason) = pipeline::report_journal(&*effects, answered) {
            effects.shutdown.stop(reason);
            return None;
        }
        drop(reporting);
        // A further slow call would cost the leader its term.
        let has_time = took < effects.config.consensus.election_timeout / 4;
        if is_done && has_time && inspected.elapsed() >= INSPECT_EVERY {
            let (health, metrics) = (Arc::clone(&jobs.health), Arc::clone(&effects.metrics));
            drop(effects);
            inspected = Instant::now();
            match journal.held_transactions() {
                Ok(held) => metrics.journal.held.store(held, Ordering::Relaxed),
                Err(fault) => health.failed(&fault, JournalAccess::Head),
            }
        }
    }
}

/// A follower that needs no further call has no fault, although its last call may have failed.
fn note_idle(effects: &Effects) {
    let follows = effects.latest.leading().leadership.leader.is_some();
    if let Some(jobs) = effects.journal.as_ref().filter(|_| follows) {
        jobs.health.works(JournalAccess::Write);
    }
}

/// Counts a call, and records what it shows about the journal.
fn note(effects: &Effects, jobs: &JournalJobs, request: &Request, answer: &Answer, took: Duration) {
    let (metrics, health) = (&effects.metrics.journal, &jobs.health);
    let (fault, access) = match answer {
        Answer::Read(read) => {
            metrics.count("read", read);
            match read {
                Ok(None) => return,
                Ok(Some(page)) => {
                    health.note_head(page.head);
                    let is_bare = page.entries.is_empty();
                    let access = if is_bare { JournalAccess::Head } else { JournalAccess::Data };
                    return health.works(access);
                }
                Err(fault) if fault.kind == FaultKind::Damaged => (fault, JournalAccess::Data),
                Err(fault) => (fault, JournalAccess::Head),
            }
        }
        Answer::Written(written) => {
            let is_append = matches!(request, Request::Append { .. });
            metrics.count(if is_append { "append" } else { "acquire" }, written);
            match written {
                Ok(head) => {
                    health.note_head(*head);
                    if let Request::Append { fence, .. } = request {
                        metrics.appends.took(took);
                        jobs.checkpoints.note_append(*fence, head);
                    }
                    return health.works(JournalAccess::Write);
                }
                Err(Error::Fenced) => return,
                Err(Error::Unknown(fault)) => (fault, JournalAccess::Write),
            }
        }
    };
    health.failed(fault, access);
    if health.refusal().is_some() {
        end_requests(effects);
    }
}

/// Answers the proposals and reads that wait, because they would only time out.
pub(crate) fn end_requests(effects: &Effects) {
    let queues = &effects.queues;
    for ticket in queues.waiters.tickets() {
        queues.post(Event::Withdraw { ticket });
        queues.waiters.answer(ticket, Err(error::Error::TimedOut(TimeoutCause::Unknown)));
    }
}
