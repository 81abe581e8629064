use std::sync::{Arc, Mutex};
use std::time::Duration;

use backend::{Backend, MemBackend, MemDisk};
use proto::etcdserverpb::PutRequest;
use state::{Command, LeaseConfig, Level, Member, Published};
use transport::CallError;
use units::{Entry, EntryKind, Index, Term, Time};

use super::*;
use crate::disks::content::Export;
use crate::upkeep::repair::delivery::Mailbox;
use crate::upkeep::repair::{DONE, Delivery, Step};

const CONFIG: state::Config = state::Config {
    node: NodeId(1),
    lease: LeaseConfig {
        ttl_min_s: 1,
        election_timeout: Duration::ZERO,
        retry: Duration::ZERO,
        checkpoint_every: None,
    },
    quota_bytes: None,
    learners_max: 0,
    store_checkpoints: false,
    retention: None,
    level: Level::NEWEST,
};

fn engine() -> Arc<dyn Backend> {
    Arc::new(MemBackend::open(&MemDisk::new()).unwrap())
}

/// The state of five voters with one key.
fn state_with(value: &'static str) -> Arc<Published> {
    let member = |id| Member {
        id,
        peer_urls: vec![format!("http://m{id}:2380")],
        is_learner: false,
        name: String::new(),
        client_urls: Vec::new(),
    };
    let mut entries = state::bootstrap(&[1, 2, 3, 4, 5].map(member));
    let put = Some(PutRequest { key: "key".into(), value: value.into(), ..Default::default() });
    let data = state::encode(&Command { put, ..Command::default() });
    entries.push(Entry { kind: EntryKind::Normal, term: Term(1), index: Index(6), data });
    Machine::open(engine(), CONFIG).unwrap().apply(Time::ZERO, &entries).unwrap().published
}

/// The members from 2 on. Each reports the digest for its value, and all send the same content.
struct Voters {
    values: Vec<&'static str>,
    content: Mutex<Export>,
    /// The step by which their version sends a chunk.
    sends_by: Action,
    mailbox: Mailbox,
}

impl Calls for Voters {
    async fn send(&self, to: NodeId, step: Step) -> Result<Bytes, CallError> {
        let chunk = || self.content.lock().unwrap().chunk().unwrap().unwrap_or_default();
        let answer = match (self.values[usize::try_from(to.0).unwrap() - 2], step.action()) {
            ("down", _) => return Err(CallError::Unreachable),
            (value, Action::Digest) => Answer::Digest(Digest::of(&state_with(value)).unwrap()),
            (_, action @ (Action::Chunk | Action::Push)) if action != self.sends_by => {
                return Err(CallError::NoAnswer);
            }
            (_, Action::Chunk) => Answer::Chunk(chunk()),
            (_, Action::Push) => {
                let stray = Delivery { repair: step.repair + 1, chunk: "stray".into() };
                assert_ne!(self.mailbox.receive(stray), DONE);
                self.mailbox.receive(Delivery { repair: step.repair, chunk: chunk() })
            }
            _ => DONE,
        };
        Ok(answer.into_wire())
    }

    fn mailbox(&self) -> &Mailbox {
        &self.mailbox
    }
}

/// Fetches a copy with the value `a` for member 1, on a disk with so much room.
async fn fetch(
    values: &[&'static str],
    room: u64,
    sends_by: Action,
) -> Result<Machine, Unrepaired> {
    let content = Mutex::new(Export::new(Box::new(state::Export::new(&state_with("a")))));
    let calls = &Voters { values: values.to_vec(), content, sends_by, mailbox: Mailbox::default() };
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("copy");
    let scratch = &Scratch { directory, open: Arc::new(|_| Ok(engine())) };
    let destination = Destination { scratch, config: CONFIG, has_room: &|bytes| bytes < room };
    let voters: Vec<NodeId> = (1..).map(NodeId).take(values.len() + 1).collect();
    Attempt { calls, member: NodeId(1), id: 0 }.fetch(&voters, &destination).await
}

#[tokio::test]
async fn a_majority_outvotes_members_that_differ_or_are_down() {
    for values in [["b", "a", "a", "a"], ["a", "down", "a", "a"]] {
        let copy = fetch(&values, u64::MAX, Action::Push).await.unwrap();
        assert_eq!(Digest::of(copy.published()), Digest::of(&state_with("a")));
    }
}

#[tokio::test]
async fn older_voters_answer_with_the_chunks() {
    let copy = fetch(&["a"; 4], u64::MAX, Action::Chunk).await.unwrap();
    assert_eq!(Digest::of(copy.published()), Digest::of(&state_with("a")));
}

#[tokio::test]
async fn a_copy_needs_a_majority_its_hash_its_voters_and_room() {
    for (values, room, reason) in [
        (&["a", "a", "b", "down"][..], u64::MAX, "no majority"),
        (&["a"], u64::MAX, "no majority"),
        (&[], u64::MAX, "no majority"),
        (&["b", "b", "b", "a"], u64::MAX, "the copy from member 2 has hash"),
        (&["a", "a"], u64::MAX, "other voters"),
        (&["a", "a", "a", "a"], 10, "no room"),
    ] {
        let Unrepaired(why) = fetch(values, room, Action::Push).await.unwrap_err();
        assert!(why.contains(reason), "{values:?}: {why}");
    }
}
