//! Tests that etcd's entries have the same effect as in etcd, and of what a member of a mixed
//! cluster may propose.

use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AuthStatusRequest, RangeRequest};
use units::{EntryKind, Index, NodeId, Time};

use super::{mixed, mixed_with_auth, seeded, set_etcd_version, txn, url, v2_request};
use crate::mixed::{Forbidden, read_store};
use crate::tables::AUTH_USERS;
use crate::tests::alarms::alarm_command;
use crate::tests::users::{put_command, user_add, with_user};
use crate::tests::v2::set;
use crate::tests::world::v2_command;
use crate::tests::world::{CONFIG, World, member, op, put, range, txn_of};
use crate::{
    Command, Config, Halt, Level, Member, MemberChange, Outcome, Refusal, TokenChange, Version,
    decode, downgrade_to, encode, read, v2,
};

fn auth_enable() -> Command {
    Command { auth_enable: Some(Default::default()), ..Command::default() }
}

fn learner(id: u64) -> MemberChange {
    MemberChange::Add(Member { is_learner: true, ..member(id, &url(id)) })
}

#[test]
fn commands_that_need_a_level_are_skipped_at_level_0_unless_the_cluster_is_mixed() {
    let mut etcdd_only = World::new();
    assert_eq!(etcdd_only.run(user_add("ann")), Err(Refusal::Unsupported));
    assert_eq!(etcdd_only.run_from_etcd(user_add("ann")), Ok(Outcome::Done));
    let mut open = mixed(6);
    assert_eq!(open.run(user_add("ann")), Ok(Outcome::Done));
    assert_eq!(open.run_from_etcd(downgrade_to(Some(Version::etcd(5)))), Ok(Outcome::Done));
    assert_eq!(open.published().downgrade, Some(Version::etcd(5)));
    let write = v2_command(&set("/k", "v"));
    assert_eq!(open.run(write.clone()), Err(Refusal::Unsupported));
    assert_eq!(open.run_from_etcd(write), Err(Refusal::Unsupported));
    // A command that was proposed just before the cluster was made mixed must not halt any
    // member.
    assert_eq!(mixed(4).run(auth_enable()), Err(Refusal::Unsupported));
}

#[test]
fn v2_requests_set_member_attributes_and_the_cluster_version() {
    let mut world = seeded(5);
    world.change(&MemberChange::Add(member(0xab, &url(1)))).unwrap();
    let json = r#"{"name":"one","clientURLs":["http://m1:2379"]}"#;
    let applied = world.apply_bytes(v2_request("PUT", "/0/members/ab/attributes", json)).unwrap();
    assert_eq!(applied.completions[0].request, 9);
    let listed = &applied.published.members.current[&NodeId(0xab)];
    assert_eq!((&*listed.name, &*listed.client_urls[0]), ("one", "http://m1:2379"));
    world.apply_bytes(v2_request("PUT", "/0/version", "3.5.0")).unwrap();
    assert_eq!(world.published().cluster_version, Some(Version::etcd(5)));
    let before = read::hash_all(world.published());
    for (method, path) in [("QGET", "/1/k"), ("SYNC", ""), ("DELETE", "/1/k")] {
        world.apply_bytes(v2_request(method, path, "")).unwrap();
    }
    let auth_status = Some(AuthStatusRequest {});
    assert_eq!(world.run(Command { auth_status, ..Command::default() }), Ok(Outcome::Done));
    assert_eq!(read::hash_all(world.published()), before);
    assert_eq!(world.published().applied.index, Index(7));
}

#[test]
fn a_member_goes_out_of_service_at_an_entry_that_it_cannot_apply_as_etcd_does() {
    let mut plain = Command::default();
    let request = plain.auth_user_add.get_or_insert_default();
    request.name = "ann".into();
    request.password = "secret".repeat(13);
    let entries = [
        v2_request("PUT", "/0/other", "secret"),
        v2_request("POST", &["/1", &"/a".repeat(v2::DEPTH_MAX)].concat(), "secret"),
        v2_request("PUT", "/0/version", "3.7.0+7"),
        v2_request("PUT", "/0/members/1/attributes", "{"),
        plain.encode_to_vec(),
        auth_enable().encode_to_vec(),
        // A role whose name is not UTF-8, and bytes that are not a protobuf message.
        b"\x82\x4b\x03\x0a\x01\xff".to_vec(),
        b"\xff".to_vec(),
    ];
    for data in entries {
        let mut world = mixed(4);
        assert!(!world.published().admits_proposal(&data.clone().into()));
        // The conversion of a data directory uses `apply`, which halts before the entry.
        let entry = mixed(4).entry(EntryKind::Normal, data.clone());
        let halt = mixed(4).machine.apply(Time::ZERO, &[entry]).unwrap_err();
        assert!(matches!(halt, Halt::Incompatible { index: Index(2), .. }), "{halt}");

        world.apply_bytes(data).unwrap();
        assert!(world.apply(put_command(put("a", "1"))).completions.is_empty());
        world.change(&MemberChange::Add(member(7, "http://seven"))).unwrap();
        let world = world.restart(usize::MAX);
        let reason = world.published().out_of_service().unwrap();
        assert!(reason.index == Index(2) && !reason.why.contains("secret"), "{reason}");
        assert!(world.keys().is_empty() && world.published().members.current.len() == 1);
    }
    let sync = Bytes::from(v2_request("SYNC", "", ""));
    assert!(mixed(4).published().admits_proposal(&sync));
    assert!(!World::new().published().admits_proposal(&sync));
}

