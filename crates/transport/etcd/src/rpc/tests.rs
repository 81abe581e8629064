//! Tests the translation of peer RPCs, using response bodies in etcd's encoding.

use super::*;

const TTL_REQUEST: PeerRequest = PeerRequest::TimeToLive(LeaseTtlQuery { id: 5, keys: false });

/// etcd's response bodies for lease 5, which has a TTL of 60 s, of which 59 s remain.
const RENEW_BODY: &[u8] = b"\x10\x05\x18\x3c";
const TTL_BODY: &[u8] = b"\x0a\x08\x0a\x00\x10\x05\x18\x3b\x20\x3c";

/// A hash response from etcd 3.4.23, which has no `hash_revision`.
const OLD_HASH_BODY: &[u8] =
    br#"{"header":{"revision":9},"hash":1084519789,"compact_revision":-1}"#;

fn decode(rpc: PeerRequest, status: u16, body: &[u8]) -> Option<PeerResponse> {
    let status = StatusCode::from_u16(status).unwrap();
    decode_response(rpc, &HttpReply { status, body: Bytes::copy_from_slice(body) })
}

fn ttl_response() -> PeerResponse {
    PeerResponse::TimeToLive(LeaseTtlReply {
        exists: true,
        remaining_s: 59,
        ttl_s: 60,
        keys: Vec::new(),
    })
}

#[test]
fn lease_responses_match_etcds_encoding() {
    for (rpc, response, body) in [
        (PeerRequest::KeepAlive(5), PeerResponse::Renewed(60), RENEW_BODY),
        (TTL_REQUEST, ttl_response(), TTL_BODY),
    ] {
        assert_eq!(decode(rpc, 200, body), Some(response.clone()));
        assert_eq!(encode_lease_response(rpc, response), Ok(body.to_vec()));
    }
    assert_eq!(decode(PeerRequest::KeepAlive(6), 200, RENEW_BODY), None, "the lease ID differs");
}

#[test]
fn only_an_unknown_lease_is_reported_as_expired() {
    let unknown = PeerResponse::TimeToLive(LeaseTtlReply::default());
    for (rpc, not_found) in
        [(PeerRequest::KeepAlive(5), PeerResponse::Renewed(0)), (TTL_REQUEST, unknown)]
    {
        assert_eq!(decode(rpc, 404, b"lease not found\n"), Some(not_found.clone()));
        assert_eq!(decode(rpc, 404, b"404 page not found\n"), None);
        assert_eq!(encode_lease_response(rpc, not_found).unwrap_err().0, StatusCode::NOT_FOUND);
        for error in [RequestError::NotPrimary, RequestError::TimedOut(TimeoutCause::Applying)] {
            let (status, text) = encode_lease_response(rpc, error.into()).unwrap_err();
            assert_ne!(status, StatusCode::NOT_FOUND);
            assert_eq!(decode(rpc, status.as_u16(), text.as_bytes()), Some(error.into()));
        }
    }
}

#[test]
fn etcd_error_messages_map_to_request_errors() {
    let not_ready_text =
        "etcdserver: can only promote a learner member which is in sync with leader\n";
    let promote = PeerRequest::Promote(7);
    let hash = PeerRequest::Hash(99);
    let cases: [(PeerRequest, u16, &str, RequestError); 5] = [
        (promote, 412, not_ready_text, RequestError::LearnerNotReady),
        (promote, 412, MEMBER_NOT_LEARNER, Refusal::MemberNotLearner.into()),
        (promote, 404, MEMBER_NOT_FOUND, Refusal::MemberNotFound.into()),
        (hash, 400, "mvcc: required revision is a future revision\n", Refusal::Future.into()),
        (hash, 400, "mvcc: required revision has been compacted\n", Refusal::Compacted.into()),
    ];
    for (rpc, status, text, error) in cases {
        assert_eq!(decode(rpc, status, text.as_bytes()), Some(PeerResponse::from(error)));
    }
    assert_eq!(decode(promote, 200, b"[]"), Some(PeerResponse::Done(())));
    assert_eq!(decode(promote, 404, b"404 page not found\n"), None);
}

#[test]
fn a_hash_response_without_a_revision_defaults_to_the_requested_one() {
    for (requested, revision) in [(4, 4), (0, 9)] {
        let report = HashReport { hash: 1_084_519_789, revision, compacted: -1, newest: 9 };
        assert_eq!(
            decode(PeerRequest::Hash(requested), 200, OLD_HASH_BODY),
            Some(PeerResponse::HashReport(report))
        );
    }
}

#[test]
fn a_promote_request_has_a_decimal_learner_id_and_the_auth_token() {
    let (request, _) = encode_request(PeerRequest::Promote(26), Some("abc.7")).unwrap();
    let request = request.body(()).unwrap();
    assert_eq!(request.uri().path(), "/members/promote/26");
    assert_eq!(request.headers()[header::AUTHORIZATION], "abc.7");
    assert!(encode_request(PeerRequest::Level(()), None).is_none());
}

#[test]
fn corrupted_bodies_never_expire_a_lease_or_cause_a_panic() {
    let mut random = fastrand::Rng::with_seed(1);
    for valid in [RENEW_BODY, TTL_BODY, OLD_HASH_BODY] {
        for _ in 0..1000 {
            let mut body = valid.to_vec();
            let index = random.usize(..body.len());
            body[index] = random.u8(..);
            for rpc in [PeerRequest::KeepAlive(5), TTL_REQUEST, PeerRequest::Hash(1)] {
                assert_eq!(decode(rpc, 404, &body), None);
                let response = decode(rpc, 200, &body);
                assert_ne!(response, Some(PeerResponse::TimeToLive(LeaseTtlReply::default())));
            }
            let request = decode_lease_request(TIME_TO_LIVE_PATH, body.into());
            assert!(matches!(request, None | Some(PeerRequest::TimeToLive(_))));
        }
    }
}
