//! Tests of tokens and the `--auth-token` options, through the API that the server uses.
//!
//! The `fixtures` directory contains keys, and a `tokens` file with one token per signing method,
//! signed by golang-jwt v5.3.1. These commands regenerate the keys:
//!
//! ```sh
//! openssl genrsa -traditional -out rsa-pkcs1.pem 2048
//! openssl genrsa -out rsa-small.pem 1024
//! openssl pkcs8 -topk8 -nocrypt -in rsa-pkcs1.pem -out rsa.pem
//! openssl rsa -in rsa.pem -RSAPublicKey_out -out rsa-public-pkcs1.pem
//! openssl ecparam -genkey -noout -name prime256v1 -out p256-sec1.pem
//! openssl ecparam -genkey -name prime256v1 -out p256-parameters.pem
//! openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out p256-other.pem
//! openssl pkcs8 -topk8 -nocrypt -in p256-sec1.pem -out p256.pem
//! openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out p384.pem
//! openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.pem
//! openssl genpkey -algorithm ed25519 -out ed25519.pem
//! for key in rsa rsa-small p256 p384 p521 ed25519; do
//!     openssl pkey -in $key.pem -pubout -out $key-public.pem
//! done
//! for key in rsa p256; do
//!     openssl req -x509 -key $key.pem -subj /CN=etcdd -days 36500 -out $key-certificate.pem
//! done
//! echo "a secret" >secret
//! ```
//!
//! This Go code regenerates the tokens. `key` is a key that golang-jwt parsed from one of those
//! files, and `name` is the signing method:
//!
//! ```go
//! claims := jwt.MapClaims{"username": "alice", "revision": uint64(7), "exp": 1700000300}
//! token, err := jwt.NewWithClaims(jwt.GetSigningMethod(name), claims).SignedString(key)
//! fmt.Println(name, token)
//! ```

mod options;
mod signing;
mod validity;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use identity::{AuthToken, Claims, Error, Jwt};

/// The signing methods, each with the file names of its private and public key.
const METHODS: [(&str, &str, &str); 13] = [
    ("HS256", "secret", ""),
    ("HS384", "secret", ""),
    ("HS512", "secret", ""),
    ("RS256", "rsa.pem", "rsa-public.pem"),
    ("RS384", "rsa.pem", "rsa-public.pem"),
    ("RS512", "rsa.pem", "rsa-public.pem"),
    ("PS256", "rsa.pem", "rsa-public.pem"),
    ("PS384", "rsa.pem", "rsa-public.pem"),
    ("PS512", "rsa.pem", "rsa-public.pem"),
    ("ES256", "p256.pem", "p256-public.pem"),
    ("ES384", "p384.pem", "p384-public.pem"),
    ("ES512", "p521.pem", "p521-public.pem"),
    ("EdDSA", "ed25519.pem", "ed25519-public.pem"),
];

fn fixture_path(fixture: &str) -> String {
    format!("{}/tests/tokens/fixtures/{fixture}", env!("CARGO_MANIFEST_DIR"))
}

/// Parses JWT options in which `@` stands for the fixtures directory.
fn load(options: &str) -> Result<Jwt, Error> {
    match AuthToken::parse(&format!("jwt,{}", options.replace('@', &fixture_path(""))))? {
        AuthToken::Jwt(jwt) => Ok(*jwt),
        other => panic!("{options}: {other:?}"),
    }
}

fn jwt(options: &str) -> Jwt {
    load(options).unwrap_or_else(|error| panic!("{options}: {error}"))
}

/// Returns the token that golang-jwt signed with `method`.
fn golang_token(method: &str) -> String {
    let tokens =
        std::fs::read_to_string(fixture_path("tokens")).expect("the fixtures are complete");
    let mut lines = tokens.lines().filter_map(|line| line.split_once(' '));
    let (_, token) = lines.find(|(name, _)| *name == method).expect("each method has a token");
    token.to_owned()
}

fn unix_time(seconds: f64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs_f64(seconds)
}

/// The Unix time at which the golang-jwt tokens were issued. They expire 5 minutes later.
const ISSUED_AT: f64 = 1_700_000_000.0;

/// Returns the claims in the golang-jwt tokens.
fn alice() -> Claims {
    Claims { user: "alice".to_owned(), revision: 7 }
}
