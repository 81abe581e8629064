//! The `apiserver` benchmark: creates and lists ConfigMaps through a real kube-apiserver, which
//! stores them in a single-member cluster over mTLS.

use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{iter, thread};

use clap::Args;
use fastrand::Rng;
use integration::{Process, Tools, WAIT_MAX, eventually, free_address};
use serde_json::{Value, json};
use tls::Connector;

use crate::contender::{Contender, ETCD, TestedServer, names, pids};
use crate::histogram::Histogram;
use crate::metric::{Goal, Metric};
use crate::mtls::{HttpsClient, MtlsCluster};
use crate::options::within;
use crate::report::Report;
use crate::runner::Runner;
use crate::usage::{MIB, Usage, peak_resident};
use crate::wire::BenchError;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The payload size of each ConfigMap. With its metadata, it is about as large as a small Pod.
const DATA_BYTES: usize = 2_000;

/// The number of concurrent clients that create the objects.
const WRITERS: usize = 16;

/// The number of objects that a single client creates at the end.
const SINGLE_WRITES: usize = 2_000;

/// The flags of kube-apiserver. `DIR` is replaced by the certificate directory. No other Kubernetes
/// component runs, so the endpoint reconciler is turned off.
const FLAGS: &str = "--etcd-cafile=DIR/ca.pem --etcd-certfile=DIR/root.pem \
    --etcd-keyfile=DIR/root-key.pem --client-ca-file=DIR/ca.pem --tls-cert-file=DIR/root.pem \
    --tls-private-key-file=DIR/root-key.pem --service-account-key-file=DIR/root.pem \
    --service-account-signing-key-file=DIR/root-key.pem --service-account-issuer=https://localhost \
    --service-cluster-ip-range=10.96.0.0/16 --endpoint-reconciler-type=none";

/// Creates and lists ConfigMaps through a real kube-apiserver, on etcd and on etcdd.
///
/// `integration/setup kubernetes` installs the API server.
#[derive(Args, Debug)]
pub struct ApiserverBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The number of ConfigMaps.
    #[arg(long, default_value_t = 50_000, value_parser = within(2 * SINGLE_WRITES as u64..))]
    objects: usize,
    /// The runs of each server.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// The address and TLS settings for connecting to a running kube-apiserver.
pub(crate) struct ApiEndpoint {
    url: String,
    connector: Connector,
}

impl ApiserverBench {
    /// Runs the benchmark, and prints its report. Returns whether all objects were listed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references([ETCD])?;
        let settings = format!("{} ConfigMaps", self.objects);
        let mut runner = Runner::new(Report::new(names(&contenders), &settings));
        runner.run_rounds("apiserver", &contenders, self.rounds, |runner, contender| {
            self.measure(runner, contender)
        });
        Ok(runner.finish())
    }

    fn measure(&self, runner: &mut Runner, contender: &Contender) -> Result<(), BenchError> {
        let mut member = MtlsCluster::start(contender)?;
        let pid = pids(&mut member.cluster)[0];
        let seconds = |time: Duration| [Metric("seconds", time.as_secs_f64(), Goal::Cost)];

        let (process, api) = ApiEndpoint::start(&member, &[]);
        let bulk = self.objects - SINGLE_WRITES;
        let latencies = Metric::latencies(&api.create(0..bulk, WRITERS)?);
        runner.add(&format!("create, {WRITERS} clients"), &latencies[..2]);
        runner
            .add("create, 1 client", &Metric::latencies(&api.create(bulk..self.objects, 1)?)[..2]);
        drop(process);

        let began = Instant::now();
        let (process, _) = ApiEndpoint::start(&member, &[]);
        runner.add("API server start", &seconds(began.elapsed()));
        drop(process);

        let (_process, api) = ApiEndpoint::start(&member, &["--watch-cache=false"]);
        runner.add("uncached list, pages of 500", &seconds(api.list(500, self.objects)?));
        runner.add("uncached list, one response", &seconds(api.list(0, self.objects)?));
        let cpu = Metric("CPU seconds", Usage::of(&[pid])?.cpu_seconds, Goal::Cost);
        let memory = Metric("peak resident MiB", peak_resident(pid)? as f64 / MIB, Goal::Cost);
        runner.add("the store, over the whole run", &[cpu, memory]);
        Ok(())
    }
}

