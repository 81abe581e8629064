//! Fuzz targets for client input: JSON gateway requests, v2 API forms, and auth tokens.

use std::io::Write;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use fastrand::Rng;
use gateway::fuzzing::{objects, read, request_type, write};
use identity::{AuthToken, Jwt};
use prost_reflect::MessageDescriptor;
use proto::Method;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::input::{chunks, join, number, pick, pick_word, several, split};
use crate::protobuf::message;

static REQUEST_TYPES: LazyLock<Vec<MessageDescriptor>> =
    LazyLock::new(|| Method::gateway_paths().map(|(_, method)| request_type(method)).collect());

const SECRET: &[u8] = b"a secret for tests";

static JWT: LazyLock<Box<Jwt>> = LazyLock::new(|| {
    let mut key = NamedTempFile::new().expect("a temporary file can be created");
    key.write_all(SECRET).expect("a temporary file can be written");
    match AuthToken::parse(&format!("jwt,sign-method=HS256,priv-key={}", key.path().display())) {
        Ok(AuthToken::Jwt(jwt)) => jwt,
        other => panic!("the options are valid: {other:?}"),
    }
});

/// Generates a byte that selects a request type, followed by JSON requests of that type.
pub(crate) fn json(random: &mut Rng) -> Vec<u8> {
    let choice = random.usize(..REQUEST_TYPES.len());
    let kind = &REQUEST_TYPES[choice];
    let texts =
        several(random, 2, |random| write(kind, &message(random, kind)).expect("it is valid"));
    let text = texts.join("\n").replace("\"1\"", pick_word(random, "1 1.0 10e-1 null"));
    [&[choice as u8], text.as_bytes()].concat()
}

/// Checks that a request round-trips between JSON and protobuf.
pub(crate) fn check_json(input: &[u8]) -> bool {
    let Some((choice, body)) = input.split_first() else { return false };
    let kind = &REQUEST_TYPES[usize::from(*choice) % REQUEST_TYPES.len()];
    let streamed = objects(&chunks(body), body.len());
    let texts = streamed.iter().map(|text| &**text).chain([body]);
    let messages: Vec<_> = texts.filter_map(|text| read(kind, text)).collect();
    for message in &messages {
        let text = write(kind, message).expect("the message is valid");
        assert_eq!(read(kind, text.as_bytes()).as_ref(), Some(message), "{text}");
    }
    !messages.is_empty()
}

/// Generates a v2 request as three sections: a header value, a path and a form.
pub(crate) fn form(random: &mut Rng) -> Vec<u8> {
    const SWITCHES: &str =
        "dir noValueOnSuccess prevExist quorum recursive refresh sorted stream wait";
    let field = |random: &mut Rng| match random.u8(..3) {
        0 => format!("{}={}", pick_word(random, "prevIndex ttl waitIndex"), number(random)),
        1 => format!("{}=a+b%20%ff", pick_word(random, "prevValue value")),
        _ => format!("{}={}", pick_word(random, SWITCHES), random.bool()),
    };
    let header = pick(random, &["application/x-www-form-urlencoded", "Basic YTpi"]);
    join(&[
        header,
        pick_word(random, "/ /a/b/ /a/../_b//%2e"),
        &several(random, 4, field).join("&"),
    ])
}

/// Checks that a form value round-trips through percent-encoding.
pub(crate) fn check_form(input: &[u8]) -> bool {
    let [header, path, form] = split(input)[..] else { return false };
    let Some(value) = v2::fuzzing::value(path, form) else { return false };
    let escaped: String = value.iter().map(|byte| format!("%{byte:02x}")).collect();
    assert_eq!(v2::fuzzing::value(path, format!("value={escaped}").as_bytes()), Some(value));
    v2::fuzzing::is_known_header(header)
}

/// Generates a JWT header and its claims as two sections, or a value for `--auth-token`.
pub(crate) fn token(random: &mut Rng) -> Vec<u8> {
    let header = json!({ "alg": pick_word(random, "HS256 HS256 HS256 RS256 none"), "typ": "JWT" });
    let claims =
        json!({ "exp": number(random), "nbf": 0.5, "revision": number(random), "username": "a" });
    match random.u8(..8) {
        0 => pick_word(random, "simple jwt,sign-method=ES256,ttl=1h2.5m").into(),
        _ => join(&[header.to_string(), claims.to_string()]),
    }
}

/// Checks that a token is valid only with the right signature, and that its claims round-trip
/// through signing.
pub(crate) fn check_token(input: &[u8]) -> bool {
    let now = UNIX_EPOCH + Duration::from_secs(1);
    let text = String::from_utf8_lossy(input);
    assert_eq!(JWT.verify(&text, now), None);
    let [header, claims] = split(input)[..] else {
        // Skip the key options, which would open the files that the input names.
        return !text.contains("-key") && AuthToken::parse(&text).is_ok();
    };
    let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let verify_signed_with = |secret: &[u8]| {
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), signed.as_bytes());
        JWT.verify(&format!("{signed}.{}", BASE64.encode(signature)), now)
    };
    assert_eq!(JWT.verify(&format!("{signed}."), now), None);
    assert_eq!(verify_signed_with(b"another secret"), None);
    let Some(claims) = verify_signed_with(SECRET) else { return false };
    let again = JWT.sign(&claims.user, claims.revision, now).expect("the key can sign");
    assert_eq!(JWT.verify(&again, now), Some(claims));
    true
}
