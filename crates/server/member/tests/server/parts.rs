//! Members with every available part. One part differs from the defaults at a time.

use proto::etcdserverpb::MemberAddRequest;
use proto::etcdserverpb::cluster_client::ClusterClient;
use server::{Config, Error, Member, Parts};
use tonic::Code;

use crate::seat::{Seat, get, get_page, put, start, start_all, stop, stop_all, within};

/// The name of the parts that lose their data when the member stops.
const FORGETS: &str = "memory";

/// The flags that choose each part whose name passes the filter.
fn choices(wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let parts = Parts::compiled_in();
    let flags = |flag: &str, names: &mut dyn Iterator<Item = &str>| {
        let names = names.filter(|name| wanted(name));
        names.map(|name| format!("--{flag}={name}")).collect::<Vec<_>>()
    };
    [
        flags("raft-log", &mut parts.logs.names()),
        flags("backend", &mut parts.engines.names()),
        flags("peer-transport", &mut parts.transports.names()),
        flags("consensus", &mut parts.consensus.names()),
    ]
    .concat()
}

/// The transport that this flag chooses, or an empty text if it chooses another kind of part.
fn transport(choice: &str) -> &str {
    choice.strip_prefix("--peer-transport=").unwrap_or_default()
}

async fn refused(config: Config) -> String {
    let refused = Member::start(config).await.err().expect("it does not start");
    assert!(matches!(refused, Error::DataDir(_) | Error::Config(_)), "{refused}");
    refused.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_durable_part_keeps_its_data_across_a_restart() {
    for choice in choices(|name| name != FORGETS) {
        let seat = Seat::by("one", transport(&choice));
        let config = || seat.alone(&[&choice]);
        let member = start(config()).await;
        put(&seat, "a", "1").await;
        // A handle to the stopped member must not keep its files open.
        let former = member.handle().clone();
        stop(member).await;
        let member = start(config()).await;
        drop(former);
        assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]), "{choice}");
        put(&seat, "b", "2").await;
        // This is like killing the process.
        drop(member);
        let member = within("the end of the former one", again(&config)).await;
        assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]), "{choice}");
        assert_eq!(get(&seat, "b").await.as_deref(), Some(&b"2"[..]), "{choice}");
        stop(member).await;
    }
}

/// Starts a member again. Its addresses and files may still be in use for a moment.
pub(crate) async fn again(config: &impl Fn() -> Config) -> Member {
    loop {
        match Member::start(config()).await {
            Ok(member) => return member,
            Err(error) => {
                let is_in_use = matches!(error, Error::Listen { .. })
                    || error.to_string().ends_with("is in use by another process");
                assert!(is_in_use, "{error}");
                tokio::task::yield_now().await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_agree_with_any_parts() {
    for choice in choices(|name| name != "solo") {
        three_members_agree(&choice).await;
    }
}

async fn three_members_agree(choice: &str) {
    let seats = ["a", "b", "c"].map(|name| Seat::by(name, transport(choice)));
    let members = start_all(&seats, &[choice]).await;
    for (seat, key) in seats.iter().zip(["x", "y", "z"]) {
        put(seat, key, "v").await;
    }
    for seat in &seats {
        for key in ["x", "y", "z"] {
            assert_eq!(get(seat, key).await.as_deref(), Some(&b"v"[..]), "{choice}");
        }
    }
    check_figures(&seats[0], choice).await;
    stop_all(members).await;
}

/// Checks that the log, the engine and the transport of a member report their work.
async fn check_figures(seat: &Seat, choice: &str) {
    let page = get_page(&seat.client_url, "/metrics").await;
    let mut families =
        vec!["etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total"];
    if !choice.ends_with(FORGETS) {
        families.extend([
            "etcd_disk_wal_write_bytes_total",
            "etcd_disk_wal_fsync_duration_seconds_count",
            "etcdd_engine_",
        ]);
    }
    for family in families {
        let counts = |line: &str| line.starts_with(family) && !line.ends_with(" 0");
        assert!(page.lines().any(counts), "{choice}: {family} counts nothing");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_in_memory_lose_their_data_and_refuse_that_of_other_parts() {
    let both = ["--raft-log=memory", "--backend=memory"];
    let seat = Seat::new("one");
    for _ in 0..2 {
        let member = start(seat.alone(&both)).await;
        assert_eq!(get(&seat, "a").await, None);
        put(&seat, "a", "1").await;
        stop(member).await;
    }
    for (flag, why) in [
        ("--backend=memory", "of the backend is missing"),
        ("--raft-log=memory", "add it again with an empty data directory"),
    ] {
        let seat = Seat::new("one");
        let member = start(seat.alone(&[flag])).await;
        put(&seat, "a", "1").await;
        stop(member).await;
        let error = refused(seat.alone(&[flag])).await;
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_is_opened_by_what_wrote_it_alone() {
    let seat = Seat::new("one");
    let member = start(seat.alone(&[])).await;
    put(&seat, "a", "1").await;
    stop(member).await;
    for flag in ["--raft-log=memory", "--backend=memory"] {
        let error = refused(seat.alone(&[flag])).await;
        assert!(error.contains("was written with --raft-log=wal --backend=lsm"), "{error}");
    }
    let member = start(seat.alone(&["--backend=lsm"])).await;
    assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn solo_stays_alone() {
    let (seat, other) = (Seat::new("one"), Seat::new("two"));
    let solo = ["--consensus=solo"];
    let both = format!("{},{}", seat.listing(), other.listing());
    assert_eq!(
        refused(seat.config(&both, &solo)).await,
        "--consensus=solo supports a cluster size of at most 1, but --initial-cluster has 2 members"
    );
    let member = start(seat.alone(&solo)).await;
    put(&seat, "a", "1").await;
    let mut client = ClusterClient::new(seat.connect().await);
    for is_learner in [false, true] {
        let peer_urls = vec![other.peer_url.clone()];
        let add = MemberAddRequest { peer_urls, is_learner };
        let status =
            within("an answer", client.member_add(add)).await.expect_err("no member can be added");
        assert_eq!(
            (status.code(), status.message()),
            (Code::FailedPrecondition, "etcdserver: not capable")
        );
    }
    stop(member).await;
    // All consensus implementations use the same log, so each can continue after another.
    for consensus in ["--consensus=raft", "--consensus=solo"] {
        let member = start(seat.alone(&[consensus])).await;
        assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]));
        put(&seat, "b", "2").await;
        stop(member).await;
    }
}

/// This member and the others would commit different entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_several_does_not_go_on_as_solo() {
    let seats = ["a", "b"].map(Seat::new);
    let members = start_all(&seats, &[]).await;
    put(&seats[0], "a", "1").await;
    stop_all(members).await;
    // The log contains the members, so the flag has no effect.
    let config = seats[0].alone(&["--consensus=solo"]);
    let refused = Member::start(config).await.err().expect("it does not start");
    assert_eq!(
        refused.to_string(),
        "the cluster has 2 members, but the chosen consensus supports at most 1"
    );
}
