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
    /// Whether that fault [refuses](Self::rejecting_fault) requests. Each request reads this.
    rejects_requests: AtomicBool,
    head: Mutex<Option<Head>>,
}

impl JournalHealth {
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.fault.lock().as_ref().map(|(fault, _)| fault.clone())
    }

    /// The kind of the fault, if requests do not wait for its end. They do wait for a database that
    /// cannot be reached, like for an election.
    pub(crate) fn rejecting_fault(&self) -> Option<FaultKind> {
        if !self.rejects_requests.load(Ordering::Relaxed) {
            return None;
        }
        self.fault
            .lock()
            .as_ref()
            .map(|(fault, _)| fault.kind)
            .filter(|kind| rejects_requests(*kind))
    }

    /// The head that the last successful call has returned.
    pub(crate) fn head(&self) -> Option<Head> {
        *self.head.lock()
    }

    pub(crate) fn note_head(&self, head: Head) {
        *self.head.lock() = Some(head);
    }

    /// Records a call that has failed. Only a new kind of fault is logged.
    pub(crate) fn note_failure(&self, fault: &Fault, mut access: JournalAccess) {
        let mut current = self.fault.lock();
        match &*current {
            Some((previous, needed)) if previous.kind == fault.kind => access = access.max(*needed),
            _ => warn!("error" = %fault, "failed to use the journal; retrying"),
        }
        *current = Some((fault.clone(), access));
        self.rejects_requests.store(rejects_requests(fault.kind), Ordering::Relaxed);
    }

    /// Records that an access works, for this member or for the leader that it follows.
    pub(crate) fn note_success(&self, access: JournalAccess) {
        let mut current = self.fault.lock();
        if let Some((fault, _)) = current.take_if(|(_, needed)| access >= *needed) {
            self.rejects_requests.store(false, Ordering::Relaxed);
            info!("former-error" = %fault.kind, "the journal works again");
        }
    }
}

fn rejects_requests(kind: FaultKind) -> bool {
    kind != FaultKind::Unreachable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successful_read_does_not_clear_a_write_fault() {
        let health = JournalHealth::default();
        health.note_failure(&Fault::new(FaultKind::Full, "no space"), JournalAccess::Write);
        health.note_success(JournalAccess::Data);
        assert_eq!(health.rejecting_fault(), Some(FaultKind::Full));
        health.note_success(JournalAccess::Write);
        assert_eq!((health.fault(), health.rejecting_fault()), (None, None));
    }

    #[test]
    fn an_unreachable_database_does_not_reject_requests() {
        let (health, fault) =
            (JournalHealth::default(), Fault::new(FaultKind::Unreachable, "gone"));
        health.note_failure(&fault, JournalAccess::Head);
        assert_eq!((health.fault(), health.rejecting_fault()), (Some(fault), None));
        health.note_success(JournalAccess::Head);
        assert_eq!(health.fault(), None);
    }
}
