//! Runs a real kube-apiserver with a single etcd endpoint, as kubeadm configures it, and counts its
//! failed watches.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::{Process, WAIT_MAX, eventually, installed, output};
use serde_json::{Value, json};

use crate::cluster::{Cluster, TLS_DIR};

/// The API server logs this when one of its watches on etcd fails.
const FAILED_WATCH: &str = "watch chan error";

pub(super) struct ApiServer {
    process: Process,
    watches: u64,
}

impl ApiServer {
    /// Starts the API server and waits until it is ready. Then compacts the history past the
    /// revisions of its idle watches.
    pub(super) fn start(cluster: &Cluster, member: usize) -> Self {
        fs::write("tokens.csv", "token,admin,1,system:masters\n").expect("it is writable");
        let mut command = Command::new(installed("kubernetes/bin/kube-apiserver"));
        command.args(["--etcd-servers", &cluster.urls(&[member]), "--cert-dir=kubernetes"]);
        command.args([
            "--token-auth-file=tokens.csv",
            "--service-account-issuer=https://issuer.invalid",
        ]);
        command.args(["--advertise-address=192.0.2.1", "--bind-address=127.0.0.1"]);
        // The API server logs a compacted watch only at this verbosity or higher.
        command.arg("--vmodule=watcher=2");
        command.arg(format!("--service-account-key-file={TLS_DIR}/root.pem"));
        command.arg(format!("--service-account-signing-key-file={TLS_DIR}/root-key.pem"));
        let process = Process::spawn(&mut command, Some(Path::new("kube-apiserver.log")));
        wait_until_ready();
        let metrics = curl(&format!("{}/metrics", cluster.urls(&[member]))).expect("it serves");
        let watches = metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total ")?.parse().ok());
        let etcdctl = |arguments: &str| cluster.etcdctl(&[member], arguments).expect("it serves");
        etcdctl("put other 1");
        let put: Value = serde_json::from_str(&etcdctl("put other 2 -w json")).expect("it is JSON");
        etcdctl(&format!("compact {}", put["header"]["revision"]));
        Self { process, watches: watches.filter(|count| *count > 0).expect("it has watches") }
    }

    /// Returns the trial's table as JSON, with the failed and total numbers of watches.
    pub(super) fn outcomes(self) -> String {
        wait_until_ready();
        let failed = self.process.lines().iter().filter(|line| line.contains(FAILED_WATCH)).count();
        json!({ "watches": { "failed": failed, "total": self.watches } }).to_string()
    }
}

fn wait_until_ready() {
    eventually(WAIT_MAX, "the API server", || curl("https://127.0.0.1:6443/readyz"));
}

fn curl(url: &str) -> Result<String, String> {
    let mut command = Command::new("curl");
    command.args(["-fksS", "--noproxy", "*", "-H", "Authorization: Bearer token", url]);
    let result = output(&mut command, "", WAIT_MAX);
    let [out, err] =
        [result.stdout, result.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    if result.status.success() { Ok(out) } else { Err(err) }
}
