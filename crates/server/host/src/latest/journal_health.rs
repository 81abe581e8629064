//! What the last calls have shown about the journal.

use std::sync::atomic::{AtomicBool, Ordering};

use journal::{Fault, FaultKind, Head};
use parking_lot::Mutex;
use tracing::{info, warn};

/// What a call needs from the journal. If one kind works, so do those before it. A full or
/// read-only database still answers reads, so a read does not end the fault of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JournalAccess {
    Head,
    /// Entries or a checkpoint are read.
    Data,
    Write,
}

/// The journal's present fault, and its head.
#[derive(Default)]
pub(crate) struct JournalHealth {
    /// The fault, and the access that must work to end it.
    fault: Mutex<Option<(Fault, JournalAccess)>>,
    /// Whether that fault [refuses](Self::refusal) requests. Each request reads this.
    refuses: AtomicBool,
    head: Mutex<Option<Head>>,
}

impl JournalHealth {
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.fault.lock().as_ref().map(|(fault, _)| fault.clone())
    }

    /// The kind of the fault, if requests do not wait for its end. They do wait for a database that
    /// cannot be reached, like for an election.
    pub(crate) fn refusal(&self) -> Option<FaultKind> {
        if !self.refuses.load(Ordering::Relaxed) {
            return None;
        }
        self.fault.lock().as_ref().map(|(fault, _)| fault.kind).filter(|kind| refuses(*kind))
    }

    /// The head that the last successful call has returned.
    pub(crate) fn head(&self) -> Option<Head> {
        *self.head.lock()
    }

    pub(crate) fn note_head(&self, head: Head) {
        *self.head.lock() = Some(head);
    }

    /// Records a call that has failed. Only a new kind of fault is logged.
    pub(crate) fn failed(&self, fault: &Fault, mut access: JournalAccess) {
        let mut known = self.fault.lock();
        match &*known {
            Some((former, needed)) if former.kind == fault.kind => access = access.max(*needed),
            _ => warn!("error" = %fault, "failed to use the journal; retrying"),
        }
        *known = Some((fault.clone(), access));
        self.refuses.store(refuses(fault.kind), Ordering::Relaxed);
    }

    /// Records that an access works, for this member or for the leader that it follows.
    pub(crate) fn works(&self, access: JournalAccess) {
        let mut known = self.fault.lock();
        if let Some((fault, _)) = known.take_if(|(_, needed)| access >= *needed) {
            self.refuses.store(false, Ordering::Relaxed);
            info!("former-error" = %fault.kind, "the journal works again");
        }
    }
}

fn refuses(kind: FaultKind) -> bool {
    kind != FaultKind::Unreachable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_does_not_end_the_fault_of_a_write() {
        let health = JournalHealth::default();
        health.failed(&Fault::new(FaultKind::Full, "no space"), JournalAccess::Write);
        health.works(JournalAccess::Data);
        assert_eq!(health.refusal(), Some(FaultKind::Full));
        health.works(JournalAccess::Write);
        assert_eq!((health.fault(), health.refusal()), (None, None));
    }

    #[test]
    fn an_unreachable_database_refuses_no_request() {
        let (health, fault) =
            (JournalHealth::default(), Fault::new(FaultKind::Unreachable, "gone"));
        health.failed(&fault, JournalAccess::Head);
        assert_eq!((health.fault(), health.refusal()), (Some(fault), None));
        health.works(JournalAccess::Head);
        assert_eq!(health.fault(), None);
    }
}
