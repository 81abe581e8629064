//! Benchmarks each storage engine: batched writes, synced writes, point reads and range scans.

use std::hint::black_box;
use std::ops::Bound;

use backend::{Backend, Batch, Direction, Projection, Step, Table};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use parts_bench::{KEYS, PAGE, Put, Records, key};
use server::Parts;
use tempfile::TempDir;

const HISTORY: Table = Table { id: 1, name: "history" };
const HEADS: Table = Table { id: 2, name: "heads" };

/// The number of puts per batch. A busy member applies batches of about this size.
const BATCH: usize = 100;

const NO_STORAGE_ERROR: &str = "storage for benchmarks does not fail";

/// Writes all puts in one batch, each to both tables. Does not sync.
fn write(engine: &dyn Backend, puts: &[Put]) {
    let mut batch = Batch::new();
    for (revision, key, value) in puts {
        batch.put(HISTORY, revision.to_vec(), value.clone());
        batch.put(HEADS, key.clone(), value.clone());
    }
    engine.write(batch).expect(NO_STORAGE_ERROR);
    // A member also creates a read view after each write, so that cost is included.
    drop(black_box(engine.view()));
}

/// Scans one page starting at the key `from`, and returns the total size of its values.
fn scan_page(engine: &dyn Backend, from: &[u8]) -> usize {
    let mut seen = 0;
    let mut bytes = 0;
    let bounds = (Bound::Included(from), Bound::Unbounded);
    let visit = &mut |_: &[u8], value: &[u8]| {
        seen += 1;
        bytes += value.len();
        if seen < PAGE { Step::Next } else { Step::Stop }
    };
    let view = engine.view();
    view.scan(HEADS, bounds, Direction::Ascending, Projection::Records, visit)
        .expect(NO_STORAGE_ERROR);
    bytes
}

/// Writes all keys to an empty engine, and measures each operation.
fn measure(criterion: &mut Criterion, name: &str, engine: &dyn Backend) {
    let mut records = Records::default();
    for first in (0..KEYS).step_by(BATCH) {
        let last = KEYS.min(first + BATCH as u64);
        let puts: Vec<Put> = (first..last).map(|number| records.put(key(number))).collect();
        write(engine, &puts);
    }
    engine.sync().expect(NO_STORAGE_ERROR);
    let mut group = criterion.benchmark_group("write a hundred puts");
    group.throughput(Throughput::Elements(BATCH as u64));
    group.bench_function(name, |bencher| {
        bencher.iter_batched(
            || records.puts(BATCH),
            |puts| write(engine, &puts),
            criterion::BatchSize::SmallInput,
        );
    });
    group.finish();
    let mut group = criterion.benchmark_group("write a put and sync");
    group.sample_size(20);
    group.bench_function(name, |bencher| {
        bencher.iter(|| {
            write(engine, &records.puts(1));
            engine.sync().expect(NO_STORAGE_ERROR);
        });
    });
    group.finish();
    let mut group = criterion.benchmark_group("get");
    group.bench_function(name, |bencher| {
        bencher.iter(|| {
            let value = engine.view().get(HEADS, &records.random_key()).expect(NO_STORAGE_ERROR);
            assert!(value.is_some());
        });
    });
    group.finish();
    let mut group = criterion.benchmark_group("page of 500");
    group.throughput(Throughput::Elements(PAGE as u64));
    group.bench_function(name, |bencher| {
        bencher.iter(|| scan_page(engine, &records.random_key()));
    });
    group.finish();
}

fn engines(criterion: &mut Criterion) {
    let parts = Parts::compiled_in();
    for name in parts.engines.names() {
        let component = parts.engines.get(name).expect("`names` returns existing parts");
        let directory = TempDir::new().expect("a temporary directory can be created");
        let engine = component.open(&directory.path().join("engine")).expect(NO_STORAGE_ERROR);
        measure(criterion, name, &*engine);
    }
}

criterion_group!(benches, engines);
criterion_main!(benches);
