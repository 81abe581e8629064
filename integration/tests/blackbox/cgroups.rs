//! Tests that under a container's memory limit, etcdd serves every request that etcd serves under
//! the same limit.
//!
//! Set `ETCDD_CGROUP_MIB=128,256,512` to choose the limits, and to run a further step with more
//! keys. If no cgroup can be created, a request counts as served if the server's peak memory stays
//! below the limit, and etcdd is started with `--memory-limit`.

use std::{env, io, process, thread};

use integration::{Cgroup, Client, Cluster, Member, Server, Tools, WAIT_MAX};
use prost::Message;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use tempfile::TempDir;
use ureq::Agent;

use crate::memory::{peak_bytes, put_keys};

/// The number of keys in each step, per MiB of the limit. The keys of the last step fill a quarter
/// of the limit.
const KEYS_PER_MIB: [usize; 4] = [40, 80, 160, 320];

/// The smallest limit without a cgroup. Three quarters of it is the lowest valid `--memory-limit`.
const WITHOUT_CGROUP_MIB_MIN: usize = 344;

type Call = fn(&str) -> Result<(), String>;

const CALLS: [(&str, Call); 7] = [
    ("large puts", |url| call_concurrently(|| client(url).put("large", &"v".repeat(1_400_000)))),
    ("range", |url| send(url, "Range", &range(SortOrder::None))),
    ("sorted range", |url| send(url, "Range", &range(SortOrder::Descend))),
    ("transaction", |url| {
        let read = RequestOp { request: Some(Request::RequestRange(range(SortOrder::None))) };
        send(url, "Txn", &TxnRequest { success: vec![read], ..TxnRequest::default() })
    }),
    ("ranges at once", |url| call_concurrently(|| send(url, "Range", &range(SortOrder::None)))),
    ("JSON", |url| post(url, "")),
    ("sorted JSON", |url| post(url, r#","sort_target":"MOD","sort_order":"DESCEND""#)),
];

#[test]
fn etcdd_serves_what_etcd_serves_within_the_same_memory() {
    let (limits, steps) =
        env::var("ETCDD_CGROUP_MIB").map_or(("128".to_owned(), 3), |limits| (limits, 4));
    for limit in limits.split(',').map(|limit| limit.parse().expect("a limit is a number")) {
        let mut etcd = LimitedMember::start(&Server::at(Tools::installed().etcd_3_7()), limit);
        let mut ours = LimitedMember::start(Server::under_test(), limit);
        let mut stored = 0;
        let mut compared = 0;
        let mut refused = Vec::new();
        for keys in KEYS_PER_MIB.map(|keys| keys * etcd.limit_mib).into_iter().take(steps) {
            let write = |url: &str| put_keys(&mut client(url), stored..keys);
            if !etcd.can_serve(write) {
                break;
            }
            write(&ours.member().client_url).expect("etcd has stored them");
            for (name, call) in CALLS {
                let etcd_served = etcd.can_serve(call);
                let result = call(&ours.member().client_url);
                let limit = ours.limit_mib;
                let peak = peak_bytes(ours.member()) >> 20;
                println!(
                    "{limit} MiB, {keys} keys, {name}: etcd {etcd_served}; {result:?}, {peak} MiB"
                );
                refused.extend(result.err().filter(|_| etcd_served));
                assert!(ours.is_within_limit(), "{name} of {keys} keys: {peak} MiB");
                compared += usize::from(etcd_served);
                if !etcd_served {
                    // A restart frees memory, so restart both servers to keep the comparison fair.
                    [&mut etcd, &mut ours].into_iter().for_each(|one| one.member().restart());
                }
            }
            stored = keys;
        }
        assert!(compared > 0 && refused.is_empty(), "of {compared} calls: {refused:?}");
    }
}

/// A single member with a memory limit. The fields must be dropped in this order.
struct LimitedMember {
    cluster: Cluster,
    cgroup: Option<Cgroup>,
    limit_mib: usize,
    _disk: TempDir,
}

impl LimitedMember {
    fn start(server: &Server, mut limit_mib: usize) -> Self {
        let mut cluster = Cluster::prepare(server, 1, &["--unsafe-no-fsync"]);
        // Files in a tmpfs would count as memory.
        let disk = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary folder");
        let member = &mut cluster.members[0];
        let is_ours = server.path == Server::under_test().path;
        member.data_dir = disk.path().join("data");
        let name = format!("etcdd-test-{}-{is_ours}", process::id());
        let cgroup = Cgroup::new(&name, limit_mib);
        if let Some(cgroup) = &cgroup {
            cgroup.add(member);
        } else {
            limit_mib = limit_mib.max(WITHOUT_CGROUP_MIB_MIN);
            if is_ours {
                member.add_flag(format!("--memory-limit={}MiB", limit_mib / 4 * 3));
            }
        }
        member.start();
        Self { cluster, cgroup, limit_mib, _disk: disk }
    }

    fn member(&mut self) -> &mut Member {
        &mut self.cluster.members[0]
    }

    fn is_within_limit(&mut self) -> bool {
        self.member().is_running()
            && (self.cgroup.is_some() || peak_bytes(self.member()) >> 20 < self.limit_mib)
    }

    fn can_serve<E>(&mut self, call: impl FnOnce(&str) -> Result<(), E>) -> bool {
        call(&self.member().client_url).is_ok() && self.is_within_limit()
    }
}

fn client(url: &str) -> Client {
    Client::with_timeout(vec![url.to_owned()], WAIT_MAX)
}

fn range(order: SortOrder) -> RangeRequest {
    let target = if order == SortOrder::None { SortTarget::Key } else { SortTarget::Mod };
    let sort_order = order.into();
    let sort_target = target.into();
    let key = "k".into();
    let range_end = "l".into();
    RangeRequest { key, range_end, sort_order, sort_target, ..RangeRequest::default() }
}

fn send(url: &str, method: &str, request: &impl Message) -> Result<(), String> {
    let response =
        client(url).send(&format!("/etcdserverpb.KV/{method}"), &request.encode_to_vec());
    response.map(drop).map_err(|failure| failure.to_string())
}

fn post(url: &str, more_fields: &str) -> Result<(), String> {
    let agent = Agent::config_builder().proxy(None).timeout_global(Some(WAIT_MAX)).build();
    let range = format!(r#"{{"key":"aw==","range_end":"bA=="{more_fields}}}"#);
    let response = agent.new_agent().post(format!("{url}/v3/kv/range")).send(range);
    let mut text = response.map_err(|error| error.to_string())?.into_body().into_reader();
    io::copy(&mut text, &mut io::sink()).map(drop).map_err(|error| error.to_string())
}

/// Makes a call from four clients at once.
fn call_concurrently<T, E: ToString>(call: impl Fn() -> Result<T, E> + Sync) -> Result<(), String> {
    let call = || call().map(drop).map_err(|error| error.to_string());
    thread::scope(|scope| {
        let clients = [(); 4].map(|()| scope.spawn(call));
        clients.into_iter().try_for_each(|client| client.join().expect("a call does not panic"))
    })
}