impl ApiEndpoint {
    /// Starts an API server, and waits until it is ready and has filled its watch cache.
    pub(crate) fn start(member: &MtlsCluster, flags: &[&str]) -> (Process, Self) {
        let address = free_address();
        let directory = member.certificates.path().to_string_lossy();
        let (host, port) = address.split_once(':').expect("an address has a port");
        let mut command = Command::new(Tools::installed().kubernetes().join("kube-apiserver"));
        command.args(FLAGS.split(' ').map(|flag| flag.replace("DIR", &directory))).args(flags);
        command.args(["--bind-address", host, "--advertise-address", host, "--secure-port", port]);
        command.args(["--etcd-servers", &member.cluster.members[0].client_url]);
        let mut process = Process::spawn(&mut command, None);
        let api =
            Self { url: format!("https://{address}"), connector: member.http_connector.clone() };
        // kube-apiserver rejects this list request until its watch cache is filled.
        let cached = format!("{CONFIG_MAPS}?resourceVersion=0&fieldSelector=metadata.name=none");
        for path in ["/readyz", "/api/v1/namespaces/default", &cached] {
            eventually(WAIT_MAX, path, || {
                assert!(!process.has_exited(), "kube-apiserver has exited: {}", process.tail(5));
                api.connect()?.get(path)
            });
        }
        (process, api)
    }

    pub(crate) fn connect(&self) -> Result<HttpsClient, BenchError> {
        HttpsClient::connect(&self.connector, &self.url)
    }

    /// Creates the objects in `numbers` with concurrent clients, and returns the latencies.
    fn create(&self, numbers: Range<usize>, clients: usize) -> Result<Histogram, BenchError> {
        let write = |first: usize| -> Result<Histogram, BenchError> {
            let mut client = self.connect()?;
            let mut latencies = Histogram::default();
            for number in numbers.clone().skip(first).step_by(clients) {
                let object = config_map(number);
                let began = Instant::now();
                client.send("POST", CONFIG_MAPS, object)?;
                latencies.record(began.elapsed());
            }
            Ok(latencies)
        };
        thread::scope(|scope| {
            let writers =
                Vec::from_iter((0..clients).map(|first| scope.spawn(move || write(first))));
            let mut all = Histogram::default();
            for writer in writers {
                all.merge(&writer.join().expect("a writer does not panic")?);
            }
            Ok(all)
        })
    }

    /// Lists all objects in pages of `limit`, and returns the total request time. Decoding in the
    /// client is not included.
    fn list(&self, limit: usize, objects: usize) -> Result<Duration, BenchError> {
        let mut client = self.connect()?;
        let mut time = Duration::ZERO;
        let mut listed = 0;
        let mut next = Some(String::new());
        while let Some(token) = next {
            let began = Instant::now();
            let page = client.get(&format!("{CONFIG_MAPS}?limit={limit}&continue={token}"))?;
            time += began.elapsed();
            let page: Value = serde_json::from_slice(&page).map_err(std::io::Error::from)?;
            listed += page["items"].as_array().map_or(0, Vec::len);
            next = page["metadata"]["continue"].as_str().map(str::to_owned);
        }
        if listed != objects {
            return Err(BenchError(format!("the list has {listed} of {objects} objects")));
        }
        Ok(time)
    }
}

/// Returns a ConfigMap as JSON. Names are random, like Pod names, so key order differs from write
/// order.
fn config_map(number: usize) -> String {
    let mut random = Rng::with_seed(number as u64);
    let name = format!("{:08x}-{number}", random.u32(..));
    let data = String::from_iter(iter::repeat_with(|| random.alphanumeric()).take(DATA_BYTES));
    json!({ "metadata": { "name": name }, "data": { "data": data } }).to_string()
}
