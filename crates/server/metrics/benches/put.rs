//! Measures the overhead that metrics add to a put, using the same operations as a member.
//!
//! The threads share the metrics, as connection threads do. Each records puts at the rate of a busy
//! member, so that cache lines bounce between CPUs at a realistic rate.

use std::hint::black_box;
use std::thread;
use std::time::{Duration, Instant};

use metrics::{Buckets, Counter, Gauge, Histogram, PerThread};

/// The CPU time of a put with one member and 1,000 clients, from `benches/README.md`.
const PUT_CPU_TIME: Duration = Duration::from_micros(55);

/// The number of puts per thread in one measurement.
const PUTS_PER_THREAD: usize = 50_000;

struct Metrics {
    /// Calls started, bytes received, bytes sent and calls finished.
    calls: PerThread<[Counter; 4]>,
    version: PerThread<Counter>,
    pending: PerThread<Gauge>,
    requests: Histogram,
}

impl Metrics {
    /// Makes the same metric updates as `api::ApiMetrics` and `host::Metrics` do for each put. The
    /// Raft log and the storage engine are omitted, because they update metrics once per batch. The
    /// cost of reading the clock for `start` is excluded, because request timeouts need that time
    /// anyway.
    fn count_put(&self, start: Instant) {
        (0..4).for_each(|count| self.calls.local()[count].add(1));
        self.version.local().add(1);
        let pending = self.pending.local();
        pending.add(1);
        pending.add(-1);
        self.requests.took(start.elapsed());
    }
}

fn main() {
    let metrics = Metrics {
        calls: PerThread::default(),
        version: PerThread::default(),
        pending: PerThread::default(),
        requests: Histogram::new(Buckets::seconds(Duration::from_millis(1), 14)),
    };
    for threads in [1, thread::available_parallelism().map_or(1, usize::from)] {
        let with_metrics_ns = mean_ns(threads, &|start| black_box(&metrics).count_put(start));
        let cost_ns = with_metrics_ns - mean_ns(threads, &|_| {});
        let percent = 100.0 * cost_ns / PUT_CPU_TIME.as_nanos() as f64;
        println!(
            "threads: {threads}, {cost_ns:.0} ns for a put, {percent:.2} % of {PUT_CPU_TIME:?}"
        );
    }
}

/// Returns the mean duration of `work`, excluding the runs in which the thread was preempted.
fn mean_ns(threads: usize, work: &(dyn Fn(Instant) + Sync)) -> f64 {
    let put = |_| {
        let start = Instant::now();
        work(start);
        let elapsed = start.elapsed();
        while start.elapsed() < PUT_CPU_TIME {}
        (elapsed < PUT_CPU_TIME).then_some(elapsed)
    };
    let times: Vec<Duration> = thread::scope(|scope| {
        let run = || (0..PUTS_PER_THREAD).filter_map(put).collect::<Vec<_>>();
        let handles: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        handles.into_iter().flat_map(|thread| thread.join().expect("it does not panic")).collect()
    });
    times.iter().sum::<Duration>().as_nanos() as f64 / times.len() as f64
}
