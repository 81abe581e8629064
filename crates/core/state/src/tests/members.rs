//! Tests of membership changes, and of which ones are refused.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use prost::Message;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use proto::raftpb;
use units::{ConfChangeKind, EntryKind, Index, NodeId, Term};

use super::world::{VERSION, World, bytes, member};
use crate::{Command, Member, MemberChange, Refusal, bootstrap};

fn add(id: u64, url: &str) -> MemberChange {
    MemberChange::Add(member(id, url))
}

fn learner(id: u64, url: &str) -> MemberChange {
    MemberChange::Add(Member { is_learner: true, ..member(id, url) })
}

fn remove(id: u64) -> MemberChange {
    MemberChange::Remove { id: NodeId(id) }
}

fn promote(id: u64) -> MemberChange {
    MemberChange::Promote { id: NodeId(id) }
}

fn update(id: u64, url: &str) -> MemberChange {
    MemberChange::Update { id: NodeId(id), peer_urls: vec![url.into()] }
}

fn voters_and_learners(world: &World) -> (Vec<u64>, Vec<u64>) {
    let state = &world.published().conf_state;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    (ids(&state.voters), ids(&state.learners))
}

#[test]
fn invalid_membership_changes_are_refused_at_apply_time() {
    let mut world = World::new();
    assert_eq!(world.change(&add(1, "a")), Ok(()));
    assert_eq!(world.change(&add(1, "z")), Err(Refusal::MemberExists));
    assert_eq!(world.change(&add(2, "a")), Err(Refusal::PeerUrlExists));
    assert_eq!(world.change(&learner(2, "b")), Ok(()));
    assert_eq!(world.change(&learner(3, "c")), Err(Refusal::TooManyLearners));
    assert_eq!(world.change(&promote(1)), Err(Refusal::MemberNotLearner));
    assert_eq!(world.change(&promote(9)), Err(Refusal::MemberNotFound));
    assert_eq!(world.change(&remove(9)), Err(Refusal::MemberNotFound));
    assert_eq!(world.change(&update(9, "x")), Err(Refusal::MemberNotFound));
    for without_id in [promote(0), remove(0), update(0, "x")] {
        assert_eq!(world.change(&without_id), Err(Refusal::MemberNotFound));
    }
    assert_eq!(world.change(&update(2, "a")), Err(Refusal::PeerUrlExists));
    assert_eq!(world.change(&update(2, "b")), Ok(()), "a member may keep its URL");
    assert_eq!(voters_and_learners(&world), (vec![1], vec![2]));
    assert_eq!(world.change(&promote(2)), Ok(()));
    assert_eq!(voters_and_learners(&world), (vec![1, 2], vec![]));
    assert_eq!(world.change(&remove(2)), Ok(()));
    assert_eq!(world.change(&add(2, "new")), Err(Refusal::MemberNotFound), "ids are not reused");
    assert_eq!(world.change(&remove(2)), Err(Refusal::MemberNotFound));
    assert_eq!(voters_and_learners(&world), (vec![1], vec![]));
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut world = World::new();
    world.change(&add(1, "a")).expect("it is new");
    world.change(&learner(2, "b")).expect("it is new");
    assert_eq!(world.change(&remove(1)), Err(Refusal::LastVoter));
    assert_eq!(world.change(&remove(2)), Ok(()), "a learner can be removed");
    assert_eq!(voters_and_learners(&world), (vec![1], vec![]));
}

#[test]
fn updating_peer_urls_does_not_promote_a_learner() {
    let mut world = World::new();
    world.change(&add(1, "a")).expect("it is new");
    world.change(&learner(2, "b")).expect("it is new");
    world.change(&update(2, "c")).expect("it is there");
    let member = &world.published().members.current[&NodeId(2)];
    assert_eq!((member.is_learner, &member.peer_urls[..]), (true, &[String::from("c")][..]));
    world.change(&promote(2)).expect("it is a learner");
    assert_eq!(world.published().members.voters(), 2);
}

#[test]
fn refused_and_empty_entries_advance_the_applied_position() {
    let mut world = World::new();
    world.change(&add(1, "a")).expect("it is new");
    world.change(&add(1, "a")).expect_err("it is there");
    let empty = world.entry(EntryKind::Normal, vec![]);
    world.machine.apply(world.now, &[empty]).expect("no faults");
    world.run(Command::default()).expect_err("it is nothing");
    let joint = world.entry(EntryKind::ConfChangeV2, vec![]);
    let applied = world.machine.apply(world.now, &[joint]).expect("no faults");
    assert_eq!(applied.conf_changes, [(Index(5), false)]);
    let world = world.restart(usize::MAX);
    assert_eq!(world.published().applied.index, Index(5));
    assert_eq!(world.published().applied.term, Term(1));
}

