//! The `small` benchmark: measures the CPU time, wake-ups, memory and disk writes of idle and
//! nearly idle clusters, which matter on small machines.
//!
//! All clusters run concurrently, because they mostly sleep. Each has a file system on its own loop
//! device. The device's write counter includes ext4's journal, and excludes the writes of other
//! processes.

use std::thread;
use std::time::{Duration, Instant};

use clap::{ArgAction::Set, Args};

use crate::contender::{Contender, ETCD, TestedServer, leader_first, names, pids};
use crate::counts::script::{RequestKind, RequestScript};
use crate::device::{FileSystem, Image, LoopDevice};
use crate::metric::{Goal, Metric};
use crate::options::{seconds, within};
use crate::report::Report;
use crate::runner::{Runner, catch_panic};
use crate::threads::ThreadUsage;
use crate::usage::{MIB, Usage};
use crate::wire::BenchError;

/// The workloads, each with its name, its number of Kubernetes nodes, and flags for all servers.
const LOADS: [(&str, usize, &[&str]); 3] = [
    ("idle", 0, &[]),
    ("leases of 5 nodes", 5, &[]),
    ("leases, batch interval of 4 minutes", 5, &["--backend-batch-interval=4m"]),
];

/// The time between two lease updates. Each of the five kubelets updates its lease every ten
/// seconds.
const UPDATE_EVERY: Duration = Duration::from_secs(2);

/// The time allowed for members to finish their startup work.
const WARMUP: Duration = Duration::from_secs(20);

/// The loop device's size per member. Its backing file is sparse.
const DEVICE_BYTES: u64 = 2 << 30;

const DAY_SECONDS: f64 = 86_400.0;

/// Measures an idle cluster, and one with the lease updates of five Kubernetes nodes.
///
/// This needs root, loop devices and mkfs.ext4. An interrupted run leaves its mounts in TMPDIR.
#[derive(Args, Debug)]
pub struct SmallBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The servers to compare with, as for versus.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// The sizes of clusters.
    #[arg(long, default_value = "1,3", value_delimiter = ',', action = Set)]
    #[arg(value_parser = within(1..))]
    members: Vec<usize>,
    /// The duration of the measurement. The default contains one sync of a quiet member's engine.
    #[arg(long, default_value = "240", value_parser = seconds)]
    seconds: Duration,
}

impl SmallBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references(self.reference.split(','))?;
        let settings = format!("the mean of the members over {:?}", self.seconds);
        let mut runner = Runner::new(Report::new(names(&contenders), &settings));
        thread::scope(|scope| {
            let mut clusters = Vec::new();
            for (load, nodes, flags) in LOADS {
                for &members in &self.members {
                    for (server, contender) in contenders.iter().enumerate() {
                        let measure =
                            move || catch_panic(|| self.measure(contender, members, nodes, flags));
                        clusters.push((load, members, server, scope.spawn(measure)));
                    }
                }
            }
            for (load, members, server, thread) in clusters {
                runner.members = Some(members);
                runner.server = server;
                let metrics = thread.join().expect("an attempt does not panic");
                runner.run_step(load, |runner| metrics.map(|metrics| runner.add(load, &metrics)));
            }
        });
        Ok(runner.finish())
    }

    fn measure(
        &self,
        contender: &Contender,
        members: usize,
        nodes: usize,
        flags: &[&str],
    ) -> Result<[Metric; 4], BenchError> {
        // Variables are dropped in reverse order, so the members exit before their device is
        // unmounted.
        let device =
            LoopDevice::mount(FileSystem::Ext4, Image::Sparse, DEVICE_BYTES * members as u64)?;
        let mut cluster = contender.start_at(&[], members, flags, |_, member| {
            member.data_dir = device.mount_point.join(&member.name);
        });
        let leader = leader_first(&mut cluster).swap_remove(0);
        let pids = pids(&mut cluster);
        let mut kubelets = Vec::new();
        for _ in 0..nodes {
            let mut script = RequestScript::open(&leader, RequestKind::Txn, 1)?;
            script.add_watcher()?;
            kubelets.push(script);
        }
        update_leases(&mut kubelets, &pids, WARMUP)?;
        let before = device.bytes_written()?;
        let began = Instant::now();
        let work = update_leases(&mut kubelets, &pids, self.seconds)?.total();
        let member_seconds = began.elapsed().as_secs_f64() * members as f64;
        let bytes_written = (device.bytes_written()? - before) as f64 / MIB;
        let resident = Usage::of(&pids)?.resident_bytes as f64 / MIB;
        Ok([
            ("CPU seconds a day", work.cpu_seconds * DAY_SECONDS / member_seconds),
            ("wake-ups a second", work.wake_ups / member_seconds),
            ("resident MiB", resident / members as f64),
            ("MiB written a day", bytes_written * DAY_SECONDS / member_seconds),
        ]
        .map(|(name, value)| Metric(name, value, Goal::Cost)))
    }
}

/// Sends the kubelets' lease updates in round-robin order for `time`. Returns the members' CPU time
/// and wake-ups.
fn update_leases(
    kubelets: &mut [RequestScript],
    pids: &[u32],
    time: Duration,
) -> Result<ThreadUsage, BenchError> {
    let mut usage = ThreadUsage::start(pids)?;
    let began = Instant::now();
    let mut kubelet_order = (0..kubelets.len()).cycle();
    for step in 1..=time.div_duration_f64(UPDATE_EVERY).ceil() as u32 {
        if let Some(next) = kubelet_order.next() {
            kubelets[next].send_group()?;
        }
        thread::sleep((UPDATE_EVERY * step).saturating_sub(began.elapsed()));
        usage.sample()?;
    }
    Ok(usage)
}
