//! Starting and stopping members, and forming clusters.

use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::{MemberAddRequest, MemberListRequest};
use server::{Error, Member};

use crate::seat::{
    Seat, across_elections, get, listing, names, put, start, start_all, stop, stop_all,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_keeps_its_data_across_a_restart() {
    let seat = Seat::new("one");
    let config = || seat.alone(&[]);
    let member = start(config()).await;
    put(&seat, "a", "1").await;
    let second = Member::start(config()).await.err().expect("the addresses are in use");
    assert!(matches!(second, Error::Listen { .. }), "{second}");
    stop(member).await;
    let member = start(config()).await;
    assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_has_one_user() {
    let (seat, elsewhere) = (Seat::new("one"), Seat::new("one"));
    let member = start(seat.alone(&[])).await;
    let mut config = elsewhere.alone(&[]);
    config.data_dir = seat.folder.path().join("data");
    let second = Member::start(config).await.err().expect("it is in use");
    assert!(second.to_string().ends_with("is in use by another process"), "{second}");
    put(&seat, "a", "1").await;
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_directory_of_etcd_is_left_alone() {
    let seat = Seat::new("one");
    let config = seat.alone(&[]);
    let snap = config.data_dir.join("member/snap");
    std::fs::create_dir_all(&snap).expect("it can be made");
    std::fs::write(snap.join("db"), "an etcd's").expect("it can be written");
    let refused = Member::start(config.clone()).await.err().expect("the data is a genuine etcd's");
    assert!(matches!(refused, Error::DataDir(_)), "{refused}");
    assert_eq!(names(&config.data_dir.join("member")), ["snap"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_its_cluster_refuses_leaves_nothing_behind() {
    let (seat, other) = (Seat::new("one"), Seat::new("two"));
    let unnamed = seat.config(&other.listing(), &[]);
    let both = format!("{},{}", seat.listing(), other.listing());
    let joining = seat.config(&both, &["--initial-cluster-state=existing"]);
    let member = start(other.alone(&[])).await;
    for (config, why) in
        [(unnamed, "couldn't find local name"), (joining.clone(), "member count is unequal")]
    {
        let refused = Member::start(config).await.err().expect("it is refused");
        assert!(refused.to_string().contains(why), "{refused}");
        assert_eq!(names(seat.folder.path()), [""; 0], "{why}");
    }
    stop(member).await;
    let refused = Member::start(joining).await.err().expect("no member answers");
    assert!(refused.to_string().contains("cannot fetch cluster info"), "{refused}");
    assert_eq!(names(seat.folder.path()), [""; 0]);
}

/// Without its log, a member does not know its votes, so it must not create a new log. This also
/// holds if the log is only in another directory.
#[tokio::test(flavor = "multi_thread")]
async fn an_engine_whose_log_is_gone_is_not_started_with_a_new_one() {
    let seat = Seat::new("one");
    let elsewhere = seat.folder.path().join("elsewhere");
    let flag = format!("--wal-dir={}", elsewhere.display());
    let member = start(seat.alone(&[&flag])).await;
    put(&seat, "a", "1").await;
    stop(member).await;

    let forgetful = seat.alone(&[]);
    let log = forgetful.data_dir.join("member/wal");
    let refused = Member::start(forgetful).await.err().expect("its log is not there");
    let expected = format!(
        "the raft log in {} is missing, although this member has stored data up to index ",
        log.display()
    );
    assert!(refused.to_string().starts_with(&expected), "{refused}");
    assert!(!refused.to_string().contains("  "), "{refused}");
    assert!(!log.exists(), "no stray log");

    let member = start(seat.alone(&[&flag])).await;
    assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_are_one_cluster_and_a_fourth_can_join() {
    let seats = ["a", "b", "c"].map(Seat::new);
    let cluster = listing(&seats);
    // With this check, members could only be changed after all had been connected for a while.
    let mut members = start_all(&seats, &["--strict-reconfig-check=false"]).await;
    put(&seats[0], "k", "v").await;

    let joining = Seat::new("d");
    let mut client = ClusterClient::new(seats[0].connect().await);
    let peer_urls = vec![joining.peer_url.clone()];
    let add = MemberAddRequest { peer_urls, is_learner: false };
    across_elections(async || match client.member_add(add.clone()).await {
        // An attempt that has failed can have added the member.
        Err(status) if status.message() == "etcdserver: Peer URLs already exists" => Ok(()),
        added => added.map(|added| assert_eq!(added.into_inner().members.len(), 4)),
    })
    .await;
    // After these reads, each member that the new one can ask has applied the change.
    for seat in &seats {
        assert_eq!(get(seat, "k").await.as_deref(), Some(&b"v"[..]));
    }
    let cluster = format!("{cluster},{}", joining.listing());
    let config = joining.config(&cluster, &["--initial-cluster-state=existing"]);
    members.push(start(config).await);
    assert_eq!(get(&joining, "k").await.as_deref(), Some(&b"v"[..]));
    let mut client = ClusterClient::new(joining.connect().await);
    let list = MemberListRequest { linearizable: true };
    let listed = across_elections(async || client.member_list(list).await).await;
    let listed = listed.into_inner().members;
    assert!(listed.iter().all(|member| !member.name.is_empty()), "{listed:?}");

    // One member is killed, and the others continue.
    drop(members.remove(0));
    put(&seats[1], "k", "w").await;
    assert_eq!(get(&joining, "k").await.as_deref(), Some(&b"w"[..]));
    stop_all(members).await;
}
