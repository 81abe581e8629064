//! The test fixture: a keyspace on the in-memory engine, with shorthand methods for writes and
//! reads.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{ControlFlow, Range};

use backend::{Backend, Direction, MemBackend, MemDisk, Projection};
use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;
use units::{LeaseId, Revision};

use crate::{Budget, Changes, Compaction, Group, Heads, Interval, KeyView, Walk};

pub(super) const SMALL_BUDGET: Budget = Budget { versions_max: 3, bytes_max: 1 << 20 };

/// One change within a command.
#[derive(Clone, Debug)]
pub(super) enum Op {
    Put(Vec<u8>, Vec<u8>, i64),
    Delete(Vec<u8>, Vec<u8>),
}

pub(super) fn put(key: &str, value: &str) -> Op {
    Op::Put(key.into(), value.into(), 0)
}

pub(super) fn delete(key: &str) -> Op {
    Op::Delete(key.into(), Vec::new())
}

pub(super) fn interval(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Interval {
    Interval::new(Bytes::copy_from_slice(key.as_ref()), Bytes::copy_from_slice(end.as_ref()))
}

/// Returns one of 8,100 ascending keys. They have two bytes, so that they are not folded.
pub(super) fn numbered_key(index: usize) -> String {
    let digit = |value| char::from(b'!' + u8::try_from(value).expect("the index is small"));
    String::from_iter([digit(index / 90), digit(index % 90)])
}

pub(super) fn numbered_interval(indexes: Range<usize>) -> Interval {
    interval(numbered_key(indexes.start), numbered_key(indexes.end))
}

pub(super) fn delete_numbered(indexes: Range<usize>) -> Op {
    Op::Delete(numbered_key(indexes.start).into(), numbered_key(indexes.end).into())
}

pub(super) struct World {
    pub(super) disk: MemDisk,
    pub(super) backend: MemBackend,
    pub(super) key_view: KeyView,
    pub(super) compaction: Option<Compaction>,
    pub(super) heads: Heads,
}

impl World {
    pub(super) fn new() -> Self {
        Self::open(MemDisk::new())
    }

    /// Creates the first `count` numbered keys in revision 2.
    pub(super) fn with_keys(count: usize, value_bytes: impl Fn(usize) -> usize) -> Self {
        let mut world = Self::new();
        let put = |index| put(&numbered_key(index), &"v".repeat(value_bytes(index)));
        world.run(&Vec::from_iter((0..count).map(put)));
        world
    }

    pub(super) fn open(disk: MemDisk) -> Self {
        let backend = MemBackend::open(&disk).expect("the disk is not in use");
        let key_view = KeyView::open(backend.view()).expect("an engine in memory does not fail");
        let compaction = Compaction::pending(key_view.store());
        Self { disk, backend, key_view, compaction, heads: Heads::new() }
    }

    /// Simulates a crash and reopens the engine. Only the first `surviving_batches` unsynced
    /// batches are kept.
    pub(super) fn crash(self, surviving_batches: usize) -> Self {
        self.disk.crash(surviving_batches);
        let disk = self.disk.clone();
        drop(self);
        Self::open(disk)
    }

    /// Starts a group of commands, which [`commit`](Self::commit) ends.
    pub(super) fn group(&mut self) -> Group {
        Group::new(&self.key_view, core::mem::take(&mut self.heads))
    }

    /// Writes a group and publishes it.
    pub(super) fn commit(&mut self, group: Group) {
        let (batch, store, heads) = group.finish();
        self.heads = heads;
        self.backend.write(batch).expect("an engine in memory does not fail");
        self.key_view = KeyView::new(self.backend.view(), Arc::new(store));
    }

    /// Applies commands in one batch.
    pub(super) fn apply(&mut self, commands: &[Vec<Op>]) -> Vec<Option<Arc<Changes>>> {
        let mut group = self.group();
        let changes = commands.iter().map(|ops| apply_command(&mut group, ops)).collect();
        self.commit(group);
        changes
    }

    /// Applies one command in a batch of its own. Returns the revision after it.
    pub(super) fn run(&mut self, ops: &[Op]) -> i64 {
        self.apply(&[ops.to_vec()]);
        self.key_view.revision().0
    }

    /// Puts each value in a revision of its own.
    pub(super) fn put_each(&mut self, key: &str, values: &[&str]) {
        for value in values {
            self.run(&[put(key, value)]);
        }
    }

    pub(super) fn schedule_compaction(&mut self, to: i64) -> Result<(), crate::Refused> {
        let mut group = self.group();
        group.compact(Revision(to))?;
        self.commit(group);
        Ok(())
    }

    /// Runs one step of the pending compaction, if there is one. Returns whether no compaction work
    /// remains.
    pub(super) fn compact_step(&mut self, budget: Budget) -> bool {
        if self.compaction.is_none() {
            self.compaction = Compaction::pending(self.key_view.store());
        }
        let Some(mut compaction) = self.compaction.take() else {
            return true;
        };
        let mut group = self.group();
        let done = compaction.step(&mut group, budget).expect("an engine in memory does not fail");
        self.commit(group);
        if !done {
            self.compaction = Some(compaction);
        }
        done && Compaction::pending(self.key_view.store()).is_none()
    }

    pub(super) fn compact(&mut self, to: i64) {
        self.schedule_compaction(to).expect("the revision can be compacted");
        while !self.compact_step(SMALL_BUDGET) {}
    }

    pub(super) fn get(&self, key: impl AsRef<[u8]>, at: i64) -> Option<KeyValue> {
        let record = self.key_view.reader().get(key.as_ref(), Revision(at)).expect("no faults");
        record.map(|record| decode(&record.bytes))
    }

    pub(super) fn newest_value(&self, key: impl AsRef<[u8]>) -> Option<KeyValue> {
        self.get(key, self.key_view.revision().0)
    }

    pub(super) fn scan(&self, keys: &Interval, at: i64, order: Direction) -> Vec<KeyValue> {
        self.scan_some(keys, at, order, usize::MAX)
    }

    pub(super) fn scan_some(
        &self,
        keys: &Interval,
        at: i64,
        order: Direction,
        limit: usize,
    ) -> Vec<KeyValue> {
        let mut all = Vec::new();
        let projection = Projection::Records;
        let walk = Walk { order, projection, ahead: limit };
        let reader = self.key_view.reader();
        reader
            .scan(keys, Revision(at), walk, &mut |record| {
                all.push(decode(record.bytes()));
                if all.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
            .expect("no faults");
        all
    }

    pub(super) fn count(&self, keys: &Interval, at: i64) -> u64 {
        self.key_view.reader().count(keys, Revision(at)).expect("no faults")
    }

    /// Like [`count`](Self::count), but uses a counter that has seen the first `read` keys. Returns
    /// `None` if the reader offers no counter for this interval.
    pub(super) fn count_with_counter(&self, keys: &Interval, at: i64, read: usize) -> Option<u64> {
        let reader = self.key_view.reader();
        let mut counter = reader.counter(keys, Revision(at))?;
        for kv in self.scan_some(keys, at, Direction::Ascending, read) {
            counter.add_key(&kv.key);
        }
        Some(reader.count_on(keys, &counter).expect("no faults"))
    }

    /// Returns the events that a watcher starting at revision `from` receives, as text.
    pub(super) fn history(&self, from: i64) -> Vec<String> {
        let to = self.key_view.revision();
        let changes = self.key_view.changes(Revision(from), to, usize::MAX).expect("no faults");
        changes.iter().flat_map(|changes| format_events(changes)).collect()
    }
}

pub(super) fn apply_command(group: &mut Group, ops: &[Op]) -> Option<Arc<Changes>> {
    for op in ops {
        match op {
            Op::Put(key, value, lease) => {
                let key = Bytes::copy_from_slice(key);
                group.put(&key, value, LeaseId(*lease)).expect("no faults");
            }
            Op::Delete(key, end) => {
                group.delete_range(&interval(key, end)).expect("no faults");
            }
        }
    }
    group.end()
}

pub(super) fn decode(bytes: &[u8]) -> KeyValue {
    KeyValue::decode(bytes).expect("a record is a KeyValue")
}

/// Formats the changes as text, for example `5 put k` and `6 delete k`.
pub(super) fn format_events(changes: &Changes) -> Vec<String> {
    let format_event = |event: &crate::Event| {
        let kind = if event.kind == crate::EventKind::Put { "put" } else { "delete" };
        alloc::format!("{} {kind} {}", changes.revision, String::from_utf8_lossy(&event.key))
    };
    changes.events.iter().map(format_event).collect()
}
