//! Tests of how flags choose a member's components: the Raft log, storage engine, transport and
//! consensus implementation.

use std::sync::Arc;

use super::{ConsensusPart, Parts};
use crate::Config;

fn choice_error(parts: &Parts, flags: &[&str]) -> String {
    let config = Config::from_flags(flags.iter().copied()).expect("the flags are valid");
    match parts.choose(&config) {
        Ok(_) => panic!("{flags:?} should be rejected"),
        Err(error) => error.to_string(),
    }
}

/// A custom consensus component that supports at most two members.
struct PairConsensus;

impl ConsensusPart for PairConsensus {
    fn make(
        &self,
        _now: units::Time,
        _config: consensus::Config,
        _start: consensus::Start,
    ) -> Box<dyn consensus::Consensus> {
        unreachable!("no test starts it")
    }

    fn members_max(&self) -> Option<usize> {
        Some(2)
    }
}

#[test]
fn the_first_component_is_the_default() {
    let parts = Parts::compiled_in();
    let chosen = |flags: &[&str]| {
        let config = Config::from_flags(flags.iter().copied()).expect("the flags are valid");
        let chosen = parts.choose(&config).expect("the parts are available");
        (chosen.stores.names.log, chosen.stores.names.engine)
    };
    let defaults = ("wal".to_owned(), "lsm".to_owned());
    assert_eq!(chosen(&[]), defaults);
    assert_eq!(chosen(&["--backend=lsm", "--raft-log", "wal", "--consensus=raft"]), defaults);
}

#[test]
fn the_error_for_a_missing_component_names_its_feature() {
    let mut parts = Parts::compiled_in();
    for name in ["fjall", "redb", "rocksdb", "sled", "memory"] {
        parts.engines.withdraw(name);
    }
    assert_eq!(
        choice_error(&parts, &["--backend=memory"]),
        "--backend=memory is not compiled in: build with the feature backend-memory (this build \
         has lsm)"
    );
    assert_eq!(
        choice_error(&parts, &["--backend=bolt"]),
        "--backend=bolt: there is no such engine (this build has lsm)"
    );
    parts.engines.withdraw("lsm");
    assert_eq!(
        choice_error(&parts, &["--backend=lsm"]),
        "--backend=lsm is not compiled in: build with the feature backend-lsm (this build has none)"
    );
    let text = choice_error(&parts, &[]);
    assert!(text.starts_with("no engine is compiled in: build with one of the features backend-"));
}

#[test]
#[cfg(feature = "parts-in-rust")]
fn the_error_for_missing_raftrs_names_its_feature() {
    let mut parts = Parts::compiled_in();
    let config = Config::from_flags(["--consensus=raftrs"]).expect("the flags are valid");
    assert!(parts.choose(&config).is_ok());
    parts.consensus.withdraw("raftrs");
    assert_eq!(
        choice_error(&parts, &["--consensus=raftrs"]),
        "--consensus=raftrs is not compiled in: build with the feature consensus-raftrs (this \
         build has raft, solo)"
    );
}

#[test]
fn invalid_and_reserved_component_names_are_rejected() {
    for name in ["", "Upper", "a/b", "wal", "spool", "raft-sled"] {
        let mut parts = Parts::compiled_in();
        let offer = || parts.consensus.offer(name, Arc::new(PairConsensus));
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(offer)).expect_err(name);
    }
}

#[test]
fn custom_components_are_chosen_like_built_in_ones() {
    let mut parts = Parts::compiled_in();
    parts.consensus.offer("pair", Arc::new(PairConsensus));
    assert_eq!(parts.consensus.names().last(), Some("pair"));
    let cluster = "--initial-cluster=default=http://localhost:2380,b=http://b:1,c=http://c:1";
    assert_eq!(
        choice_error(&parts, &["--consensus=pair", cluster]),
        "--consensus=pair supports a cluster size of at most 2, but --initial-cluster has 3 members"
    );
    for name in ["raft", "raftrs", "solo"] {
        parts.consensus.withdraw(name);
    }
    // The only remaining implementation is the default.
    assert!(choice_error(&parts, &[cluster]).starts_with("--consensus=pair"));
}

