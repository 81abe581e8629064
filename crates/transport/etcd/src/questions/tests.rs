use super::*;

const LEFT: PeerRequest = PeerRequest::TimeToLive(LeaseTtlQuery { id: 5, keys: false });

/// Responses of etcd about a lease with the id 5, a TTL of 60 s, and 59 s left.
const RENEWED: &[u8] = b"\x10\x05\x18\x3c";
const REMAINING: &[u8] = b"\x0a\x08\x0a\x00\x10\x05\x18\x3b\x20\x3c";

/// The response of etcd 3.4.23, which has no `hash_revision`.
const OLD_HASH: &[u8] = br#"{"header":{"revision":9},"hash":1084519789,"compact_revision":-1}"#;

fn answered(question: PeerRequest, status: u16, body: &[u8]) -> Option<PeerResponse> {
    let status = StatusCode::from_u16(status).unwrap();
    answer_in(question, &Reply { status, body: Bytes::copy_from_slice(body) })
}

fn remaining() -> PeerResponse {
    PeerResponse::TimeToLive(LeaseTtlReply {
        exists: true,
        remaining_s: 59,
        ttl_s: 60,
        keys: Vec::new(),
    })
}

#[test]
fn responses_about_leases_are_those_of_etcd() {
    for (question, answer, body) in [
        (PeerRequest::KeepAlive(5), PeerResponse::Renewed(60), RENEWED),
        (LEFT, remaining(), REMAINING),
    ] {
        assert_eq!(answered(question, 200, body), Some(answer.clone()));
        assert_eq!(lease_response(question, answer), Ok(body.to_vec()));
    }
    assert_eq!(answered(PeerRequest::KeepAlive(6), 200, RENEWED), None, "another lease");
}

#[test]
fn only_an_unknown_lease_counts_as_ended() {
    let unknown = PeerResponse::TimeToLive(LeaseTtlReply::default());
    for (question, ended) in
        [(PeerRequest::KeepAlive(5), PeerResponse::Renewed(0)), (LEFT, unknown)]
    {
        assert_eq!(answered(question, 404, b"lease not found\n"), Some(ended.clone()));
        assert_eq!(answered(question, 404, b"404 page not found\n"), None);
        assert_eq!(lease_response(question, ended).unwrap_err().0, StatusCode::NOT_FOUND);
        for error in [RequestError::NotPrimary, RequestError::TimedOut(TimeoutCause::Applying)] {
            let (status, text) = lease_response(question, error.into()).unwrap_err();
            assert_ne!(status, StatusCode::NOT_FOUND);
            assert_eq!(answered(question, status.as_u16(), text.as_bytes()), Some(error.into()));
        }
    }
}

#[test]
fn the_errors_of_etcd_become_refusals() {
    let behind = "etcdserver: can only promote a learner member which is in sync with leader\n";
    let (promote, hash) = (PeerRequest::Promote(7), PeerRequest::Hash(99));
    let cases: [(PeerRequest, u16, &str, RequestError); 5] = [
        (promote, 412, behind, RequestError::LearnerNotReady),
        (promote, 412, MEMBER_NOT_LEARNER, Refusal::MemberNotLearner.into()),
        (promote, 404, MEMBER_NOT_FOUND, Refusal::MemberNotFound.into()),
        (hash, 400, "mvcc: required revision is a future revision\n", Refusal::Future.into()),
        (hash, 400, "mvcc: required revision has been compacted\n", Refusal::Compacted.into()),
    ];
    for (question, status, text, error) in cases {
        assert_eq!(answered(question, status, text.as_bytes()), Some(PeerResponse::from(error)));
    }
    assert_eq!(answered(promote, 200, b"[]"), Some(PeerResponse::Done(())));
    assert_eq!(answered(promote, 404, b"404 page not found\n"), None);
}

#[test]
fn a_hash_without_its_revision_covers_the_one_that_was_asked_for() {
    for (asked, revision) in [(4, 4), (0, 9)] {
        let hashed = Hashed { hash: 1_084_519_789, revision, compacted: -1, newest: 9 };
        assert_eq!(
            answered(PeerRequest::Hash(asked), 200, OLD_HASH),
            Some(PeerResponse::Hashed(hashed))
        );
    }
}

#[test]
fn a_promotion_names_the_learner_in_decimal_and_carries_the_token() {
    let (request, _) = request_for(PeerRequest::Promote(26), Some("abc.7")).unwrap();
    let request = request.body(()).unwrap();
    assert_eq!(request.uri().path(), "/members/promote/26");
    assert_eq!(request.headers()[header::AUTHORIZATION], "abc.7");
    assert!(request_for(PeerRequest::Level(()), None).is_none());
}

#[test]
fn damaged_bodies_never_end_a_lease_or_cause_a_panic() {
    let mut random = fastrand::Rng::with_seed(1);
    for whole in [RENEWED, REMAINING, OLD_HASH] {
        for _ in 0..1000 {
            let mut body = whole.to_vec();
            let at = random.usize(..body.len());
            body[at] = random.u8(..);
            for question in [PeerRequest::KeepAlive(5), LEFT, PeerRequest::Hash(1)] {
                assert_eq!(answered(question, 404, &body), None);
                let answer = answered(question, 200, &body);
                assert_ne!(answer, Some(PeerResponse::TimeToLive(LeaseTtlReply::default())));
            }
            let asked = lease_question(TIME_TO_LIVE_PATH, body.into());
            assert!(matches!(asked, None | Some(PeerRequest::TimeToLive(_))));
        }
    }
}