#[test]
fn a_plaintext_password_gets_the_same_hash_on_each_member() {
    let mut add = Command::default();
    let mut change = Command::default();
    let request = add.auth_user_add.get_or_insert_default();
    request.name = "ann".into();
    request.password = "secret".into();
    change.auth_user_change_password.get_or_insert_default().name = "ann".into();
    let mut one = mixed(4);
    let mut other = mixed(4);
    for (command, password, revision) in [(add, "secret", 2), (change, "", 3)] {
        assert!(one.published().admits_proposal(&command.encode_to_vec().into()));
        for world in [&mut one, &mut other] {
            assert_eq!(world.run_from_etcd(command.clone()), Ok(Outcome::Done));
        }
        assert_eq!(read::hash_all(one.published()), read::hash_all(other.published()));
        assert_eq!(one.published().auth.revision(), revision);
        let record = one.published().snapshot.view().get(AUTH_USERS, b"ann").unwrap().unwrap();
        let hash = proto::authpb::User::decode(record).unwrap().password;
        assert!(bcrypt::verify(password, str::from_utf8(&hash).unwrap()).unwrap());
    }
}

#[test]
fn a_failed_top_level_range_aborts_a_transaction_only_from_etcd_3_7() {
    let future = || op(RangeRequest { revision: 99, ..range("a", "") });
    for minor in 4..=7 {
        let mut world = mixed(minor);
        let nested = txn(txn_of([op(put("a", "1")), op(txn_of([future()]))]));
        assert_eq!(world.run(nested), Err(Refusal::Future));
        let result = world.run(txn(txn_of([op(put("a", "1")), future()])));
        let expected = if minor < 7 { (Ok(Outcome::Done), 2) } else { (Err(Refusal::Future), 1) };
        assert_eq!((result, world.revision()), expected);
        let valid = world.txn(txn_of([op(put("b", "1")), op(range("b", ""))])).unwrap();
        assert_eq!(valid.responses.len(), 2);
    }
    let denied = Refusal::Auth(auth::AuthRefusal::Denied);
    for minor in 5..=7 {
        let mut world = mixed_with_auth(minor);
        let reading = |key| txn(txn_of([op(put(key, "1")), op(range("a", ""))]));
        assert_eq!(world.run(world.as_user("ann", reading("z"))), Err(denied));
        let expected = if minor < 7 { Ok(Outcome::Done) } else { Err(denied) };
        assert_eq!(world.run(world.as_user("ann", reading("a"))), expected);
        assert_eq!(world.get("a").is_some(), minor < 7);
    }
    // An etcdd-only cluster keeps its rules after a downgrade of the cluster version.
    let mut world = World::new();
    world.raise_level(Level::NEWEST);
    world.run(set_etcd_version(6)).unwrap();
    assert_eq!(world.run(txn(txn_of([op(put("a", "1")), future()]))), Err(Refusal::Future));
}

#[test]
fn versions_before_3_6_allow_one_learner() {
    for minor in 4..=7 {
        let mut world = World::with(Config { learners_max: 3, ..CONFIG });
        world.run(set_etcd_version(minor)).unwrap();
        world.change(&learner(1)).unwrap();
        let expected = if minor < 6 { Err(Refusal::TooManyLearners) } else { Ok(()) };
        assert_eq!(world.change(&learner(2)), expected);
    }
}

#[test]
fn a_login_returns_a_token_with_the_previous_index_and_accepts_both_indexes() {
    let mut world = mixed_with_auth(5);
    let mut log_in = Command::default();
    let request = log_in.authenticate.get_or_insert_default();
    request.name = "ann".into();
    request.simple_token = "abc".into();
    let mut applied = world.apply_from_etcd(log_in).unwrap();
    let granted = |token: &str| TokenChange::Granted { user: "ann".into(), token: token.into() };
    assert_eq!(applied.token_changes, [granted("abc.9"), granted("abc.8")]);
    let result = applied.completions.remove(0).result;
    assert!(matches!(result, Ok(Outcome::Authenticate(response)) if response.token == "abc.8"));
}

