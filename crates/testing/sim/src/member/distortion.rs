//! Makes a member apply another command than the one in its log, as failing memory or a bug would.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::etcdserverpb::PutRequest;
use state::Command;
use units::{Entry, EntryKind, Index};

/// What happens to a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Distortion {
    /// A delete or a transaction becomes a put of another key. The revision can get ahead.
    ExtraKey,
    /// A compaction has no effect.
    LostCompaction,
    /// A write has no effect, so that the revision falls behind.
    LostWrite,
    /// A put stores another value.
    WrongValue,
}

impl Distortion {
    pub(crate) const ALL: [Self; 4] =
        [Self::ExtraKey, Self::LostCompaction, Self::LostWrite, Self::WrongValue];

    /// The data that the member applies instead; `None` if this does not concern the entry.
    fn distort_entry(self, entry: &Entry) -> Option<Bytes> {
        let command = state::decode(entry.data.clone()).ok();
        let command = command.filter(|_| entry.kind == EntryKind::Normal)?;
        let is_put = command.put.as_ref().is_some_and(|put| !put.ignore_value);
        let is_other_write = command.delete_range.is_some() || command.txn.is_some();
        let value = Bytes::from_static(b"WRONG");
        let put = match self {
            Self::LostCompaction if command.compaction.is_some() => return Some(Bytes::new()),
            Self::LostWrite if is_put || is_other_write => return Some(Bytes::new()),
            Self::ExtraKey if is_other_write => {
                PutRequest { key: Bytes::from_static(b"extra"), value, ..PutRequest::default() }
            }
            Self::WrongValue if is_put => PutRequest { value, ..command.put? },
            _ => return None,
        };
        let (header, put) = (command.header, Some(put));
        Some(state::encode(&Command { header, put, ..Command::default() }))
    }
}

/// Changes entries between the node and the state machine. The node must see the real ones, because
/// it repeats a proposal whose entry it does not find.
#[derive(Default)]
pub(crate) struct Distorter(Mutex<DistorterState>);

#[derive(Default)]
struct DistorterState {
    /// What happens to the next entry that it concerns.
    armed: Option<Distortion>,
    /// The real data of the entries that were changed.
    originals: BTreeMap<Index, Bytes>,
    /// The first index whose state shows everything that was changed.
    visible_at: Index,
}

impl Distorter {
    /// Chooses what happens to the next entry.
    pub(crate) fn arm(&self, distortion: Option<Distortion>) {
        self.0.lock().armed = distortion;
    }

    /// Whether an entry is still to be changed.
    pub(super) fn is_armed(&self) -> bool {
        self.0.lock().armed.is_some()
    }

    /// Records a change that states before this index do not show.
    pub(crate) fn mark_visible_at(&self, index: Index) {
        let mut state = self.0.lock();
        state.visible_at = state.visible_at.max(index);
    }

    /// Whether the state at this index lacks a change that is still to come.
    pub(crate) fn is_pending(&self, applied: Index) -> bool {
        let state = self.0.lock();
        state.armed.is_some() || applied < state.visible_at
    }

    /// Changes one of these committed entries, if that is due.
    pub(super) fn distort(&self, entries: &mut [Entry]) {
        let Some(distortion) = self.0.lock().armed else { return };
        let changed =
            entries.iter_mut().find_map(|entry| Some((distortion.distort_entry(entry)?, entry)));
        if let Some((data, entry)) = changed {
            self.arm(None);
            self.mark_visible_at(entry.index);
            self.0.lock().originals.insert(entry.index, std::mem::replace(&mut entry.data, data));
        }
    }

    /// Applied entries as they are in the log.
    pub(super) fn originals(&self, entries: &[Entry]) -> Vec<Entry> {
        let mut state = self.0.lock();
        let original = |entry: &Entry| {
            let data = state.originals.remove(&entry.index).unwrap_or_else(|| entry.data.clone());
            Entry { data, ..*entry }
        };
        entries.iter().map(original).collect()
    }
}
