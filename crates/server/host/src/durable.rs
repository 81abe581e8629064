//! Syncs the engine in the background.
//!
//! A crash loses what the engine had not synced, and the member applies it again from the log. The
//! time between two syncs therefore decides only how much of the log is kept, and how much a start
//! applies again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use backend::Fault;
use node::Event;
use units::{Entry, Index};

use crate::Ending;
use crate::shared::Shared;

/// How often the thread checks whether enough was applied to sync the engine early. More frequent
/// syncs would make many small files on a busy member, which the engine would merge again and
/// again.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The thread that syncs the engine until the member stops, and once more then.
///
/// # Errors
///
/// When the engine fails.
pub(crate) fn run(shared: &Shared) -> Result<(), Ending> {
    // A former process may have written data without syncing it, so nothing is known to be durable
    // yet.
    let mut durable = None;
    let mut room = sync(shared, &mut durable)?;
    let every = shared.config.sync_every;
    let mut waited = Duration::ZERO;
    while shared.durable.wait(LOOK_EVERY.min(every)) {
        // If `every` is shorter than `LOOK_EVERY`, each wait is as long as `every`. This sum then
        // makes each of them due.
        waited += LOOK_EVERY;
        // If the disk was full, only the interval counts. Otherwise the thread would try again each
        // second.
        if waited >= every || room == Room::Found && is_much(shared, durable) {
            waited = Duration::ZERO;
            room = sync(shared, &mut durable)?;
        }
    }
    // If the member has failed, its engine is not used any more.
    if shared.ending.borrow().is_none() {
        sync(shared, &mut durable)?;
    }
    Ok(())
}

/// Counts entries that were applied, because many bytes make a sync due.
pub(crate) fn count(shared: &Shared, entries: &[Entry]) {
    let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
    shared.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);
}

/// Whether the disk had room for a sync.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Room {
    Found,
    /// The log keeps the entries until there is room.
    Missing,
}

/// Whether the log could be trimmed by a step if what is applied were durable.
fn is_much(shared: &Shared, durable: Option<Index>) -> bool {
    let applied = shared.published().applied.index.0;
    let fresh = applied.saturating_sub(durable.unwrap_or_default().0);
    let trim = shared.config.trim;
    fresh >= trim.step_entries || shared.unsynced_bytes.load(Ordering::Relaxed) >= trim.step_bytes
}

/// Syncs the engine, unless everything that is applied is known to be durable.
fn sync(shared: &Shared, durable: &mut Option<Index>) -> Result<Room, Ending> {
    shared.unsynced_bytes.store(0, Ordering::Relaxed);
    // The engine has written everything that is published.
    let index = shared.published().applied.index;
    if Some(index) > *durable {
        match shared.stores.sync() {
            Ok(()) => {
                // The log is trimmed only up to the reported index. A repair needs the entries
                // after its mark, and that comes after each index that is reported here.
                if !shared.repairs.is_running() {
                    *durable = Some(index);
                    shared.post(Event::Durable { index });
                }
            }
            Err(Fault::Full { .. }) => return Ok(Room::Missing),
            Err(fault) => return Err(fault.into()),
        }
    }
    Ok(Room::Found)
}
