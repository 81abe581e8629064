//! Recognizes the log entries that begin and end a repair.
//!
//! Both are ordinary alarm requests that members of all versions apply alike. A fixed number in the
//! field `ID` identifies them. That field has no other meaning if the header has an id.

use std::sync::atomic::{AtomicU64, Ordering};

use proto::etcdserverpb::alarm_request::AlarmAction;
use state::Published;
use tokio::sync::mpsc;
use units::{Entry, EntryKind};

/// The value of the field `ID`.
pub(crate) const MARK_ID: u8 = b'R';

/// The first bytes of such an entry, because `ID` is field 1.
const PREFIX: [u8; 2] = [1 << 3, MARK_ID];

/// Whether the entry begins or ends a repair. This is cheap enough for every entry.
pub(super) fn is_mark(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && entry.data.starts_with(&PREFIX)
}

/// The marks that this member has applied.
pub(crate) struct Marks {
    /// Takes each repair that begins, with the state after its mark.
    pub(crate) begun: mpsc::UnboundedSender<(u64, Published)>,
    pub(crate) announcements: AtomicU64,
}

impl Marks {
    /// How many finished repairs of any member this member has seen in the log.
    pub(crate) fn announcements(&self) -> u64 {
        self.announcements.load(Ordering::SeqCst)
    }

    /// Acts on the last entry of a group if it is a mark. `state` is the state after it.
    pub(super) fn note(&self, group: &[Entry], state: &Published) {
        let entry = group.last().filter(|entry| is_mark(entry));
        let request = entry.and_then(|entry| state::decode(entry.data.clone()).ok()?.alarm);
        match request.map(|request| (request.action(), request.member_id)) {
            // The receiver is gone if the member has stopped.
            Some((AlarmAction::Get, repair)) => drop(self.begun.send((repair, state.clone()))),
            Some((AlarmAction::Deactivate, _)) => {
                _ = self.announcements.fetch_add(1, Ordering::SeqCst)
            }
            Some((AlarmAction::Activate, _)) | None => {}
        }
    }
}
