//! The `snapshot` benchmark: measures saving and restoring a snapshot of a large database, using
//! each server's own tools.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Args;
use integration::{Client, Cluster, Etcdctl};

use crate::contender::{Contender, ETCD, TestedServer, names};
use crate::fill::fill;
use crate::histogram::Histogram;
use crate::metric::{Goal, Metric};
use crate::pool::Pool;
use crate::report::Report;
use crate::runner::{Runner, catch_panic};
use crate::tool::run;
use crate::usage::{MIB, Usage};
use crate::wire::BenchError;

/// The size of each value. Values are random, so that they do not compress well.
const VALUE_BYTES: usize = 10 << 10;

/// The number of keys written in one step. A step that fails is retried as a whole.
const STEP_KEYS: usize = 1000;

/// How long a server may take to start or to accept writes.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The pause between two measured puts.
const PUT_PAUSE: Duration = Duration::from_millis(2);

/// How long puts are measured without a snapshot.
const BASELINE_PERIOD: Duration = Duration::from_secs(20);

/// A server that uses less than this fraction of a core has finished its background work.
const IDLE_CPU_FRACTION: f64 = 0.05;

/// Saves and restores a snapshot with etcd 3.7 and etcdd: times, memory and the delay of puts.
///
/// etcdctl and etcdutl must be beside the server. TMPDIR needs four times the size of the data.
#[derive(Args, Debug)]
pub struct SnapshotBench {
    #[command(flatten)]
    tested: TestedServer,
    /// Leave out the reference.
    #[arg(long)]
    alone: bool,
    /// The size of the data.
    #[arg(long, default_value_t = 10 << 10)]
    mebibytes: usize,
}

impl SnapshotBench {
    /// Runs the benchmark, and prints its report. Returns whether all data was restored.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references((!self.alone).then_some(ETCD))?;
        let mut runner =
            Runner::new(Report::new(names(&contenders), &format!("{} MiB", self.mebibytes)));
        runner.run_rounds("snapshot", &contenders, 1, |runner, contender| {
            let costs = measure(contender, (self.mebibytes << 20) / VALUE_BYTES)?;
            runner.add("snapshot", &costs.map(|(name, value)| Metric(name, value, Goal::Cost)));
            Ok(())
        });
        Ok(runner.finish())
    }
}

fn measure(contender: &Contender, keys: usize) -> Result<[(&'static str, f64); 10], BenchError> {
    let mut cluster = Cluster::start_server(&contender.server, 1, &["--quota-backend-bytes=-1"]);
    let file = cluster.path().join("snapshot");
    let endpoints = cluster.endpoints();
    let member = &mut cluster.members[0];
    let pid = member.process().pid();
    eprintln!("{}: writing {keys} keys", contender.name);
    for from in (0..keys).step_by(STEP_KEYS) {
        let to = keys.min(from + STEP_KEYS);
        let step = || fill(&mut Pool::open(&endpoints, 1)?, from, to, VALUE_BYTES, &[pid]);
        // Requests time out when the disk stalls, or while etcd enlarges its memory map.
        integration::eventually(STEP_TIMEOUT, "writing keys", step);
    }
    wait_until_idle(pid)?;
    // Wait for the Raft log to be trimmed. Deleting its files can stall the disk, which would
    // inflate the baseline latency.
    thread::sleep(BASELINE_PERIOD);
    rustix::fs::sync();

    let mut save = Command::new(contender.tool("etcdctl"));
    save.args(["--endpoints", &endpoints[0], "snapshot", "save"]).arg(&file);
    let ((), baseline) = put_p99_during(member.client(), || {
        thread::sleep(BASELINE_PERIOD);
        Ok(())
    })?;
    let (loaded, busy) = put_p99_during(member.client(), || run(&mut save, &[pid]))?;
    fs::remove_file(&file)?;
    let saved = run(&mut save, &[pid])?;
    let flags = vec!["--command-timeout=1h".to_owned()];
    let etcdctl = Etcdctl { path: contender.tool("etcdctl"), endpoints, flags };
    let hash = || etcdctl.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"].clone();
    let before = hash();
    member.kill();
    member.wipe();
    let restored = run(
        &mut member.restore_command(
            &contender.tool("etcdutl"),
            &file,
            &member.initial_cluster_entry(),
        ),
        &[],
    )?;
    let began = Instant::now();
    member.spawn();
    member
        .process()
        .wait_for_line(contender.server.ready_line(), STEP_TIMEOUT)
        .map_err(BenchError)?;
    let started = began.elapsed().as_secs_f64();
    if hash() != before {
        return Err(BenchError("the restored data has another hash".to_owned()));
    }
    Ok([
        ("file, MiB", fs::metadata(&file)?.len() as f64 / MIB),
        ("save, s", saved.seconds),
        ("save beside puts, s", loaded.seconds),
        ("p99 of puts before, ms", baseline),
        ("p99 of puts during the save, ms", busy),
        ("growth of the server's memory, MiB", saved.server_mib.max(loaded.server_mib)),
        ("memory of etcdctl, MiB", saved.tool_mib.max(loaded.tool_mib)),
        ("restore, s", restored.seconds),
        ("memory of etcdutl, MiB", restored.tool_mib),
        ("start after the restore, s", started),
    ])
}

pub(crate) fn wait_until_idle(pid: u32) -> Result<(), BenchError> {
    loop {
        let before = Usage::of(&[pid])?.cpu_seconds;
        thread::sleep(Duration::from_secs(1));
        if Usage::of(&[pid])?.cpu_seconds - before < IDLE_CPU_FRACTION {
            return Ok(());
        }
    }
}

/// Sends puts one at a time while `work` runs. Returns the result of `work`, and the puts' p99
/// latency in milliseconds.
pub(crate) fn put_p99_during<T>(
    mut client: Client,
    work: impl FnOnce() -> Result<T, BenchError>,
) -> Result<(T, f64), BenchError> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let puts = scope.spawn(|| {
            let mut times = Histogram::default();
            let value = "v".repeat(256);
            while !is_done.load(Ordering::Relaxed) {
                let began = Instant::now();
                if let Err(failure) = client.put("steady", &value) {
                    eprintln!("a put failed after {:?}: {failure}", began.elapsed());
                }
                times.record(began.elapsed());
                thread::sleep(PUT_PAUSE);
            }
            times.quantile_ms(0.99)
        });
        let result = catch_panic(work);
        is_done.store(true, Ordering::Relaxed);
        Ok((result?, puts.join().expect("the puts do not panic")))
    })
}
