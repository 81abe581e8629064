//! Tests of claim validation, and that tampered tokens are rejected.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use identity::{Claims, Jwt};

use crate::{ISSUED_AT, METHODS, alice, fixture_path, golang_token, jwt, unix_time};

fn verifier() -> Jwt {
    jwt("sign-method=HS256,priv-key=@secret")
}

/// Returns a correctly signed token with an arbitrary header and claims.
fn signed_token(header: &str, claims: &str) -> String {
    let secret = std::fs::read(fixture_path("secret")).expect("the fixtures are complete");
    let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), message.as_bytes());
    format!("{message}.{}", BASE64.encode(signature))
}

const HEADER: &str = r#"{"alg":"HS256"}"#;

#[test]
fn a_token_expires() {
    let token = golang_token("RS256");
    let key = jwt("sign-method=RS256,priv-key=@rsa.pem");
    assert_eq!(key.verify(&token, unix_time(ISSUED_AT + 299.9)), Some(alice()));
    assert_eq!(key.verify(&token, unix_time(ISSUED_AT + 300.0)), None);
    let options = "sign-method=RS256,priv-key=@rsa.pem";
    for (ttl, seconds) in [("ttl=1h30m", 5400.0), ("ttl=1500ms", 1.0), ("ttl=", 300.0)] {
        let key = jwt(&format!("{options},{ttl}"));
        let token = key.sign("alice", 7, unix_time(ISSUED_AT)).expect("there is a private key");
        assert_eq!(
            key.verify(&token, unix_time(ISSUED_AT + seconds - 0.1)),
            Some(alice()),
            "{ttl}"
        );
        assert_eq!(key.verify(&token, unix_time(ISSUED_AT + seconds)), None, "{ttl}");
    }
    let negative_ttl_key = jwt(&format!("{options},ttl=-5m"));
    let token =
        negative_ttl_key.sign("alice", 7, unix_time(ISSUED_AT)).expect("there is a private key");
    assert_eq!(negative_ttl_key.verify(&token, unix_time(ISSUED_AT)), None);
}

/// The expected results are those of golang-jwt v5.3.1 with its default settings.
#[test]
fn claims_are_validated_as_in_golang_jwt() {
    let valid = [
        "",
        r#","exp":0"#,
        r#","exp":1700000000.9e0,"exp":1700000001"#,
        r#","exp":1.7000001e9"#,
        r#","nbf":1700000000,"iat":1800000000"#,
        r#","nbf":1700000000.9"#,
        r#","iat":"soon","aud":[1],"sub":null,"more":{"a":[true]}"#,
    ];
    for extra_claims in valid {
        let token =
            signed_token(HEADER, &format!(r#"{{"username":"alice","revision":7{extra_claims}}}"#));
        assert_eq!(
            verifier().verify(&token, unix_time(ISSUED_AT + 0.5)),
            Some(alice()),
            "{extra_claims}"
        );
    }
    let invalid = [
        r#","exp":1700000000.9"#,
        r#","exp":-1"#,
        r#","exp":"1800000000""#,
        r#","exp":null"#,
        r#","nbf":1700000001"#,
        r#","nbf":"0""#,
        r#","revision":"7""#,
        r#","revision":null"#,
        r#","username":7"#,
        r#","more":1e999"#,
        r#"},{"a":1"#,
    ];
    for extra_claims in invalid {
        let token =
            signed_token(HEADER, &format!(r#"{{"username":"alice","revision":7{extra_claims}}}"#));
        assert_eq!(verifier().verify(&token, unix_time(ISSUED_AT + 0.5)), None, "{extra_claims}");
    }
    for claims in ["", "null", "[]", "{}", r#"{"username":"alice"}"#, r#"{"revision":7}"#] {
        assert_eq!(
            verifier().verify(&signed_token(HEADER, claims), unix_time(ISSUED_AT)),
            None,
            "{claims}"
        );
    }
}

#[test]
fn numbers_are_floating_point() {
    let revisions = [("7.9", 7), ("7e0", 7), ("9007199254740993", 9_007_199_254_740_992)];
    for (json_number, revision) in revisions {
        let token = signed_token(HEADER, &format!(r#"{{"username":"","revision":{json_number}}}"#));
        let claims = Claims { user: String::new(), revision };
        assert_eq!(verifier().verify(&token, unix_time(ISSUED_AT)), Some(claims), "{json_number}");
    }
}

#[test]
fn the_header_must_specify_the_configured_method() {
    let claims = r#"{"username":"alice","revision":7}"#;
    for header in [HEADER, r#"{"typ":7,"alg":"none","alg":"HS256","kid":"a"}"#] {
        assert_eq!(
            verifier().verify(&signed_token(header, claims), unix_time(ISSUED_AT)),
            Some(alice())
        );
    }
    for header in ["", "null", "{}", r#"{"alg":"hs256"}"#, r#"{"alg":null}"#, r#"{"alg":"HS512"}"#]
    {
        assert_eq!(
            verifier().verify(&signed_token(header, claims), unix_time(ISSUED_AT)),
            None,
            "{header}"
        );
    }
    let none = signed_token(r#"{"alg":"none"}"#, claims);
    let unsigned = none.rsplit_once('.').map(|(message, _)| format!("{message}."));
    for token in [Some(none.clone()), unsigned].into_iter().flatten() {
        assert_eq!(verifier().verify(&token, unix_time(ISSUED_AT)), None);
    }
}

#[test]
fn malformed_tokens_are_not_valid() {
    let token = signed_token(HEADER, r#"{"username":"alice","revision":7}"#);
    assert_eq!(verifier().verify(&token, unix_time(ISSUED_AT)), Some(alice()));
    for stray_text in ["=", ".", ".a", " ", "\n", "A"] {
        assert_eq!(
            verifier().verify(&format!("{token}{stray_text}"), unix_time(ISSUED_AT)),
            None,
            "{stray_text:?}"
        );
        assert_eq!(
            verifier().verify(&format!("{stray_text}{token}"), unix_time(ISSUED_AT)),
            None,
            "{stray_text:?}"
        );
    }
    for text in ["", ".", "..", "...", "a.b.c", "é.é.é", "XjGbpDhslnRYzERZ.42"] {
        assert_eq!(verifier().verify(text, unix_time(ISSUED_AT)), None, "{text}");
    }
}

/// Truncated and altered tokens are invalid. The signature's last character is left alone, because
/// some of its bits are unused.
#[test]
fn altered_tokens_are_not_valid() {
    let mut random = fastrand::Rng::with_seed(7);
    for (method, private, _) in METHODS {
        let key = jwt(&format!("sign-method={method},priv-key=@{private}"));
        let token = golang_token(method);
        for _ in 0..200 {
            let length = random.usize(..token.len());
            assert_eq!(
                key.verify(&token[..length], unix_time(ISSUED_AT)),
                None,
                "{method} {length}"
            );
            let mut altered = token.clone().into_bytes();
            let index = random.usize(..token.len() - 1);
            altered[index] = *random.choice(b"azAZ09-_.=\0 ").expect("the list is not empty");
            let altered = String::from_utf8(altered).expect("the characters are ASCII");
            if altered != token {
                assert_eq!(key.verify(&altered, unix_time(ISSUED_AT)), None, "{altered}");
            }
        }
    }
}
