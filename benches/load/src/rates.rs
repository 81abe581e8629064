//! The `rates` benchmark: three members with a watcher on each, from idle over the rates of real
//! clusters to saturation.
//!
//! At a low rate, most of the CPU time goes into waking threads, so the report also counts how
//! often a thread runs.

pub(crate) mod loads;
mod watchers;

use std::time::Duration;

use clap::{ArgAction::Set, Args};
use integration::Cluster;
use tempfile::TempDir;
use tls::Connector;

use self::loads::{RateLoad, WatchedCluster};
use crate::contender::{Contender, ETCD, FLAGS, TestedServer, leader_first, names, pids};
use crate::device::{FileSystem, Image, LoopDevice};
use crate::mtls::MtlsCluster;
use crate::options::{Choice, seconds, within};
use crate::report::{Report, plural};
use crate::runner::Runner;
use crate::tonic_client::Destination;
use crate::wire::BenchError;

const MEMBERS: usize = 3;
const KEYS: usize = 10_000;

/// The size of each member's device. It holds a round of the default length several times over.
const DEVICE_BYTES: u64 = 2 << 30;

/// Measures three members with a watcher on each: idle, at the rates of real clusters, and
/// saturated.
#[derive(Args, Debug)]
pub struct RatesBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The servers to compare with, as for versus; with an empty value, none.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// The workloads; default: all.
    #[arg(long, value_delimiter = ',', action = Set)]
    loads: Vec<RateLoad>,
    /// Give each member a loop device with this file system, which needs root and 6 GiB in TMPDIR.
    /// An interrupted run leaves its mounts there. Default: the members write to TMPDIR itself.
    #[arg(long)]
    file_system: Option<FileSystem>,
    /// Use mTLS for clients and peers.
    #[arg(long)]
    mtls: bool,
    /// The runs of each server, each with new data.
    #[arg(long, default_value_t = 1, value_parser = within(1..))]
    rounds: usize,
    /// The duration of each workload below saturation. The saturating ones take half as long.
    #[arg(long, default_value = "8", value_parser = seconds)]
    seconds: Duration,
    /// Also report the CPU time and the runs of each thread.
    #[arg(long)]
    threads: bool,
}

impl RatesBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references(self.reference.split_terminator(','))?;
        let devices = (self.file_system.into_iter().flat_map(|kind| [kind; MEMBERS]))
            .map(|kind| LoopDevice::mount(kind, Image::Written, DEVICE_BYTES))
            .collect::<Result<Vec<_>, _>>()?;
        let settings = format!(
            "{} of {:?} a load on {}; generator: tonic",
            plural(self.rounds, "round"),
            self.seconds,
            self.file_system.map_or("TMPDIR".to_owned(), Choice::name)
        );
        let mut runner = Runner::new(Report::new(names(&contenders), &settings));
        runner.run_rounds("a round", &contenders, self.rounds, |runner, contender| {
            self.measure(runner, contender, &devices)
        });
        Ok(runner.finish())
    }

    fn measure(
        &self,
        runner: &mut Runner,
        contender: &Contender,
        devices: &[LoopDevice],
    ) -> Result<(), BenchError> {
        // Variables are dropped in reverse order, so the members exit before their data is removed.
        let directories = devices.iter().map(|device| TempDir::new_in(&device.mount_point));
        let directories = directories.collect::<Result<Vec<_>, _>>()?;
        let (mut cluster, tls, _certificates) = self.prepare(contender)?;
        for (member, directory) in cluster.members.iter_mut().zip(&directories) {
            member.data_dir = directory.path().join(&member.name);
        }
        rustix::fs::sync();
        cluster.start_all();
        let destination =
            Destination { tls, ..Destination::new(leader_first(&mut cluster), MEMBERS) };
        let watched = WatchedCluster { destination, pids: pids(&mut cluster), keys: KEYS };
        watched.fill()?;
        for load in RateLoad::selected(&self.loads) {
            let (metrics, threads) = watched.measure(load, self.seconds)?;
            runner.add(load.title(), &metrics);
            for (name, metrics) in threads.iter().filter(|_| self.threads) {
                runner.add(&format!("{}, `{name}`", load.title()), metrics);
            }
        }
        Ok(())
    }

    /// Returns a cluster that is not started yet. With mTLS, also returns the clients' connector,
    /// and the directory of the certificates.
    fn prepare(
        &self,
        contender: &Contender,
    ) -> Result<(Cluster, Option<Connector>, Option<TempDir>), BenchError> {
        if !self.mtls {
            return Ok((Cluster::prepare(&contender.server, MEMBERS, &FLAGS), None, None));
        }
        let MtlsCluster { cluster, certificates, grpc_connector, .. } =
            MtlsCluster::prepare(contender, MEMBERS, &FLAGS)?;
        Ok((cluster, Some(grpc_connector), Some(certificates)))
    }
}
