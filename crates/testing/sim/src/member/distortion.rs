//! Makes a member silently apply a different command than the one in its log, as faulty memory or a
//! bug would. Its data then diverges from that of the other members.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::etcdserverpb::PutRequest;
use state::Command;
use units::{Entry, EntryKind, Index};

/// How a command is altered.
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

    /// Returns the data that the member applies instead, or `None` if this distortion does not
    /// affect the entry.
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
        let header = command.header;
        let put = Some(put);
        Some(state::encode(&Command { header, put, ..Command::default() }))
    }
}

/// Alters entries on their way from the node to the state machine. The node must see the original
/// entries, because it retries a proposal whose entry it does not find.
#[derive(Default)]
pub(crate) struct Distorter(Mutex<DistorterState>);

#[derive(Default)]
struct DistorterState {
    /// The distortion for the next entry that it can affect.
    armed: Option<Distortion>,
    /// The real data of the entries that were changed.
    originals: BTreeMap<Index, Bytes>,
    /// The first index at which the published state reflects all alterations.
    visible_at: Index,
}

impl Distorter {
    /// Sets or clears the distortion for the next suitable entry.
    pub(crate) fn arm(&self, distortion: Option<Distortion>) {
        self.0.lock().armed = distortion;
    }

    /// Returns whether a distortion is waiting for a suitable entry.
    pub(super) fn is_armed(&self) -> bool {
        self.0.lock().armed.is_some()
    }

    /// Records an alteration that becomes visible in the state at this index.
    pub(crate) fn mark_visible_at(&self, index: Index) {
        let mut state = self.0.lock();
        state.visible_at = state.visible_at.max(index);
    }

    /// Returns whether an alteration is not visible yet in the state at this index.
    pub(crate) fn is_pending(&self, applied: Index) -> bool {
        let state = self.0.lock();
        state.armed.is_some() || applied < state.visible_at
    }

    /// Alters the first suitable entry, if a distortion is armed.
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

    /// Returns the applied entries with their original data, as in the log.
    pub(super) fn originals(&self, entries: &[Entry]) -> Vec<Entry> {
        let mut state = self.0.lock();
        let original = |entry: &Entry| {
            let data = state.originals.remove(&entry.index).unwrap_or_else(|| entry.data.clone());
            Entry { data, ..*entry }
        };
        entries.iter().map(original).collect()
    }
}
