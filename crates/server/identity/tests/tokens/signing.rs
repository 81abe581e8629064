//! Tests of all signing methods and key formats.

use identity::Error;

use crate::{ISSUED_AT, METHODS, alice, fixture_path, golang_token, jwt, load, unix_time};

#[test]
fn every_method_signs_and_verifies() {
    for (method, private, public) in METHODS {
        let signer = jwt(&format!("sign-method={method},priv-key=@{private}"));
        let token = signer.sign("alice", 7, unix_time(ISSUED_AT)).expect("there is a private key");
        assert_eq!(signer.verify(&token, unix_time(ISSUED_AT)), Some(alice()), "{method}");
        if !public.is_empty() {
            let verifier = jwt(&format!("sign-method={method},pub-key=@{public}"));
            assert_eq!(verifier.verify(&token, unix_time(ISSUED_AT)), Some(alice()), "{method}");
            assert_eq!(
                verifier.sign("alice", 7, unix_time(ISSUED_AT)),
                Err(Error::VerifyOnly),
                "{method}"
            );
        }
    }
}

#[test]
fn tokens_are_interchangeable_with_those_of_golang_jwt() {
    for (method, private, _) in METHODS {
        let signer = jwt(&format!("sign-method={method},priv-key=@{private}"));
        let token = golang_token(method);
        assert_eq!(signer.verify(&token, unix_time(ISSUED_AT)), Some(alice()), "{method}");
        // Only these methods are deterministic; the others use randomized signatures.
        if ["HS", "RS", "Ed"].contains(&&method[..2]) {
            assert_eq!(signer.sign("alice", 7, unix_time(ISSUED_AT)), Ok(token), "{method}");
        }
    }
}

#[test]
fn all_key_formats_of_golang_jwt_are_accepted() {
    let formats = [
        ("RS256", "priv-key=@rsa-pkcs1.pem"),
        ("RS256", "pub-key=@rsa-public-pkcs1.pem"),
        ("RS256", "pub-key=@rsa-certificate.pem"),
        ("RS256", "priv-key=@rsa-pkcs1.pem,pub-key=@rsa-certificate.pem"),
        ("ES256", "priv-key=@p256-sec1.pem"),
        ("ES256", "pub-key=@p256-certificate.pem"),
        ("ES256", "priv-key=@p256-sec1.pem,pub-key=@p256-public.pem"),
        ("EdDSA", "priv-key=@ed25519.pem,pub-key=@ed25519-public.pem"),
    ];
    for (method, keys) in formats {
        let claims = jwt(&format!("sign-method={method},{keys}"))
            .verify(&golang_token(method), unix_time(ISSUED_AT));
        assert_eq!(claims, Some(alice()), "{method} {keys}");
    }
}

#[test]
fn pem_files_may_have_crlf_and_a_byte_order_mark() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("key.pem");
    for name in ["rsa-public.pem", "rsa.pem"] {
        let text = std::fs::read_to_string(fixture_path(name)).expect("the fixtures are complete");
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        std::fs::write(&file, text).expect("the directory is writable");
        let option = if name == "rsa.pem" { "priv-key" } else { "pub-key" };
        let key = jwt(&format!("sign-method=RS256,{option}={}", file.display()));
        assert_eq!(
            key.verify(&golang_token("RS256"), unix_time(ISSUED_AT)),
            Some(alice()),
            "{name}"
        );
    }
}

