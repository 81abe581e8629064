//! The identities under which a script sends requests, and the credentials that they present.

use std::collections::BTreeMap;
use std::fmt;

use tonic::Request;

/// The token header that etcd's own clients use.
const TOKEN: &str = "token";

/// The token header that HTTP clients use.
const AUTHORIZATION: &str = "authorization";

/// The sender of requests.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum Caller {
    /// A client without a token.
    #[default]
    Anonymous,
    /// A user, with the newest token that the server has issued. If there is none, the request has
    /// no token.
    User(String),
    /// Like [`Caller::User`], but with the token in the header that HTTP clients use.
    Bearer(String),
    /// A client with this token.
    Token(String),
    /// A client whose certificate has this common name, without a token. Later callers use the same
    /// connection.
    Certificate(String),
}

impl Caller {
    /// Parses a script line that selects a caller. Returns `None` if the line is another kind of
    /// step.
    pub(crate) fn parse(head: &str, rest: &str) -> Option<Self> {
        let rest = rest.to_owned();
        match head {
            "as" if rest.is_empty() => Some(Self::Anonymous),
            "as" => Some(Self::User(rest)),
            "bearer" => Some(Self::Bearer(rest)),
            "token" => Some(Self::Token(rest)),
            "certificate" => Some(Self::Certificate(rest)),
            _ => None,
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("as"),
            Self::User(name) => write!(f, "as {name}"),
            Self::Bearer(name) => write!(f, "bearer {name}"),
            Self::Token(token) => write!(f, "token {token}"),
            Self::Certificate(name) => write!(f, "certificate {name}"),
        }
    }
}

/// The current caller, and the tokens that the server has issued.
#[derive(Default)]
pub(crate) struct Callers {
    /// The sender of the next request.
    pub(crate) current: Caller,
    /// The newest token of each user.
    tokens: BTreeMap<String, String>,
}

/// The name and value of a caller's token header, or `None` if the caller has no token.
#[derive(Clone)]
pub(crate) struct AuthHeader(Option<(&'static str, String)>);

impl Callers {
    /// Records a token that the server has issued.
    pub(crate) fn record(&mut self, user: String, token: String) {
        self.tokens.insert(user, token);
    }

    /// Returns the token header for the next request.
    pub(crate) fn auth_header(&self) -> AuthHeader {
        let token_of = |user: &String| self.tokens.get(user).cloned();
        AuthHeader(match &self.current {
            Caller::Anonymous | Caller::Certificate(_) => None,
            Caller::User(name) => token_of(name).map(|token| (TOKEN, token)),
            Caller::Bearer(name) => {
                token_of(name).map(|token| (AUTHORIZATION, format!("Bearer {token}")))
            }
            Caller::Token(token) => Some((TOKEN, token.clone())),
        })
    }
}

impl AuthHeader {
    /// Wraps a message in a request that carries this header.
    pub(crate) fn attach<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some((name, value)) = &self.0 {
            let value = value.parse().expect("tokens consist of ASCII characters");
            request.metadata_mut().insert(*name, value);
        }
        request
    }
}