/// Returns the peer URLs for the given flags, after they are adapted to the transport.
#[cfg(feature = "parts-in-rust")]
fn peer_urls(parts: &Parts, flags: &[&str]) -> Vec<String> {
    let config = Config::from_flags(flags.iter().copied()).expect("the flags are valid");
    let (config, _) = parts.resolve(config).expect("the parts are available");
    config.peer_urls().map(ToString::to_string).collect()
}

#[test]
#[cfg(feature = "parts-in-rust")]
fn default_peer_urls_follow_the_transport() {
    let mut parts = Parts::compiled_in();
    assert_eq!(peer_urls(&parts, &[]), ["http://localhost:2380"; 3]);
    let over_quic = ["quic://localhost:2380"; 3];
    assert_eq!(peer_urls(&parts, &["--peer-transport=quic"]), over_quic);
    assert_eq!(peer_urls(&parts, &["--peer-transport=quic", "--name=a"]), over_quic);
    parts.transports.withdraw("grpc");
    assert_eq!(peer_urls(&parts, &[]), over_quic);
    assert_eq!(
        choice_error(&parts, &["--listen-peer-urls=http://127.0.0.1:2380"]),
        "this build has no transport for the peer URL http://127.0.0.1:2380: use quic:// peer \
         URLs, or build with the feature transport-grpc"
    );
}

#[test]
#[cfg(feature = "parts-in-rust")]
fn the_transport_is_inferred_from_the_peer_url_scheme() {
    let mut parts = Parts::compiled_in();
    let quic = parts.transports.get("quic").expect("it is compiled in");
    parts.transports.withdraw("quic");
    let urls = ["--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster=default"];
    let flags = urls.map(|flag| format!("{flag}=quic://127.0.0.1:2380"));
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    assert!(choice_error(&parts, &flags).contains("the feature transport-quic"));
    parts.transports.offer("mine", quic);
    assert_eq!(peer_urls(&parts, &flags), ["quic://127.0.0.1:2380"; 3]);
}

#[test]
fn raft_flags_are_rejected_with_a_journal() {
    let parts = Parts::compiled_in();
    let journal = ["--consensus=journal", "--journal=postgres://a:secret@localhost/b"];
    for (extra_flags, expected) in [
        ("--consensus=raft", "--journal and its flags need --consensus=journal"),
        ("--journal=", "--consensus=journal needs --journal"),
        ("--journal-checkpoint-bytes=0", "--journal-checkpoint-bytes must be >0"),
        ("--initial-cluster=a=http://localhost:1,b=http://localhost:2", "--initial-cluster with"),
        ("--discovery-srv=localhost", "--discovery-srv cannot"),
        ("--discovery-endpoints=localhost:1 --discovery-token=a", "--discovery-endpoints cannot"),
        ("--force-new-cluster", "--force-new-cluster cannot"),
        ("--auto-promote-learners", "--auto-promote-learners cannot"),
        ("--wal-dir=a", "--wal-dir cannot"),
        ("--raft-log=wal", "--raft-log cannot"),
    ] {
        let flags: Vec<&str> = journal.into_iter().chain(extra_flags.split(' ')).collect();
        let text = choice_error(&parts, &flags);
        assert!(text.starts_with(expected), "{text}");
    }
    assert!(!format!("{:?}", Config::from_flags(journal)).contains("secret"));
}

/// The default `--initial-cluster` has an `http://` URL, which would need another transport.
#[test]
#[cfg(feature = "parts-in-rust")]
fn a_journal_accepts_quic_without_an_initial_cluster() {
    let journal = "--journal=postgres://localhost/b";
    let flags = ["--consensus=journal", journal, "--listen-peer-urls=quic://127.0.0.1:1"];
    assert_eq!(peer_urls(&Parts::compiled_in(), &flags), ["quic://127.0.0.1:1"; 3]);
}
