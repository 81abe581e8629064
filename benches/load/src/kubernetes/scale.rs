//! `kubernetes --scale`: runs the workload of the largest Kubernetes clusters over mTLS, against
//! one server at a time.
//!
//! ```text
//!   comparison, endurance    the scenarios: what happens to the members, and what is measured
//!      ├──► Deployment       the members
//!      └──► Traffic          updates, watches and compactions; detects lost writes and events
//!              └──► Values   pods from a real kube-apiserver, or random bytes
//! ```

mod backups;
mod comparison;
mod deployment;
mod endurance;
mod ledger;
mod traffic;
mod values;

use std::time::Duration;

use clap::{Args, ValueEnum};

use self::comparison::CpuPriority;
use self::traffic::Workload;
use self::values::{ValueKind, Values};
use crate::contender::{Contender, names};
use crate::options::{Choice, within};
use crate::report::Report;
use crate::runner::Runner;
use crate::wire::BenchError;

/// The options for a large store.
#[derive(Args, Debug)]
pub(super) struct ScaleOptions {
    /// Runs this scenario with a large store instead.
    #[arg(long, value_enum)]
    pub(super) scale: Option<ScaleRun>,
    /// The number of pods; default: that of the scenario.
    #[arg(long, requires = "scale", value_parser = within(1_000..))]
    pods: Option<usize>,
    /// The values of the pods. `integration/setup kubernetes` installs the API server.
    #[arg(long, value_enum, requires = "scale", default_value_t = ValueKind::Pods)]
    values: ValueKind,
    /// The size of incompressible values.
    #[arg(long, requires = "scale", default_value_t = 10_000, value_parser = within(16..=50_000))]
    value_bytes: usize,
    /// The CPU priority of a member that catches up, with --scale=cluster.
    #[arg(long, value_enum, requires = "scale", default_value_t = CpuPriority::Normal)]
    catch_up_priority: CpuPriority,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum ScaleRun {
    /// Three members with 150,000 pods: the steady load, a stopped follower and a new member.
    Cluster,
    /// One member in a cgroup of 1 GiB, with 670,000 pods and with a tenth of them.
    Memory,
    /// Three members for --minutes, with backups, rolling restarts and a replaced member.
    Long,
    /// Three members with 150,000 pods, without backups and with one every ten seconds.
    Backups,
    /// One member with 10 million pods in a cgroup of 4 GiB: a compaction, a backup, a kill and a
    /// second member.
    Large,
}

impl ScaleOptions {
    /// Runs the scenario, and prints its report. Returns whether all steps succeeded and no write
    /// or event was lost.
    pub(super) fn run(
        &self,
        run: ScaleRun,
        contenders: &[Contender],
        updates_per_second: u32,
        duration: Duration,
    ) -> Result<bool, BenchError> {
        let values = match self.values {
            ValueKind::Pods => Values::from_api_server(&contenders[0])?,
            ValueKind::Incompressible => Values::random(self.value_bytes),
        };
        let pods = self.pods.unwrap_or(match run {
            ScaleRun::Backups | ScaleRun::Cluster | ScaleRun::Long => 150_000,
            ScaleRun::Memory => 670_000,
            ScaleRun::Large => 10_000_000,
        });
        let settings = format!(
            "{pods} values of {} bytes ({}), {updates_per_second} updates a second of pods and of \
             node leases",
            values.mean_bytes(),
            self.values.name()
        );
        let workload = Workload { pods, values, updates_per_second };
        // The other scenarios do not run against etcd, which has no scheduled backups, and does not
        // support a store of 10 million pods.
        let is_compared = matches!(run, ScaleRun::Cluster | ScaleRun::Memory);
        let contenders = if is_compared { contenders } else { &contenders[contenders.len() - 1..] };
        let mut runner = Runner::new(Report::new(names(contenders), &settings));
        runner.run_rounds(&run.name(), contenders, 1, |runner, contender| match run {
            ScaleRun::Cluster => {
                comparison::run_cluster(runner, contender, &workload, self.catch_up_priority)
            }
            ScaleRun::Memory => comparison::run_memory(runner, contender, &workload),
            ScaleRun::Long => endurance::run_long(runner, contender, &workload, duration),
            ScaleRun::Backups => backups::run(runner, contender, &workload),
            ScaleRun::Large => endurance::run_large(runner, contender, &workload),
        });
        Ok(runner.finish())
    }
}
