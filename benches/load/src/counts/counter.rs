//! Counts the allocations, system calls or thread wake-ups of running members.

use std::process::Command;

use harness::{Process, WAIT_MAX};
use integration::Cluster;
use serde_json::Value;

use crate::contender::pids;
use crate::threads::ThreadUsage;
use crate::wire::BenchError;

/// The `strace` filter for [`Counter::IoCalls`]. It excludes calls whose counts vary: waits depend
/// on races between threads, memory mappings on the allocator's timers, and clock reads on the
/// hardware.
const STABLE_CALLS_FILTER: &str = "--trace=!futex,sched_yield,/epoll_p?wait,%memory,%clock";

/// The kind of event to count.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Counter {
    /// Heap allocations, as reported in `/debug/vars`. Each thread's count lags by up to 64 KiB of
    /// allocations.
    Allocations,
    SystemCalls,
    /// Only the system calls whose counts do not depend on the machine.
    IoCalls,
    /// Voluntary context switches, that is, how often a thread went to sleep.
    WakeUps,
}

impl Counter {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Allocations => "allocations",
            Self::SystemCalls => "system calls",
            Self::IoCalls => "system calls without waits",
            Self::WakeUps => "wake-ups",
        }
    }

    /// Runs `work`, and returns the number of events in all members during that time.
    pub(super) fn count(
        self,
        cluster: &mut Cluster,
        work: impl FnOnce() -> Result<(), BenchError>,
    ) -> Result<f64, BenchError> {
        let pids = pids(cluster);
        match self {
            Self::Allocations => {
                let before = allocations(cluster)?;
                work()?;
                Ok(allocations(cluster)? - before)
            }
            Self::SystemCalls => system_calls(&pids, "--trace=all", work),
            Self::IoCalls => system_calls(&pids, STABLE_CALLS_FILTER, work),
            Self::WakeUps => {
                let mut threads = ThreadUsage::start(&pids)?;
                work()?;
                threads.sample()?;
                Ok(threads.total().wake_ups)
            }
        }
    }
}

fn allocations(cluster: &Cluster) -> Result<f64, BenchError> {
    let mut sum = 0.0;
    for member in &cluster.members {
        let (_, body) = member.client().http_get("debug/vars")?;
        let variables: Value = serde_json::from_str(&body).unwrap_or_default();
        let missing = || BenchError("the server reports no allocations in /debug/vars".to_owned());
        sum += variables["memstats"]["Mallocs"].as_f64().ok_or_else(missing)?;
    }
    Ok(sum)
}

fn system_calls(
    pids: &[u32],
    filter: &str,
    work: impl FnOnce() -> Result<(), BenchError>,
) -> Result<f64, BenchError> {
    let mut strace = Command::new("strace");
    strace.args(["--follow-forks", "--summary-only", "--summary-columns=calls,name", filter]);
    strace.args(pids.iter().map(|pid| format!("--attach={pid}")));
    let mut tracer = Process::spawn(&mut strace, None);
    for pid in pids {
        tracer.wait_for_line(&format!("Process {pid} attached"), WAIT_MAX).map_err(BenchError)?;
    }
    work()?;
    tracer.terminate();
    tracer.wait(WAIT_MAX).map_err(BenchError)?;
    let total = |line: &String| line.strip_suffix("total")?.trim().parse().ok();
    // `strace` prints no summary if there were no calls.
    Ok(tracer.lines().iter().find_map(total).unwrap_or(0.0))
}
