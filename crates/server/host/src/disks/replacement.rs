//! Replaces the content of a running member's engine with a verified copy.
//!
//! The copy applies this member's log until it has the member's applied index. It then replaces the
//! engine's content atomically. The applied index stays the same, so consensus and the log are not
//! involved, and a crash leaves either the old or the new content.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backend::Fault;
use node::Marker;
use parking_lot::Mutex;
use pipeline::marker;
use raftlog::ReadError;
use state::{Export, Machine, Published};
use tokio::sync::oneshot;
use tracing::info;

use super::{CompactionHashes, READ_BYTES_MAX, Stores};
use crate::clock::Clock;
use crate::error::{Error, StopReason, Unrepaired};

type Outcome = Result<(), Unrepaired>;

/// Passes a copy from a repair to the state machine's owner.
pub(crate) struct Replacement {
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) clock: Clock,
    pub(crate) config: state::Config,
    /// The copy that waits for the state machine's owner, and the channel for the outcome.
    pub(crate) ready: Mutex<Option<(Machine, oneshot::Sender<Outcome>)>>,
    /// Set while a repair runs. The log must not be trimmed then.
    pub(crate) needs_log: AtomicBool,
}

impl Replacement {
    pub(crate) fn needs_log(&self) -> bool {
        self.needs_log.load(Ordering::SeqCst)
    }

    /// Replaces the engine's content with the copy that is ready. Only the owner of the state
    /// machine calls this, so `current` stays the newest state meanwhile.
    pub(crate) fn install(&self, current: &Published) -> Result<Option<Machine>, StopReason> {
        let Some((mut copy, outcome)) = self.ready.lock().take() else { return Ok(None) };
        let mut replaced = self.replay(&mut copy, &marker(current));
        if replaced.is_ok() {
            info!("index" = current.applied.index.0, "replacing the data with the verified copy");
            match self.stores.replace(&mut Export::new(copy.published())) {
                Err(full @ Fault::Full { .. }) => replaced = Err(full.into()),
                other => other?,
            }
        }
        drop(copy);
        let mut machine = None;
        if replaced.is_ok() {
            machine = Some(self.stores.open_machine(self.config)?);
            self.hashes.forget();
        }
        // The receiver is gone if the member stops.
        drop(outcome.send(replaced));
        Ok(machine)
    }

    /// Applies this member's log to the copy, up to a position that this member has applied.
    pub(crate) fn replay(&self, copy: &mut Machine, to: &Marker) -> Outcome {
        let last = to.position.index;
        while copy.published().applied.index < last {
            let first = copy.published().applied.index.next();
            let read = self.stores.with(|open| open.reader.read(first, last, READ_BYTES_MAX));
            let entries = read.ok_or(Error::Stopped)?.map_err(|error| match error {
                ReadError::Fault(fault) => Unrepaired::from(fault),
                _ => {
                    Unrepaired(format!("a snapshot has replaced entry {first}; repeat the repair"))
                }
            })?;
            copy.apply(self.clock.now(), &entries)?;
        }
        if marker(copy.published()) != *to {
            return Err(Unrepaired::because("the copy has other members or another last entry"));
        }
        Ok(())
    }
}
