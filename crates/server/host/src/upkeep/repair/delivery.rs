//! The chunks of a copy, on their way to the peer URL of the member that is repaired.
//!
//! Without TLS, any program can send steps in a member's name. A voter therefore does not answer a
//! step with data. It sends the chunk in a question of its own, and the transport connects to the
//! URL that the cluster has registered for that member.

use bytes::Bytes;
use parking_lot::Mutex;

use super::{DONE, Delivery};
use crate::peers::ask::Answer;

/// Receives the one chunk that this member has asked for.
#[derive(Default)]
pub(crate) struct Mailbox(Mutex<Slot>);

#[derive(Default)]
enum Slot {
    #[default]
    Closed,
    /// This attempt waits for a chunk.
    Awaited(u64),
    Filled(Bytes),
}

impl Mailbox {
    /// Accepts the next chunk of this attempt.
    pub(super) fn open(&self, repair: u64) {
        *self.0.lock() = Slot::Awaited(repair);
    }

    /// Stores the chunk if this member waits for it.
    pub(crate) fn receive(&self, Delivery { repair, chunk }: Delivery) -> Answer {
        let mut slot = self.0.lock();
        if !matches!(*slot, Slot::Awaited(awaited) if awaited == repair) {
            return Answer::Unrepaired("it has not asked for this copy".into());
        }
        *slot = Slot::Filled(chunk);
        DONE
    }

    /// Accepts no more chunks. Returns the one that has arrived.
    pub(super) fn close(&self) -> Option<Bytes> {
        match std::mem::take(&mut *self.0.lock()) {
            Slot::Filled(chunk) => Some(chunk),
            Slot::Closed | Slot::Awaited(_) => None,
        }
    }
}
