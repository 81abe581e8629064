//! Tests the linearizability search with handwritten histories, both linearizable and not.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use proto::mvccpb::KeyValue;
use proto::spliced::{
    DeleteRangeResponse, PutResponse, RangeResponse, Response, ResponseOp, TxnResponse,
};
use state::Refusal;

use super::{CallOutcome, ClientCall, Linearizability, Operation, WORK_MAX, search};

/// Builds a history. Each call has a logical start time and, unless its outcome is unknown, a
/// return time.
#[derive(Default)]
struct HistoryBuilder(Vec<ClientCall>);

impl HistoryBuilder {
    fn call(
        mut self,
        (called, returned): (u64, u64),
        operation: Operation,
        outcome: CallOutcome,
    ) -> Self {
        // Scale the times so that two calls overlap if one starts at the time at which the other
        // returns.
        self.0.push(ClientCall {
            operation,
            outcome,
            called: 2 * called,
            returned: Some(2 * returned + 1),
        });
        self
    }

    fn unknown(mut self, called: u64, operation: Operation) -> Self {
        self.0.push(ClientCall {
            operation,
            outcome: CallOutcome::Unknown,
            called: 2 * called,
            returned: None,
        });
        self
    }

    fn put(self, when: (u64, u64), key: &str, value: &str) -> Self {
        self.call(when, put(key, value), CallOutcome::Response(put_response()))
    }

    fn unknown_put(self, called: u64, key: &str, value: &str) -> Self {
        self.unknown(called, put(key, value))
    }

    fn get(self, when: (u64, u64), key: &str, value: Option<&str>) -> Self {
        let found: Vec<(&str, &str)> = value.map(|value| (key, value)).into_iter().collect();
        self.call(when, range(key, ""), CallOutcome::Response(range_response(&found)))
    }

    fn list(self, when: (u64, u64), found: &[(&str, &str)]) -> Self {
        self.call(when, range("a", "\0"), CallOutcome::Response(range_response(found)))
    }

    fn delete(self, when: (u64, u64), deleted: i64) -> Self {
        let response = DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() };
        self.call(
            when,
            delete("a", "\0"),
            CallOutcome::Response(Response::ResponseDeleteRange(response)),
        )
    }

    #[track_caller]
    fn assert_linearizable(self) {
        assert_eq!(search(&self.0), Linearizability::Linearizable);
    }

    #[track_caller]
    fn assert_fails_at(self, call: usize) {
        assert_eq!(search(&self.0), Linearizability::NotLinearizable { call });
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

fn put(key: &str, value: &str) -> Operation {
    Operation::Keys(Request::RequestPut(put_request(key, value)))
}

fn leased(key: &str, value: &str, lease: i64) -> Operation {
    Operation::Keys(Request::RequestPut(PutRequest { lease, ..put_request(key, value) }))
}

fn range(key: &str, end: &str) -> Operation {
    let key = bytes(key);
    let range_end = bytes(end);
    Operation::Keys(Request::RequestRange(RangeRequest {
        key,
        range_end,
        ..RangeRequest::default()
    }))
}

fn delete(key: &str, end: &str) -> Operation {
    let key = bytes(key);
    let range_end = bytes(end);
    Operation::Keys(Request::RequestDeleteRange(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    }))
}

fn put_response() -> Response {
    Response::ResponsePut(PutResponse::default())
}

fn range_response(found: &[(&str, &str)]) -> Response {
    let record = |(key, value): &(&str, &str)| {
        let record = KeyValue { key: bytes(key), value: bytes(value), ..KeyValue::default() };
        record.encode_to_vec()
    };
    let kvs = found.iter().map(record).collect();
    let count = found.len() as i64;
    Response::ResponseRange(RangeResponse { kvs, count, ..RangeResponse::default() })
}

/// Returns a transaction that puts `then` if the key's mod revision is 7, and `otherwise` if not.
fn compare_and_swap(key: &str, then: &str, otherwise: &str) -> Operation {
    let op = |value| RequestOp { request: Some(Request::RequestPut(put_request(key, value))) };
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: bytes(key),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(7)),
    };
    let success = vec![op(then)];
    let failure = vec![op(otherwise)];
    Operation::Keys(Request::RequestTxn(TxnRequest { compare: vec![compare], success, failure }))
}

fn swap_outcome(succeeded: bool) -> CallOutcome {
    let responses = vec![ResponseOp { response: Some(put_response()) }];
    CallOutcome::Response(Response::ResponseTxn(TxnResponse { succeeded, responses, header: None }))
}

