//! Runs members with this crate's components and service: one as a separate process, and a cluster
//! of three inside the test process.

use std::process::Command;

use custom::wire::Prefix;
use custom::wire::count_client::CountClient;
use harness::{MemberSetup, WAIT_MAX, soon};
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use server::{Config, Member};
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

/// Serializes the tests. A child process that one test spawns briefly inherits the sockets of the
/// other test, which could keep a restarting member from binding its port.
static TURN: Mutex<()> = Mutex::const_new(());

const PROGRAM: &str = env!("CARGO_BIN_EXE_custom-etcdd");

async fn connect(member: &MemberSetup) -> Channel {
    let endpoint = Endpoint::from_shared(member.client_url.clone()).expect("the URL is valid");
    endpoint.connect().await.expect("the member listens")
}

async fn count(member: &MemberSetup, prefix: &str) -> u64 {
    let mut client = CountClient::new(connect(member).await);
    let request = Prefix { prefix: prefix.into() };
    soon(async {
        loop {
            match client.below(request.clone()).await {
                Ok(keys) => return keys.into_inner().count,
                Err(status) => assert_eq!(status.code(), tonic::Code::Unavailable, "{status}"),
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_program_serves_with_these_parts_and_no_others() {
    let _turn = TURN.lock().await;
    let setup = MemberSetup::new("alone");
    for life in 1..=2 {
        let program = setup.start(&mut Command::new(PROGRAM));
        let mut client = KvClient::new(connect(&setup).await);
        let key = format!("key/{life}").into();
        let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
        soon(client.put(put)).await.expect("the put succeeds");
        // The keys that were written before the process was killed are counted too.
        assert_eq!(count(&setup, "key/").await, life);
        drop(program);
    }
    let refused = setup.spawn(Command::new(PROGRAM).arg("--backend=lsm"));
    refused.wait_for_line("(this build has journal)", WAIT_MAX).expect("the reason is logged");
    assert_eq!(refused.wait_for_exit(), Some(1));
}

async fn start(setups: &[MemberSetup], cluster: &str) -> Vec<Member> {
    let starting = setups.iter().map(|setup| {
        let config = Config::from_flags(setup.flags(cluster).iter().map(String::as_str));
        custom::assembly().start(config.expect("the flags are valid"))
    });
    let starting: Vec<_> = starting.map(|member| tokio::spawn(soon(member))).collect();
    let mut members = Vec::new();
    for member in starting {
        members.push(member.await.expect("no panic").expect("the member starts"));
    }
    members
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_these_parts_keeps_its_data_across_a_restart() {
    let _turn = TURN.lock().await;
    let setups = ["a", "b", "c"].map(MemberSetup::new);
    let cluster = setups.each_ref().map(MemberSetup::initial_cluster_entry).join(",");
    let members = start(&setups, &cluster).await;
    let mut client = KvClient::new(connect(&setups[0]).await);
    for number in 0..50 {
        let key = format!("even{}/{number}", number % 2 == 0).into();
        let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
        soon(async {
            // A put can fail during a leader change, and is then retried.
            while let Err(status) = client.put(put.clone()).await {
                assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
            }
        })
        .await;
    }
    for setup in &setups {
        assert_eq!(count(setup, "eventrue/").await, 25);
        assert_eq!(count(setup, "").await, 50);
        assert_eq!(count(setup, "odd").await, 0);
    }
    for member in members {
        soon(member.stop()).await.expect("the member stops without an error");
    }

    // All members start again from their data.
    let note = setups[0].data_dir().join("member/parts");
    let note = std::fs::read_to_string(note).expect("the note can be read");
    assert!(note.ends_with("raft-log=journal\nbackend=journal\n"), "{note}");
    let members = start(&setups, &cluster).await;
    assert_eq!(count(&setups[2], "").await, 50);
    for member in members {
        soon(member.stop()).await.expect("the member stops without an error");
    }
}
