//! Tests for the checks that run on a call's headers, before its request is read.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use lifecycle::ServingStatus;
use proto::Method;
use services::Caller;
use tonic::{Code, Status};

use crate::calls::requirements;

const HEALTHY: ServingStatus = ServingStatus {
    is_out_of_service: false,
    is_limited_learner: false,
    journal_fault: None,
    lacks_leader: false,
};

fn admit(method: Method, headers: &HeaderMap, serving_status: ServingStatus) -> Result<(), Status> {
    let caller = Caller::new(&Arc::default(), headers);
    super::check_availability(
        method,
        headers,
        serving_status.unavailable_reason(requirements(method, &caller)),
    )
}

fn headers(name: &'static str, value: &[u8]) -> HeaderMap {
    let value = HeaderValue::from_bytes(value).expect("the header value should be valid");
    HeaderMap::from_iter([(HeaderName::from_static(name), value)])
}

#[test]
fn a_learner_serves_only_a_few_methods() {
    let learner = ServingStatus { is_limited_learner: true, ..HEALTHY };
    let no_headers = HeaderMap::new();
    let admitted = Method::all().filter(|method| admit(*method, &no_headers, learner).is_ok());
    // A learner serves only serializable ranges. The handler checks that, not the gate.
    let expected = [
        Method::KvRange,
        Method::MaintenanceStatus,
        Method::MaintenanceSnapshot,
        Method::InspectTop,
    ];
    assert_eq!(admitted.collect::<Vec<_>>(), expected);
    let status =
        admit(Method::KvPut, &no_headers, learner).expect_err("a learner should reject puts");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.message(), "etcdserver: rpc not supported for learner");
    assert!(Method::all().all(|method| admit(method, &no_headers, HEALTHY).is_ok()));
}

#[test]
fn the_hasleader_header_rejects_calls_without_a_leader() {
    let leaderless = ServingStatus { lacks_leader: true, ..HEALTHY };
    let put = Method::KvPut;
    let required = headers("hasleader", b"true");
    let status = admit(put, &required, leaderless).expect_err("there is no leader");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    assert!(admit(put, &required, HEALTHY).is_ok());
    assert!(admit(put, &headers("hasleader", b"1"), leaderless).is_ok());
    assert!(admit(put, &HeaderMap::new(), leaderless).is_ok());
}

#[test]
fn the_client_api_version_header_must_be_utf8() {
    let version = |value| headers("client-api-version", value);
    let status =
        admit(Method::KvPut, &version(b"\xff"), HEALTHY).expect_err("the version is not UTF-8");
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(admit(Method::KvPut, &version(b"3.7"), HEALTHY).is_ok());
}
