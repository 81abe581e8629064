//! Parses the value of the server's `--auth-token` flag.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::warn;

use crate::keys::{JwtKey, KeyFile};
use crate::method::SigningMethod;
use crate::{Error, Jwt};

/// The token lifetime if there is no `ttl` option.
const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// The kind of token that users receive when they authenticate.
#[derive(Debug)]
pub enum AuthToken {
    /// Tokens are stored in each member's memory.
    Simple,
    /// Tokens are signed, and valid on every member that has the key.
    Jwt(Box<Jwt>),
    /// No token is valid. As in etcd, every attempt to authenticate fails as if the password were
    /// wrong.
    Disabled,
}

impl AuthToken {
    /// Parses a value such as `simple` or `jwt,priv-key=a.pem,sign-method=RS256,ttl=10m`, and loads
    /// the key files that it specifies.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed, a file cannot be read, or the keys do not match the signing
    /// method or each other.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut fields = text.split(',');
        let kind = fields.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for field in fields {
            let option = field.split_once('=').filter(|(_, value)| !value.contains('='));
            let Some((name, value)) = option else {
                return Err(invalid(field, "is not of the form name=value"));
            };
            if options.insert(name, value).is_some() {
                return Err(invalid(name, "is given twice"));
            }
        }
        match kind {
            "simple" => {
                warn!("simple token is not cryptographically signed");
                Ok(Self::Simple)
            }
            "jwt" => Ok(Self::Jwt(Box::new(parse_jwt_options(options)?))),
            "" => Ok(Self::Disabled),
            _ => Err(invalid(kind, "is neither simple nor jwt")),
        }
    }
}

fn invalid(field: &str, reason: &str) -> Error {
    Error::Options(format!("{} {reason}", go::quote(field.as_bytes())))
}

fn parse_jwt_options(mut options: BTreeMap<&str, &str>) -> Result<Jwt, Error> {
    let mut take = |name: &str| options.remove(name).filter(|value| !value.is_empty());
    let method = take("sign-method");
    let ttl = take("ttl");
    let private = take("priv-key");
    let public = take("pub-key");
    if !options.is_empty() {
        warn!("keys" = ?options.into_keys().collect::<Vec<_>>(), "unknown JWT options");
    }
    let ttl = ttl
        .map_or(Ok(TTL_DEFAULT), go::parse_duration)
        .map_err(|error| Error::Options(error.to_string()))?;
    let private = read_key_file("priv-key", private)?;
    let public = read_key_file("pub-key", public)?;
    let method = SigningMethod::from_name(method.unwrap_or_default())?;
    Ok(Jwt::new(method, JwtKey::load(method, private, public)?, ttl))
}

/// Reads the key file at `path`, which is the value of `option`. An empty file counts as a missing
/// option.
fn read_key_file<'a>(
    option: &'static str,
    path: Option<&'a str>,
) -> Result<Option<KeyFile<'a>>, Error> {
    let Some(path) = path else { return Ok(None) };
    let bytes = go::read_input(path.as_ref()).map_err(|error| {
        Error::Options(format!("{option}: open {path}: {}", go::os_error_message(&error)))
    })?;
    Ok((!bytes.is_empty()).then_some(KeyFile { option, path, bytes }))
}