#[test]
fn sequential_calls_must_see_earlier_writes() {
    HistoryBuilder::default()
        .put((1, 2), "a", "1")
        .get((3, 4), "a", Some("1"))
        .assert_linearizable();
    HistoryBuilder::default().put((1, 2), "a", "1").get((3, 4), "a", Some("2")).assert_fails_at(1);
    HistoryBuilder::default().put((1, 2), "a", "1").get((3, 4), "a", None).assert_fails_at(1);
}

#[test]
fn a_read_during_a_write_returns_the_old_or_the_new_value() {
    let base = || HistoryBuilder::default().put((1, 2), "a", "1").put((3, 6), "a", "2");
    base().get((4, 5), "a", Some("1")).assert_linearizable();
    base().get((4, 5), "a", Some("2")).assert_linearizable();
    base().get((3, 4), "a", Some("2")).get((5, 6), "a", Some("1")).assert_fails_at(3);
}

/// A new leader has accepted a write. The old leader does not know that, and still serves reads.
#[test]
fn a_stale_read_from_a_deposed_leader_is_not_linearizable() {
    let base = || HistoryBuilder::default().put((1, 2), "a", "1").put((3, 4), "a", "2");
    base().get((5, 6), "a", Some("2")).get((7, 8), "a", Some("1")).assert_fails_at(3);
    base().get((5, 6), "a", Some("2")).list((7, 8), &[("a", "1")]).assert_fails_at(3);
}

#[test]
fn all_clients_must_see_concurrent_writes_in_one_order() {
    let base = || HistoryBuilder::default().put((1, 4), "a", "1").put((1, 4), "a", "2");
    base().get((5, 6), "a", Some("1")).get((5, 6), "a", Some("1")).assert_linearizable();
    base().get((5, 6), "a", Some("2")).get((7, 8), "a", Some("2")).assert_linearizable();
    base().get((5, 6), "a", Some("2")).get((5, 6), "a", Some("1")).assert_fails_at(3);
}

/// Each key can be explained alone, but both together cannot. The history is sequentially
/// consistent for each key, but not linearizable.
#[test]
fn one_order_must_explain_the_calls_on_all_keys() {
    let base = || HistoryBuilder::default().put((1, 2), "a", "1").put((1, 2), "b", "1");
    let both = || base().put((3, 9), "a", "2").put((3, 9), "b", "2");
    let one = || both().list((4, 5), &[("a", "2"), ("b", "1")]);
    one().list((6, 7), &[("a", "2"), ("b", "2")]).assert_linearizable();
    one().list((6, 7), &[("a", "1"), ("b", "2")]).assert_fails_at(5);
}

#[test]
fn a_call_of_unknown_outcome_may_take_effect_at_any_time_or_never() {
    let base = || HistoryBuilder::default().put((1, 2), "a", "1").unknown_put(3, "a", "2");
    base().get((4, 5), "a", Some("1")).get((6, 7), "a", Some("1")).assert_linearizable();
    base().get((4, 5), "a", Some("1")).get((6, 7), "a", Some("2")).assert_linearizable();
    base().get((4, 5), "a", Some("2")).get((6, 7), "a", Some("1")).assert_fails_at(3);
    let once = base().get((4, 5), "a", Some("2")).put((6, 7), "a", "3");
    once.get((8, 9), "a", Some("2")).assert_fails_at(4);
    HistoryBuilder::default()
        .get((1, 2), "a", Some("2"))
        .unknown_put(3, "a", "2")
        .assert_fails_at(0);
}

#[test]
fn the_search_terminates_despite_many_calls_of_unknown_outcome() {
    let mut history = HistoryBuilder::default();
    for (nth, letter) in ('a'..='p').enumerate() {
        history =
            history.unknown_put(1 + nth as u64, &letter.to_string(), "1").unknown_put(2, "q", "2");
    }
    let history =
        history.put((20, 21), "q", "3").list((22, 23), &[("c", "1"), ("h", "1"), ("q", "3")]);
    let all = "abcdefghijklmnop".chars().map(String::from).collect::<Vec<_>>();
    let mut found: Vec<(&str, &str)> = all.iter().map(|key| (key.as_str(), "1")).collect();
    found.push(("q", "2"));
    history.list((24, 25), &found).get((26, 27), "q", Some("2")).assert_linearizable();
}

#[test]
fn a_deletion_must_report_the_keys_that_exist() {
    let base = || HistoryBuilder::default().put((1, 2), "a", "1").put((1, 2), "b", "1");
    base().delete((3, 4), 2).list((5, 6), &[]).assert_linearizable();
    base().delete((3, 4), 1).assert_fails_at(2);
    base().delete((3, 4), 2).get((5, 6), "b", Some("1")).assert_fails_at(3);
    base().unknown(3, delete("a", "\0")).list((4, 5), &[]).assert_linearizable();
    base().unknown(3, delete("a", "\0")).list((4, 5), &[("b", "1")]).assert_fails_at(3);
}

