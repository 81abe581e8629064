//! Tracks the health of the journal from the results of recent calls. A [`Fault`] is the error of a
//! failed call.

use std::sync::atomic::{AtomicBool, Ordering};

use journal::{Fault, FaultKind, Head};
use parking_lot::Mutex;
use tracing::{info, warn};

/// The kind of access that a journal call needs. The variants are ordered: if one kind works, the
/// earlier ones work too. The reverse is not true. A full or read-only database still serves reads,
/// so a successful read does not clear a write fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JournalAccess {
    /// Reading the journal's head.
    Head,
    /// Reading entries or a checkpoint.
    Data,
    /// Any write.
    Write,
}

/// The journal's current fault, and its last known head.
#[derive(Default)]
pub(crate) struct JournalHealth {
    /// The fault, and the kind of access that must succeed to clear it.
    fault: Mutex<Option<(Fault, JournalAccess)>>,
    /// Whether the fault [rejects requests](Self::rejecting_fault). Cached here because every
    /// request reads it.
    rejects_requests: AtomicBool,
    head: Mutex<Option<Head>>,
}

impl JournalHealth {
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.fault.lock().as_ref().map(|(fault, _)| fault.clone())
    }

    /// Returns the kind of the current fault if requests must fail immediately. An unreachable
    /// database is not such a fault: requests wait for it, as they wait for an election.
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

    /// Returns the head from the last successful call.
    pub(crate) fn head(&self) -> Option<Head> {
        *self.head.lock()
    }

    pub(crate) fn note_head(&self, head: Head) {
        *self.head.lock() = Some(head);
    }

    /// Records a failed call. The fault is logged only if its kind has changed.
    pub(crate) fn note_failure(&self, fault: &Fault, mut access: JournalAccess) {
        let mut current = self.fault.lock();
        match &*current {
            Some((previous, needed)) if previous.kind == fault.kind => access = access.max(*needed),
            _ => warn!("error" = %fault, "failed to use the journal; retrying"),
        }
        *current = Some((fault.clone(), access));
        self.rejects_requests.store(rejects_requests(fault.kind), Ordering::Relaxed);
    }

    /// Records that `access` has succeeded, on this member or on its leader. Clears the current
    /// fault, unless that fault occurred on a higher kind of access.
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
        let health = JournalHealth::default();
        let fault = Fault::new(FaultKind::Unreachable, "gone");
        health.note_failure(&fault, JournalAccess::Head);
        assert_eq!((health.fault(), health.rejecting_fault()), (Some(fault), None));
        health.note_success(JournalAccess::Head);
        assert_eq!(health.fault(), None);
    }
}
