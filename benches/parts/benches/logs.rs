//! Benchmarks each Raft log implementation by appending and syncing entries, one at a time and in
//! batches.

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use raftlog::{Identity, Marker, RaftLog};
use server::{LogSite, Parts};
use tempfile::TempDir;
use units::{ClusterId, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

/// The size of an entry that puts a 256-byte value.
const ENTRY_BYTES: usize = 300;

/// The log is trimmed after this many entries, as in a real member.
const TRIM_EVERY: u64 = 10_000;

const NO_STORAGE_ERROR: &str = "storage for benchmarks does not fail";

/// Appends to a Raft log, and trims it regularly.
struct LogWriter {
    log: Box<dyn RaftLog>,
    last: u64,
    trimmed: u64,
    data: Bytes,
}

impl LogWriter {
    fn append_and_sync(&mut self, len: u64) {
        let entry = |index| Entry {
            kind: EntryKind::Normal,
            term: Term(1),
            index: Index(index),
            data: self.data.clone(),
        };
        let entries: Vec<Entry> = (self.last + 1..=self.last + len).map(entry).collect();
        let hard_state = HardState { term: Term(1), vote: None, commit: Index(self.last) };
        self.log.append(&entries, Some(hard_state)).expect(NO_STORAGE_ERROR);
        self.log.sync().expect(NO_STORAGE_ERROR);
        if self.last >= self.trimmed + TRIM_EVERY {
            let position = Position { term: Term(1), index: Index(self.last) };
            let marker = Marker { position, conf_state: ConfState::default() };
            self.log.trim(&marker).expect(NO_STORAGE_ERROR);
            self.trimmed = self.last;
        }
        self.last += len;
    }
}

fn logs(criterion: &mut Criterion) {
    let parts = Parts::compiled_in();
    for name in parts.logs.names() {
        let component = parts.logs.get(name).expect("`names` returns existing parts");
        let directory = TempDir::new().expect("a temporary directory can be created");
        let site = LogSite { directory: &directory.path().join("log"), skips_syncs: false };
        let identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let opened = component.create(&site, identity).expect(NO_STORAGE_ERROR);
        let data = Bytes::from(vec![b'x'; ENTRY_BYTES]);
        let mut writer = LogWriter { log: opened.log, last: 0, trimmed: 0, data };
        for len in [1, 100] {
            let mut group = criterion.benchmark_group(format!("append {len} and sync"));
            group.throughput(Throughput::Elements(len));
            group.sample_size(30);
            group.bench_function(name, |bencher| bencher.iter(|| writer.append_and_sync(len)));
            group.finish();
        }
    }
}

criterion_group!(benches, logs);
criterion_main!(benches);