#[test]
fn a_transaction_must_be_atomic() {
    let pair = |key| {
        let op = |key| RequestOp { request: Some(Request::RequestPut(put_request(key, "9"))) };
        let success = vec![op(key), op("z")];
        Operation::Keys(Request::RequestTxn(TxnRequest { success, ..TxnRequest::default() }))
    };
    let base = || HistoryBuilder::default().unknown(1, pair("a"));
    base().list((2, 3), &[("a", "9"), ("z", "9")]).assert_linearizable();
    base().list((2, 3), &[("a", "9")]).assert_fails_at(1);
    base().get((2, 3), "a", Some("9")).get((4, 5), "z", None).assert_fails_at(2);
}

#[test]
fn a_comparison_of_revisions_has_the_result_that_the_client_saw() {
    let base = || HistoryBuilder::default().put((1, 2), "a", "0");
    let outcome =
        |succeeded| base().call((3, 4), compare_and_swap("a", "1", "2"), swap_outcome(succeeded));
    outcome(true).get((5, 6), "a", Some("1")).assert_linearizable();
    outcome(false).get((5, 6), "a", Some("2")).assert_linearizable();
    outcome(true).get((5, 6), "a", Some("2")).assert_fails_at(2);
    for value in ["0", "1", "2"] {
        base()
            .unknown(3, compare_and_swap("a", "1", "2"))
            .get((5, 6), "a", Some(value))
            .assert_linearizable();
    }
    base()
        .unknown(3, compare_and_swap("a", "1", "2"))
        .get((5, 6), "a", Some("3"))
        .assert_fails_at(2);
    // The result of a comparison with a missing key is known.
    HistoryBuilder::default()
        .call((3, 4), compare_and_swap("a", "1", "2"), swap_outcome(true))
        .assert_fails_at(0);
}

#[test]
fn a_lease_must_exist_from_its_grant_until_it_expires() {
    let base = || {
        let granted =
            HistoryBuilder::default().call((1, 2), Operation::Grant(7), CallOutcome::Done);
        granted.call((3, 4), leased("a", "1", 7), CallOutcome::Response(put_response()))
    };
    let leased_key =
        KeyValue { key: bytes("a"), value: bytes("1"), lease: 7, ..KeyValue::default() };
    let leased_key = RangeResponse {
        kvs: [leased_key.encode_to_vec()].into_iter().collect(),
        count: 1,
        ..RangeResponse::default()
    };
    let leased_key = || CallOutcome::Response(Response::ResponseRange(leased_key.clone()));
    base().call((5, 6), range("a", ""), leased_key()).assert_linearizable();
    // A lease may expire at any time. Its keys are deleted with it, and do not come back.
    base().get((5, 6), "a", None).assert_linearizable();
    base().get((5, 6), "a", None).call((7, 8), range("a", ""), leased_key()).assert_fails_at(3);
    base()
        .call((5, 6), Operation::Grant(7), CallOutcome::Refused(Refusal::LeaseExists))
        .assert_linearizable();
    base()
        .call((5, 6), Operation::Grant(7), CallOutcome::Done)
        .get((7, 8), "a", None)
        .assert_linearizable();
    let again = base().call((5, 6), Operation::Grant(7), CallOutcome::Done);
    again.call((7, 8), range("a", ""), leased_key()).assert_fails_at(3);
    let refused = CallOutcome::Refused(Refusal::LeaseNotFound);
    HistoryBuilder::default().call((1, 2), leased("a", "1", 7), refused).assert_linearizable();
    HistoryBuilder::default()
        .call((1, 2), leased("a", "1", 7), CallOutcome::Response(put_response()))
        .assert_fails_at(0);
}

/// If the search gives up, it must report that, and not that it has found an order.
#[test]
fn a_search_that_exceeds_its_limit_reports_that_it_gave_up() {
    let mut history = HistoryBuilder::default();
    for nth in 0..40 {
        history = history.unknown_put(1, &format!("a{nth}"), "1").unknown(1, delete("a", "\0"));
    }
    let response = RangeResponse { count: 41, ..RangeResponse::default() };
    let count = RangeRequest {
        key: bytes("a"),
        range_end: bytes("\0"),
        count_only: true,
        ..RangeRequest::default()
    };
    let count = Operation::Keys(Request::RequestRange(count));
    let history =
        history.call((2, 3), count, CallOutcome::Response(Response::ResponseRange(response)));
    assert!(history.0.len() < WORK_MAX, "the number of calls alone does not exceed the limit");
    assert_eq!(search(&history.0), Linearizability::TooHard);
}