#[test]
fn a_member_that_replays_old_versions_keeps_its_open_version_and_gets_the_same_state() {
    let mut joiner = seeded(5);
    let mut unseeded = World::new();
    for (minor, reported) in [(4, 5), (5, 5), (6, 6)] {
        for world in [&mut joiner, &mut unseeded] {
            world.run_from_etcd(set_etcd_version(minor)).unwrap();
            world.run_from_etcd(user_add(&minor.to_string())).unwrap();
        }
        assert_eq!(joiner.published().mixed_version(), Some(Version::etcd(reported)));
        assert_eq!(joiner.published().agreed(&[None]), None);
        assert_eq!(read::hash_all(joiner.published()), read::hash_all(unseeded.published()));
    }
    assert_eq!(unseeded.published().mixed_version(), None);
    let mut joiner = joiner.restart(0);
    assert_eq!(joiner.published().mixed_version(), Some(Version::etcd(6)));
    joiner.raise_level(Level(1));
    assert_eq!(joiner.restart(usize::MAX).published().mixed_version(), None);
}

#[test]
fn a_mixed_cluster_forbids_proposals_that_etcd_cannot_apply() {
    let etcdd_only = World::new();
    let mut oldest = mixed(4);
    let newer = mixed(5);
    let cases = [
        (v2_command(&set("/k", "v")), Forbidden::V2Api, true),
        (downgrade_to(None), Forbidden::Downgrade, true),
        (set_etcd_version(4), Forbidden::ClusterVersion, true),
        (auth_enable(), Forbidden::Authentication, false),
        (alarm_command(AlarmAction::Activate, 1, 9), Forbidden::AlarmType, true),
        (alarm_command(AlarmAction::Activate, 1, 0), Forbidden::AlarmType, false),
        (user_add("ann"), Forbidden::Password, false),
    ];
    for (command, why, is_forbidden_on_3_5) in cases {
        assert!(why.to_string().contains("etcdctl migrate finish"));
        assert_eq!(etcdd_only.published().forbids(&command), None);
        assert_eq!(newer.published().forbids(&command).is_some(), is_forbidden_on_3_5);
        assert_eq!(oldest.published().forbids(&command), Some(why));
    }
    assert_eq!(oldest.published().forbids(&put_command(put("a", "1"))), None);
    assert!(!oldest.published().admits_proposal(&encode(&user_add("ann"))));
    for (text, is_usable) in [("quic://m:1", false), ("unix:///m", false), ("unix://m:1", true)] {
        let change = MemberChange::Add(member(2, text));
        assert_eq!(oldest.published().forbids_change(&change).is_none(), is_usable);
        assert_eq!(etcdd_only.published().forbids_change(&change), None);
    }
    oldest.change(&learner(1)).unwrap();
    let update = MemberChange::Update { id: NodeId(1), peer_urls: alloc::vec![url(2)] };
    assert_eq!(oldest.published().forbids_change(&update), Some(Forbidden::LearnerUpdate));
}

#[test]
fn commands_are_encoded_for_the_clusters_etcd_version() {
    let etcdd_only = World::new();
    let mut oldest = mixed(4);
    let newer = mixed(5);
    let add = user_add("ann");
    assert_eq!(etcdd_only.published().encode(&add), encode(&add));
    assert_eq!(newer.published().level_for(&add), Ok(Ok(Level::FIRST)));
    let decoded = Command::decode(newer.published().encode(&add)).unwrap();
    assert!(decoded.header.is_some() && decoded.auth_user_add.is_some());

    let expiry = Command { lease_revoke: Some(Default::default()), ..Command::default() };
    let expiry = decode(newer.published().encode(&with_user("root", 0, expiry))).unwrap();
    assert_eq!(expiry.header.unwrap().auth_revision, u64::MAX);

    let mut publish = with_user("", 0, Command::default());
    let set = publish.cluster_member_attr_set.get_or_insert_default();
    set.member_id = 0xab;
    set.member_attributes.get_or_insert_default().name = "one".into();
    assert_eq!(newer.published().encode(&publish), encode(&publish));
    let data = oldest.published().encode(&publish);
    assert!(decode(data.clone()).is_err() && oldest.published().admits_proposal(&data));
    oldest.change(&MemberChange::Add(member(0xab, &url(1)))).unwrap();
    let applied = oldest.apply_bytes(data.to_vec()).unwrap();
    assert_eq!(applied.completions[0].request, 7);
    assert_eq!(applied.published.members.current[&NodeId(0xab)].name, "one");
}

#[test]
fn an_admitted_proposal_never_halts_a_member() {
    let mut world = mixed(4);
    let mut random = Rng::with_seed(1);
    let samples = [
        v2_request("PUT", "/0/members/ab/attributes", r#"{"name":"one"}"#),
        v2_request("PUT", "/0/version", "3.4.0"),
        v2_request("POST", "/1/queue", "job"),
        user_add("ann").encode_to_vec(),
    ];
    for _ in 0..3000 {
        let mut data: Vec<u8> = samples[random.usize(..samples.len())].clone();
        let at = random.usize(..data.len());
        data[at] = random.u8(..);
        assert_eq!(read_store(&data), None);
        if world.published().admits_proposal(&data.clone().into()) {
            world.apply_bytes(data).unwrap();
        }
    }
}