#[test]
fn only_the_configured_method_and_key_are_valid() {
    let keys = METHODS.map(|(method, private, _)| {
        (method, jwt(&format!("sign-method={method},priv-key=@{private}")))
    });
    for (method, key) in &keys {
        for (other, ..) in METHODS.iter().filter(|(other, ..)| other != method) {
            assert_eq!(
                key.verify(&golang_token(other), unix_time(ISSUED_AT)),
                None,
                "{method} {other}"
            );
        }
    }
    let other = jwt("sign-method=ES256,priv-key=@p256-other.pem");
    let token = other.sign("alice", 7, unix_time(ISSUED_AT)).expect("there is a private key");
    assert_eq!(
        jwt("sign-method=ES256,priv-key=@p256.pem").verify(&token, unix_time(ISSUED_AT)),
        None
    );
    // Algorithm confusion: a token signed with the public key as an HMAC secret must be rejected.
    let public = jwt("sign-method=HS256,priv-key=@rsa-public.pem");
    let token = public.sign("alice", 7, unix_time(ISSUED_AT)).expect("there is a secret");
    assert_eq!(
        jwt("sign-method=RS256,pub-key=@rsa-public.pem").verify(&token, unix_time(ISSUED_AT)),
        None
    );
}

#[test]
fn unusable_keys_are_rejected() {
    let cases = [
        (
            "sign-method=HS256,pub-key=@rsa-public.pem",
            "auth: missing key data (HS256 needs a secret in the file priv-key)",
        ),
        (
            "sign-method=RS256",
            "auth: missing key data (RS256 needs a key in the file priv-key or pub-key)",
        ),
        (
            "sign-method=ES256,priv-key=@p256-other.pem,pub-key=@p256-public.pem",
            "auth: public and private keys don't match",
        ),
        (
            "sign-method=RS256,priv-key=@secret",
            "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key (priv-key @secret)",
        ),
        (
            "sign-method=RS256,priv-key=@rsa-small.pem",
            "key is not a valid RSA private key (priv-key @rsa-small.pem: RS256 needs an RSA key \
             with 2048 to 8192 bits, and the first PEM block has the label \"PRIVATE KEY\")",
        ),
        (
            "sign-method=PS256,pub-key=@rsa-small-public.pem",
            "key is not a valid RSA public key (pub-key @rsa-small-public.pem: PS256 needs an RSA \
             key with 2048 to 8192 bits, and the first PEM block has the label \"PUBLIC KEY\")",
        ),
        (
            "sign-method=ES384,pub-key=@p256-public.pem",
            "key is not a valid ECDSA public key (pub-key @p256-public.pem: ES384 needs an ECDSA \
             key on the curve P384, and the first PEM block has the label \"PUBLIC KEY\")",
        ),
        (
            "sign-method=ES256,priv-key=@p256-parameters.pem",
            "key is not a valid ECDSA private key (priv-key @p256-parameters.pem: ES256 needs an \
             ECDSA key on the curve P256, and the first PEM block has the label \"EC PARAMETERS\")",
        ),
        (
            "sign-method=EdDSA,priv-key=@p256.pem",
            "key is not a valid Ed25519 private key (priv-key @p256.pem: EdDSA needs an Ed25519 \
             key, and the first PEM block has the label \"PRIVATE KEY\")",
        ),
    ];
    for (options, text) in cases {
        let error = load(options).err().map(|error| error.to_string());
        assert_eq!(error, Some(text.replace('@', &fixture_path(""))), "{options}");
    }
}

/// OpenSSL signed these tokens with `-sigopt rsa_pss_saltlen:max`, except the PS384 one, which has
/// salt length 0.
#[test]
fn a_pss_salt_can_have_any_length() {
    for line in include_str!("fixtures/salted-tokens").lines() {
        let (method, token) = line.split_once(' ').expect("a line has a method and a token");
        let signer = jwt(&format!("sign-method={method},priv-key=@rsa.pem"));
        let other = signer.sign("root", 7, unix_time(ISSUED_AT)).expect("there is a private key");
        let (claims, _) = other.rsplit_once('.').expect("a token has a signature");
        let (_, signature) = token.rsplit_once('.').expect("a token has a signature");
        for key in ["priv-key=@rsa.pem", "pub-key=@rsa-certificate.pem"] {
            let key = jwt(&format!("sign-method={method},{key}"));
            assert_eq!(key.verify(token, unix_time(ISSUED_AT)), Some(alice()), "{method}");
            assert_eq!(
                key.verify(&format!("{claims}.{signature}"), unix_time(ISSUED_AT)),
                None,
                "{method}"
            );
        }
    }
}
