//! Tests the *floor*, the minimal replicated server that the `targets` benchmark uses as a lower
//! bound, by sending it requests with a regular gRPC client.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Process, WAIT_MAX};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::time::timeout;
use tonic::transport::Endpoint;

fn spawn(file: &Path, role: &str) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcdd-load"));
    Process::spawn(command.args(["floor", role, &format!("--file={}", file.display())]), None)
}

fn address(member: &Process, prefix: &str) -> String {
    let line = member.wait_for_line(prefix, WAIT_MAX).expect("the member starts");
    line.trim_start_matches(prefix).to_owned()
}

/// Sends a put, a transaction and a get to a member. Returns the number of log files that contain
/// the value when the put is acknowledged.
async fn count_copies(url: String, value: &'static str, directory: &Path) -> usize {
    let endpoint = Endpoint::from_shared(url).expect("the URL is valid");
    let mut kv = KvClient::new(endpoint.connect().await.expect("the member listens"));
    let put = PutRequest { key: "key".into(), value: value.into(), ..PutRequest::default() };
    kv.put(put).await.expect("the put is answered");
    let files = fs::read_dir(directory).expect("the folder exists");
    let count = files
        .map(|file| fs::read(file.expect("it is listed").path()).expect("it is readable"))
        .filter(|bytes| String::from_utf8_lossy(&bytes[..1_024]).contains(value))
        .count();
    let txn = kv.txn(TxnRequest::default()).await.expect("the transaction is answered");
    assert!(txn.get_ref().succeeded);
    let range = kv.range(RangeRequest::default()).await.expect("the get is answered");
    assert_eq!(range.get_ref().kvs[0].value.len(), 256);
    count
}

#[test]
fn each_member_acknowledges_a_put_only_after_a_majority_has_written_it() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    for followers in [0_usize, 2] {
        let directory = TempDir::new().unwrap();
        let mut members =
            vec![spawn(&directory.path().join("0"), &format!("--followers={followers}"))];
        let role = format!("--leader={}", address(&members[0], "peers at "));
        for number in 1..=followers {
            members.push(spawn(&directory.path().join(number.to_string()), &role));
            address(&members[number], "clients at ");
        }
        for (member, value) in members.iter().zip(["first", "second", "third"]) {
            let requests = count_copies(address(member, "clients at "), value, directory.path());
            let copies = runtime.block_on(async { timeout(WAIT_MAX, requests).await }).unwrap();
            assert!(copies > members.len() / 2, "{copies} files have {value}");
        }
    }
}
