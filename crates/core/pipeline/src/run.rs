//! The entry points for the threads of the three pipeline stages, and the rules for running a stage
//! inline on another thread.
//!
//! A single request passes through all three stages on several members, and waking a thread takes
//! longer than each of these steps. So a thread that has work for an idle stage takes that stage
//! out of its queue, does the work inline, and puts the stage back. With many requests in flight,
//! queueing is faster because it batches the work, so all work is then left to the stages' own
//! threads.
//!
//! Work that waits for a disk never runs on a thread that serves sockets. That would save one more
//! context switch, but needed 60 threads and twice the memory in an experiment. And if the thread
//! for peer connections synced or applied entries, a stalled disk would break all peer connections.

use alloc::vec::Vec;

use machine::StateMachine;
use node::{Event, JournalEvent};

use crate::apply::{Applier, StateWork};
use crate::environment::{Environment, Inline};
use crate::log::{LogWork, LogWriter};
use crate::order::{OrderWork, Orderer};
use crate::queue::OwnerQueue;

/// The orderer runs inline only while at most this many requests are in flight.
const INLINE_REQUESTS_MAX: usize = 4;

/// Submits work to the node from a thread that serves sockets. That thread must not wait for a
/// disk, so log writes and applies are left to their own threads. If the orderer cannot run inline,
/// returns the work, which the caller must then add to the orderer's queue.
///
/// # Errors
///
/// Returns an error if the member must stop.
pub fn submit<E: Environment>(
    environment: &E,
    work: OrderWork,
) -> Result<Option<OrderWork>, E::StopReason> {
    let Some(mut orderer) = take_idle_orderer(environment) else { return Ok(Some(work)) };
    // After an error, the orderer is not put back, because the member must stop.
    orderer.run(environment, [work], Inline::NOTHING)?;
    environment.orderer().put_back(orderer);
    Ok(None)
}

/// Does the orderer's queued work, and handles timers. Runs on the orderer's thread.
///
/// # Errors
///
/// Returns an error if the member must stop.
pub fn run_orderer<E: Environment>(
    environment: &E,
    orderer: &mut Orderer<E::Machine>,
    work: impl IntoIterator<Item = OrderWork>,
) -> Result<(), E::StopReason> {
    orderer.run(environment, work, environment.inline())
}

/// Writes and syncs the log writer's queued work. Runs on the log's thread.
///
/// # Errors
///
/// Returns an error if the member must stop.
pub fn run_log_writer<E: Environment>(
    environment: &E,
    writer: &mut LogWriter,
    work: impl IntoIterator<Item = LogWork>,
) -> Result<(), E::StopReason> {
    let mut events = writer.write(work)?;
    events.extend(writer.sync()?);
    report_written(environment, events)
}

/// Reports completed writes to the node. Call this before putting the log writer back, so that a
/// later report cannot overtake this one.
///
/// # Errors
///
/// Returns an error if the member must stop.
pub fn report_written<E: Environment>(
    environment: &E,
    events: Vec<Event>,
) -> Result<(), E::StopReason> {
    // This thread still holds the log writer, so it must not write the log inline.
    let inline = Inline { write_log: false, ..environment.inline() };
    deliver_reports(environment, events.into_iter().map(OrderWork::Event).collect(), inline)
}

/// Reports the result of a call to the journal to the node. Runs on the journal's thread.
///
/// # Errors
///
/// Returns an error if the member must stop.
pub fn report_journal<E: Environment>(
    environment: &E,
    event: JournalEvent,
) -> Result<(), E::StopReason> {
    deliver_reports(environment, Vec::from([OrderWork::Journal(event)]), environment.inline())
}

/// Does the applier's queued work, and then one step of the state machine's background work. Runs
/// on the state machine's thread.
///
/// # Errors
///
/// Returns an error if the member must stop.
pub fn run_applier<E: Environment>(
    environment: &E,
    applier: &mut Applier<E::Machine>,
    work: impl IntoIterator<Item = StateWork<<E::Machine as StateMachine>::Request>>,
) -> Result<(), E::StopReason> {
    let reports = applier.run(environment, work)?;
    // Linearizable reads wait for this report, so it precedes the background work.
    deliver_reports(environment, reports, Inline::NOTHING)?;
    applier.run_background_step(environment)
}

/// Delivers another stage's reports to the node, inline if possible. The caller must not put the
/// reporting stage back until this function returns.
fn deliver_reports<E: Environment>(
    environment: &E,
    mut reports: Vec<OrderWork>,
    inline: Inline,
) -> Result<(), E::StopReason> {
    if reports.is_empty() {
        return Ok(());
    }
    let Some(mut orderer) = take_idle_orderer(environment) else {
        environment.orderer().push_all(&mut reports);
        return Ok(());
    };
    orderer.run(environment, reports, inline)?;
    environment.orderer().put_back(orderer);
    Ok(())
}

/// Takes the orderer, if it is idle and few enough requests are in flight to run it inline.
fn take_idle_orderer<E: Environment>(environment: &E) -> Option<Orderer<E::Machine>> {
    let is_low_load = environment.requests_in_flight() <= INLINE_REQUESTS_MAX;
    is_low_load.then(|| environment.orderer().take_idle()).flatten()
}
