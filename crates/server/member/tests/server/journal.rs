//! Tests of `--consensus=journal`. The tests plug in an in-memory journal, as an embedding
//! application would.

use std::fs;
use std::sync::Arc;

use ::journal::{Batch, Fence, Journal, Shared};
use bytes::Bytes;
use server::{Assembly, Error, JournalConnector, JournalLocation, JournalPart, Member};

use crate::test_node::{TestNode, get, put, stop, within};

#[derive(Default)]
struct InMemoryJournal(Shared);

impl JournalPart for InMemoryJournal {
    fn connector(&self, location: &JournalLocation) -> Result<JournalConnector, String> {
        let shared = self.0.clone();
        Ok(JournalConnector::new(location.cluster.clone(), move || Box::new(shared.clone())))
    }
}

async fn start(
    node: &TestNode,
    journal: &Arc<InMemoryJournal>,
    extra_flags: &[&str],
) -> Result<Member, Error> {
    let flags = ["--consensus=journal", "--journal=own://", "--journal-cluster=a"];
    let assembly = Assembly::usual().with_journal("own", Arc::<InMemoryJournal>::clone(journal));
    within("the member", assembly.start(node.solo_config(&[&flags[..], extra_flags].concat())))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_member_has_its_keys_and_a_new_id_even_after_a_wipe() {
    let node = TestNode::new("one");
    let journal = Arc::default();
    let member = start(&node, &journal, &[]).await.expect("it creates the cluster");
    let first = member.host().identity();
    put(&node, "a", "1").await;
    stop(member).await;
    for is_wiped in [false, true] {
        if is_wiped {
            fs::remove_dir_all(node.solo_config(&[]).storage.data_dir).expect("it is there");
        }
        let member = start(&node, &journal, &[]).await.expect("it finds the cluster");
        let identity = member.host().identity();
        assert!(identity.cluster == first.cluster && identity.node != first.node);
        assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]));
        stop(member).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_data_does_not_create_its_cluster_again() {
    let node = TestNode::new("one");
    let empty = Arc::default();
    let failure = start(&node, &empty, &["--initial-cluster-state=existing"]).await.err();
    assert!(failure.is_some_and(|error| error.to_string().contains("does not create it")));
    stop(start(&node, &Arc::default(), &[]).await.expect("it creates the cluster")).await;
    let text = start(&node, &empty, &[]).await.err().expect("the cluster is missing").to_string();
    assert!(text.contains("the journal has lost the cluster"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_after_a_reload_from_the_journal_schedules_no_second_repair() {
    for is_repair in [false, true] {
        let node = TestNode::new("one");
        let journal = Arc::<InMemoryJournal>::default();
        stop(start(&node, &journal, &[]).await.expect("it creates the cluster")).await;
        append_malformed_entry(journal.0.clone());
        let repair = node.solo_config(&[]).storage.data_dir.join("member/repair");
        if is_repair {
            fs::create_dir_all(&repair).expect("the disk is writable");
            fs::write(repair.join("damaged"), "an earlier start").expect("the disk is writable");
        }
        let error = start(&node, &journal, &[]).await.err().expect("the entry is malformed");
        assert!(error.to_string().contains("log entry"), "{error}");
        assert_eq!(repair.join("former").exists(), is_repair);
        assert_eq!(repair.join("damaged").exists(), !is_repair);
    }
}

/// Starts a new term for the last leader, and appends an entry that is not a valid command.
fn append_malformed_entry(mut journal: Shared) {
    // Retry, because the stopped member's last journal write can still be in flight.
    let (head, leader) = loop {
        let current = journal.head().expect("the journal works").expect("the cluster exists");
        let leader = current.leader.expect("the journal records a leader");
        if let Ok(head) = journal.acquire(&current, current.term.next(), leader) {
            break (head, leader);
        }
    };
    let mut batch = Batch::opening(head.term, head.last);
    batch.entries[0].data = Bytes::from_static(b"\xff");
    let fence = Fence { cluster: head.cluster, term: head.term, leader };
    journal.append(fence, &batch).expect("no member runs");
}
