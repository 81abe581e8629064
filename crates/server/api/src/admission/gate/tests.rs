use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use lifecycle::Condition;
use proto::Method;
use services::Caller;
use tonic::{Code, Status};

use crate::calls::need;

const LEADING: Condition = Condition {
    is_out_of_service: false,
    is_limited_learner: false,
    journal_refusal: None,
    lacks_leader: false,
};

fn admit(method: Method, headers: &HeaderMap, condition: Condition) -> Result<(), Status> {
    let caller = Caller::new(&Arc::default(), headers);
    super::admit(method, headers, condition.obstacle(need(method, &caller)))
}

fn headers(name: &'static str, value: &[u8]) -> HeaderMap {
    let value = HeaderValue::from_bytes(value).expect("it is a header's value");
    HeaderMap::from_iter([(HeaderName::from_static(name), value)])
}

#[test]
fn a_learner_answers_few_calls() {
    let learner = Condition { is_limited_learner: true, ..LEADING };
    let none = HeaderMap::new();
    let answered = Method::all().filter(|method| admit(*method, &none, learner).is_ok());
    // Only serializable ranges are answered, and only the actions of `Downgrade` that examine a
    // migration. Their handlers check that.
    let own = [
        Method::KvRange,
        Method::MaintenanceStatus,
        Method::MaintenanceSnapshot,
        Method::MaintenanceDowngrade,
        Method::InspectTop,
    ];
    assert_eq!(answered.collect::<Vec<_>>(), own);
    let status = admit(Method::KvPut, &none, learner).expect_err("it is a learner");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.message(), "etcdserver: rpc not supported for learner");
    assert!(Method::all().all(|method| admit(method, &none, LEADING).is_ok()));
}

#[test]
fn a_leader_can_be_required() {
    let leaderless = Condition { lacks_leader: true, ..LEADING };
    let put = Method::KvPut;
    let required = headers("hasleader", b"true");
    let status = admit(put, &required, leaderless).expect_err("there is no leader");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    assert!(admit(put, &required, LEADING).is_ok());
    assert!(admit(put, &headers("hasleader", b"1"), leaderless).is_ok());
    assert!(admit(put, &HeaderMap::new(), leaderless).is_ok());
}

#[test]
fn a_version_is_text() {
    let version = |value| headers("client-api-version", value);
    let status = admit(Method::KvPut, &version(b"\xff"), LEADING).expect_err("it is none");
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(admit(Method::KvPut, &version(b"3.7"), LEADING).is_ok());
}
