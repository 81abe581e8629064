//! JSON Web Tokens, following the rules of `golang-jwt`, the library that etcd uses.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{GeneralPurpose, general_purpose::NO_PAD};
use parking_lot::RwLock;
use serde_json::{Map, Value, json};

use crate::Error;
use crate::keys::JwtKey;
use crate::method::SigningMethod;

/// URL-safe Base64 without padding. When decoding, the unused bits of the last character may have
/// any value.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// The maximum number of verified tokens to cache. This many use about 2 MB.
const CACHED_TOKENS_MAX: usize = 1_024;

/// Signs and verifies tokens.
pub struct Jwt {
    key: JwtKey,
    /// The name of the signing method.
    method: &'static str,
    /// The encoded JOSE header for the tokens that this instance signs.
    header: String,
    ttl: Duration,
    /// The claims of recently verified tokens. They are cached because a signature check costs more
    /// than serving a request, and because one request can verify its token several times, for rate
    /// limits and for the audit log.
    claims_cache: RwLock<HashMap<Box<str>, Map<String, Value>>>,
}

/// The claims of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The name of the user.
    pub user: String,
    /// The auth revision for which the token was issued.
    pub revision: u64,
}

impl Jwt {
    pub(crate) fn new(method: SigningMethod, key: JwtKey, ttl: Duration) -> Self {
        let header = json!({ "alg": method.name, "typ": "JWT" });
        Self {
            key,
            method: method.name,
            header: BASE64.encode(header.to_string()),
            ttl,
            claims_cache: RwLock::default(),
        }
    }

    /// Creates a token for `user` that expires after the configured TTL.
    ///
    /// # Errors
    ///
    /// Returns [`Error::VerifyOnly`] if there is no private key.
    pub fn sign(&self, user: &str, revision: u64, now: SystemTime) -> Result<String, Error> {
        let expires = (since_epoch(now) + self.ttl).as_secs();
        let claims = json!({ "exp": expires, "revision": revision, "username": user });
        let mut token = format!("{}.{}", self.header, BASE64.encode(claims.to_string()));
        let signature = self.key.sign(token.as_bytes())?;
        token.push('.');
        BASE64.encode_string(signature, &mut token);
        Ok(token)
    }

    /// Returns the claims of `token`, or `None` if it is invalid.
    #[must_use]
    pub fn verify(&self, token: &str, now: SystemTime) -> Option<Claims> {
        if let Some(claims) = self.claims_cache.read().get(token) {
            return Claims::validate(claims, now);
        }
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        // Fast path: most tokens have exactly the header that `sign` writes, which needs no
        // decoding.
        if header != self.header && decode_segment(header)?.get("alg")?.as_str()? != self.method {
            return None;
        }
        let signature = BASE64.decode(signature).ok()?;
        if !self.key.is_valid_signature(signing_input.as_bytes(), &signature) {
            return None;
        }
        let claims = decode_segment(claims)?;
        let validated = Claims::validate(&claims, now)?;
        let mut claims_cache = self.claims_cache.write();
        if claims_cache.len() >= CACHED_TOKENS_MAX {
            claims_cache.clear();
        }
        claims_cache.insert(token.into(), claims);
        Some(validated)
    }
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Jwt");
        debug.field("method", &self.method).field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

impl Claims {
    /// Extracts the claims if the token is valid at `now`. All numbers are read as floating point,
    /// as in `golang-jwt`.
    fn validate(claims: &Map<String, Value>, now: SystemTime) -> Option<Self> {
        let now = since_epoch(now).as_secs() as f64;
        let not_before = date_claim(claims, "nbf", f64::NEG_INFINITY)?;
        let expires = date_claim(claims, "exp", f64::INFINITY)?;
        if now < not_before || now >= expires {
            return None;
        }
        let user = claims.get("username")?.as_str()?.to_owned();
        let revision = claims.get("revision")?.as_f64()? as u64;
        Some(Self { user, revision })
    }
}

/// Returns a date claim in whole seconds, or `None` if it is not a number. An absent or zero claim
/// yields `default`.
fn date_claim(claims: &Map<String, Value>, name: &str, default: f64) -> Option<f64> {
    let seconds = claims.get(name).map_or(Some(0.0), Value::as_f64)?;
    Some(if seconds == 0.0 { default } else { seconds.floor() })
}

/// Decodes the JSON object in one Base64 segment of a token.
fn decode_segment(segment: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64.decode(segment).ok()?).ok()
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}
