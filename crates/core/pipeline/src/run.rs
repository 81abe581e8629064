//! The entry points of the owners' threads, and when another thread does their work inline.
//!
//! A single request needs the node, the log and the state machine, on several members, and waking a
//! thread takes longer than the work itself. So a thread that has work for an idle owner does it
//! inline. With many requests in flight this is slower, because queued work is done in batches.
//! Then all work is left to the owners' threads.
//!
//! Work that waits for a disk is not done on the thread of a socket. That would save one more
//! switch, but took 60 threads and twice the memory in a trial. If the thread of peers synced or
//! applied, a stalled disk would also end all connections to peers.

use alloc::vec::Vec;

use machine::StateMachine;
use node::{Event, JournalEvent};

use crate::apply::{Applier, StateWork};
use crate::environment::{Environment, Inline};
use crate::log::{LogWork, LogWriter};
use crate::order::{OrderWork, Orderer};
use crate::queue::OwnerQueue;

/// Ordering runs inline while at most this many requests are in flight.
const INLINE_REQUESTS_MAX: usize = 4;

/// Gives work to the node from a thread that serves sockets. That thread must not wait for a disk,
/// so the log and the state machine are left to their own threads. Returns the work if the caller
/// must add it to the orderer's queue.
///
/// # Errors
///
/// When the member must stop.
pub fn submit<E: Environment>(
    environment: &E,
    work: OrderWork,
) -> Result<Option<OrderWork>, E::StopReason> {
    let Some(mut orderer) = idle_orderer(environment) else { return Ok(Some(work)) };
    // After an error, the owner is not put back, because the member must stop.
    orderer.run(environment, [work], Inline::NOTHING)?;
    environment.orderer().put_back(orderer);
    Ok(None)
}

/// Runs on the orderer's thread. Does the queued work, and handles timers.
///
/// # Errors
///
/// When the member must stop.
pub fn run_orderer<E: Environment>(
    environment: &E,
    orderer: &mut Orderer<E::Machine>,
    work: impl IntoIterator<Item = OrderWork>,
) -> Result<(), E::StopReason> {
    orderer.run(environment, work, environment.inline())
}

/// Runs on the log's thread. Writes and syncs the queued work.
///
/// # Errors
///
/// When the member must stop.
pub fn run_log_writer<E: Environment>(
    environment: &E,
    writer: &mut LogWriter,
    work: impl IntoIterator<Item = LogWork>,
) -> Result<(), E::StopReason> {
    let mut events = writer.write(work)?;
    events.extend(writer.sync()?);
    report_written(environment, events)
}

/// Reports finished writes to the node. Call this before putting back the log's owner, so that a
/// later report cannot overtake this one.
///
/// # Errors
///
/// When the member must stop.
pub fn report_written<E: Environment>(
    environment: &E,
    events: Vec<Event>,
) -> Result<(), E::StopReason> {
    // This thread still holds the log's owner, so nothing can be written inline.
    let inline = Inline { keep: false, ..environment.inline() };
    report(environment, events.into_iter().map(OrderWork::Event).collect(), inline)
}

/// Runs on the journal's thread. Reports the result of a call to the node.
///
/// # Errors
///
/// When the member must stop.
pub fn report_journal<E: Environment>(
    environment: &E,
    event: JournalEvent,
) -> Result<(), E::StopReason> {
    report(environment, Vec::from([OrderWork::Journal(event)]), environment.inline())
}

/// Runs on the state machine's thread. Does the queued work, and then one step of the background
/// work.
///
/// # Errors
///
/// When the member must stop.
pub fn run_applier<E: Environment>(
    environment: &E,
    applier: &mut Applier<E::Machine>,
    work: impl IntoIterator<Item = StateWork<<E::Machine as StateMachine>::Request>>,
) -> Result<(), E::StopReason> {
    let reports = applier.run(environment, work)?;
    // Linearizable reads wait for this report, so it precedes the background work.
    report(environment, reports, Inline::NOTHING)?;
    applier.run_background_step(environment)
}

/// Reports to the node for another owner. That owner must not be put back before this.
fn report<E: Environment>(
    environment: &E,
    mut reports: Vec<OrderWork>,
    inline: Inline,
) -> Result<(), E::StopReason> {
    if reports.is_empty() {
        return Ok(());
    }
    let Some(mut orderer) = idle_orderer(environment) else {
        environment.orderer().push_all(&mut reports);
        return Ok(());
    };
    orderer.run(environment, reports, inline)?;
    environment.orderer().put_back(orderer);
    Ok(())
}

/// Takes the node's owner if it is idle and few enough requests are in flight to run inline.
fn idle_orderer<E: Environment>(environment: &E) -> Option<Orderer<E::Machine>> {
    let is_low_load = environment.requests_in_flight() <= INLINE_REQUESTS_MAX;
    is_low_load.then(|| environment.orderer().take_idle()).flatten()
}
