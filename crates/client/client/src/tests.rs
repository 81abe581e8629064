mod frozen_members;

use std::time::Duration;

use tonic::{Code, Status};

use crate::call::RetryBackoff;
use crate::retry_policy::{RequestPolicy, RetryPolicy};
use crate::{Delete, Error, Get, Keys, Options, Order, Put, Reason, SortBy, Txn, prefix_end};

#[test]
fn prefix_end_is_the_first_key_after_the_prefix() {
    assert_eq!(prefix_end(b"a"), "b");
    assert_eq!(prefix_end(b"a\xff"), "b");
    assert_eq!(prefix_end(b"a\xfe\xff\xff"), &b"a\xff"[..]);
    assert_eq!(prefix_end(b"\xff\xff"), "\0");
    assert_eq!(prefix_end(b""), "\0");
    assert_eq!(Keys::prefix(""), Keys::all());
    assert_eq!(Keys::from_key(""), Keys::all());
    assert_eq!(Keys::from_key("k"), Keys::range("k", "\0"));
    assert_eq!(Keys::from("k"), Keys::one("k"));
}

#[test]
fn ascending_order_by_key_is_not_requested() {
    let order = |get: Get| (get.0.sort_target, get.0.sort_order);
    let all = || Get::new(Keys::all());
    assert_eq!(order(all().sorted(SortBy::Key, Order::Ascending)), (0, 0));
    assert_eq!(order(all().sorted(SortBy::Key, Order::Descending)), (0, 2));
    assert_eq!(order(all().sorted(SortBy::Value, Order::Ascending)), (4, 1));
}

#[test]
fn a_transaction_is_a_read_if_both_branches_only_read() {
    let read = || Txn::new().then([Get::new("a").into()]).otherwise([Get::new("b").into()]);
    let only_reads = |txn: Txn| txn.0.retry_policy() == RetryPolicy::Idempotent;
    assert!(only_reads(Txn::new()));
    assert!(only_reads(read()));
    assert!(only_reads(read().then([read().into()])));
    assert!(!only_reads(read().otherwise([Put::new("a", "1").into()])));
    assert!(!only_reads(read().then([Txn::new().otherwise([Delete::new("a").into()]).into()])));
}

#[test]
fn every_reason_is_identified_by_its_message_alone() {
    for &reason in Reason::KNOWN {
        let message = reason.message().expect("a known reason has a message");
        assert_eq!(Reason::of(message), reason);
    }
    assert_eq!(Reason::of("etcdserver: no"), Reason::Other);
    assert_eq!(Reason::Other.message(), None);
    assert_eq!(Reason::KNOWN.len(), 63);
}

#[test]
fn error_messages_match_those_of_etcd_clients() {
    let text = |code, message: &str| Error::from_status(&Status::new(code, message)).to_string();
    assert_eq!(
        text(Code::InvalidArgument, "etcdserver: key is not provided"),
        "etcdserver: key is not provided"
    );
    assert_eq!(
        text(Code::Unimplemented, "RangeStream does not support custom sort orders"),
        "rpc error: code = Unimplemented desc = RangeStream does not support custom sort orders"
    );
    assert_eq!(
        text(Code::Cancelled, "etcdserver: watch canceled"),
        "rpc error: code = Canceled desc = etcdserver: watch canceled"
    );
    assert_eq!(text(Code::DeadlineExceeded, "anything"), "context deadline exceeded");
    assert_eq!(
        Error::Compacted { revision: 7 }.to_string(),
        "etcdserver: mvcc: required revision has been compacted"
    );
}

/// Each row gives an error, whether a read is retried after it, and whether a write is.
#[test]
fn a_write_is_retried_only_if_it_had_no_effect() {
    let refused = |code, message: &str| Error::from_status(&Status::new(code, message));
    let message = || "broken".to_owned();
    let table = [
        (Error::Connect { message: message() }, true, true),
        (refused(Code::Unavailable, "etcdserver: no leader"), true, true),
        (refused(Code::Unavailable, "etcdserver: rpc not supported for learner"), true, true),
        (
            refused(Code::FailedPrecondition, "etcdserver: rpc not supported for learner"),
            true,
            true,
        ),
        (Error::Transport { message: message() }, true, false),
        (refused(Code::Unavailable, "etcdserver: leader changed"), true, false),
        (refused(Code::Unavailable, "etcdserver: request timed out"), true, false),
        (refused(Code::Unavailable, "etcdserver: server stopped"), true, false),
        (refused(Code::Unavailable, "anything"), true, false),
        (Error::Deadline { last: None }, false, false),
        (refused(Code::DeadlineExceeded, "context deadline exceeded"), false, false),
        (refused(Code::Unknown, "etcdserver: too many requests"), false, false),
        (
            refused(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            false,
            false,
        ),
        (refused(Code::DataLoss, "etcdserver: corrupt cluster"), false, false),
        (refused(Code::Internal, "anything"), false, false),
    ];
    for (error, read, write) in table {
        assert_eq!(RetryPolicy::Idempotent.allows(&error), read, "{error:?}");
        assert_eq!(RetryPolicy::AtMostOnce.allows(&error), write, "{error:?}");
    }
}

#[test]
fn all_members_are_tried_before_backing_off() {
    let mut backoff = RetryBackoff::new(3);
    let rounds: Vec<[Duration; 3]> = (0..8)
        .map(|_| [backoff.next_delay(), backoff.next_delay(), backoff.next_delay()])
        .collect();
    let mut max_delay = Duration::from_millis(25);
    for round in rounds {
        assert_eq!(round[..2], [Duration::ZERO; 2]);
        assert!(
            round[2] >= max_delay / 2 && round[2] <= max_delay,
            "{round:?}, at most {max_delay:?}"
        );
        max_delay = (max_delay * 2).min(Duration::from_secs(1));
    }
}

#[tokio::test]
async fn invalid_endpoints_are_rejected_when_the_client_is_created() {
    let why = |endpoint: &str| match crate::Client::new(Options::new([endpoint])) {
        Err(Error::Endpoint { why, .. }) => why,
        other => panic!("{endpoint}: {other:?}"),
    };
    assert_eq!(why("unix://"), "the endpoint has no path");
    assert_eq!(why("unixs://a b"), "the host or port is invalid");
    assert_eq!(why("ftp://127.0.0.1:2379"), "unknown scheme: use http, https, unix or unixs");
    assert_eq!(why(""), "the endpoint has no host");
    assert_eq!(why("a b"), "the host or port is invalid");
    assert!(crate::Client::new(Options::new(Vec::<String>::new())).is_err());
    for endpoint in [
        "127.0.0.1:2379",
        "http://localhost:2379",
        "http://[::1]:2379/",
        "http://[fe80::1%25eth0]:2379",
        "https://localhost:2379",
        "unix:///run/a b",
        "unixs://localhost:2379",
    ] {
        assert!(crate::Client::new(Options::new([endpoint])).is_ok(), "{endpoint}");
    }
}

#[tokio::test]
async fn unusable_tls_files_are_rejected_when_the_client_is_created() {
    let tls = tls::Settings { trusted: Some("/nowhere/ca.pem".into()), ..tls::Settings::default() };
    let options = Options { tls: Some(tls), ..Options::new(["127.0.0.1:2379"]) };
    let error = crate::Client::new(options).expect_err("there is no such file").to_string();
    assert_eq!(error, "open /nowhere/ca.pem: no such file or directory");
}