#[test]
fn members_and_their_attributes_survive_a_restart() {
    let mut world = World::new();
    world.change(&add(u64::MAX, "http://a:2380")).expect("it is new");
    world.change(&learner(7, "http://b:2380")).expect("it is new");
    world.change(&add(8, "http://c:2380")).expect("it is new");
    world.change(&remove(8)).expect("it is there");
    let attributes = |id| {
        let name = "first \"one\"".into();
        let client_urls = vec!["http://a:2379".into()];
        let member_attributes = Some(Attributes { name, client_urls });
        let request = ClusterMemberAttrSetRequest { member_id: id, member_attributes };
        Command { cluster_member_attr_set: Some(request), ..Command::default() }
    };
    world.run(attributes(u64::MAX)).expect("it is there");
    world.run(attributes(8)).expect("attributes of a removed member are ignored");
    let cluster_version_set = Some(ClusterVersionSetRequest { ver: "3.7.0".into() });
    world.run(Command { cluster_version_set, ..Command::default() }).expect("it is one");
    let before = world.published().clone();
    let world = world.restart(usize::MAX);
    let after = world.published();
    assert_eq!(after.members, before.members);
    assert_eq!(after.conf_state, before.conf_state);
    assert_eq!((before.cluster_version, after.cluster_version), (Some(VERSION), Some(VERSION)));
    let first = &after.members.current[&NodeId(u64::MAX)];
    assert_eq!((&first.name[..], first.client_urls.len()), ("first \"one\"", 1));
    assert_eq!(after.members.current.len(), 2);
    assert!(after.members.removed.contains(&NodeId(8)));
}

#[test]
fn conf_change_contexts_match_etcds_json() {
    use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode, UpdateNode};
    let learner_json = r#"{"id":3,"peerURLs":["http://a"],"isLearner":true,"isPromote":false}"#;
    for (change, kind, json) in [
        (add(3, "http://a"), AddNode, r#"{"id":3,"peerURLs":["http://a"],"isPromote":false}"#),
        (learner(3, "http://a"), AddLearnerNode, learner_json),
        (promote(3), AddNode, r#"{"id":3,"peerURLs":[],"isPromote":true}"#),
        (update(3, "http://b"), UpdateNode, r#"{"id":3,"peerURLs":["http://b"]}"#),
    ] {
        let written = change.to_conf_change(1);
        assert_eq!((written.kind, written.context), (kind, bytes(json)), "{change:?}");
    }
    assert_eq!(remove(3).to_conf_change(1).kind, RemoveNode);
}

#[test]
fn conf_change_contexts_written_by_etcd_are_parsed() {
    let read = |kind: i32, json: &str| {
        let change = raftpb::ConfChange {
            id: Some(1),
            r#type: Some(kind),
            node_id: Some(12_345_678_901_234_567_890),
            context: Some(json.as_bytes().to_vec().into()),
        };
        MemberChange::read(&change)
    };
    let id = 12_345_678_901_234_567_890;
    let plain = r#"{"id":12345678901234567890,"peerURLs":["http://a"],"name":"n"}"#;
    let expected = Member { name: "n".into(), ..member(id, "http://a") };
    assert_eq!(read(0, plain), Ok(MemberChange::Add(expected.clone())));
    let as_learner = Member { is_learner: true, ..expected };
    assert_eq!(read(3, plain), Ok(MemberChange::Add(as_learner)));
    let nulls = r#"{"id":12345678901234567890,"peerURLs":null,"clientURLs":null,"isPromote":true}"#;
    assert_eq!(read(0, nulls), Ok(MemberChange::Promote { id: NodeId(id) }));
    let other = r#"{"id":5,"peerURLs":["http://a"]}"#;
    assert_eq!(read(0, other), Err(Refusal::Unsupported), "the context is of another member");
    assert_eq!(read(0, "{"), Err(Refusal::Unsupported));
    assert_eq!(read(9, plain), Err(Refusal::Unsupported));
    assert_eq!(read(1, ""), Ok(MemberChange::Remove { id: NodeId(id) }));
}

#[test]
fn the_bootstrap_entries_add_members_in_id_order() {
    let initial_members = [member(9, "http://c"), member(3, "http://a"), member(5, "http://b")];
    let entries = bootstrap(&initial_members);
    let nodes: Vec<_> = entries
        .iter()
        .map(|entry| raftpb::ConfChange::decode(entry.data.clone()).expect("it is one").node_id())
        .collect();
    assert_eq!(nodes, [3, 5, 9]);
    assert_eq!(entries.iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(entries.iter().all(|entry| entry.term == Term(1)));
    let mut world = World::new();
    let applied = world.machine.apply(world.now, &entries).expect("no faults");
    assert!(applied.completions.is_empty(), "entries without a request id have no completion");
    assert_eq!(applied.conf_changes.iter().filter(|(_, took_effect)| *took_effect).count(), 3);
    assert_eq!(voters_and_learners(&world), (vec![3, 5, 9], vec![]));
}
