//! The tokens by which members recognize the user of a client.
//!
//! A client that has a user's name and password exchanges them for a token when it first needs one.
//! Members can reject a token later: a restart makes them forget it, it expires, or users and roles
//! have changed. The client then gets a new one.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use proto::Reason;
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use services::Caller;
use tokio::sync;
use tokio::time::Instant;

use crate::call::{CallDeadlines, ResponseSlot, with_deadline};
use crate::connection::token_metadata;
use crate::error::Error;
use crate::pool::{Pool, PoolMember};
use crate::retry_policy::RequestPolicy;

/// How often in a row a request is sent again with a new token. One new token is usually enough. If
/// other clients change users or roles at the same time, it can be outdated, too.
pub(crate) const TOKEN_REFRESHES_MAX: usize = 3;

/// How long an authentication may take for a request that has no timeout. All requests wait for the
/// same authentication, so a member that does not answer must not stop it for ever. Members need
/// about 0.1 s to check a password, or some seconds if its hash is very strong.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// By what the members recognize the user of a client.
#[derive(Clone, Eq, PartialEq)]
pub enum Credentials {
    /// A token, for example a JWT. The client sends it with each call and never replaces it.
    Token(String),
    /// A user's name and password. The client gets tokens for them.
    User {
        /// The name of the user.
        name: String,
        /// The password of the user.
        password: String,
    },
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(_) => f.debug_struct("Token").finish_non_exhaustive(),
            Self::User { name, password: _ } => {
                f.debug_struct("User").field("name", name).finish_non_exhaustive()
            }
        }
    }
}

/// What a client adds to its requests so that members recognize its user.
#[derive(Clone, Default)]
pub(crate) struct ClientToken {
    /// Differs for each token that a client gets.
    serial: u64,
    /// None if the client has no credentials, or if the cluster does not use authentication.
    value: Option<Arc<str>>,
}

impl ClientToken {
    fn new(text: &str) -> Result<Self, Error> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        if token_metadata(text).is_none() {
            return Err(Error::Credentials {
                why: "the token contains characters that requests cannot contain",
            });
        }
        let value = (!text.is_empty()).then(|| Arc::from(text));
        Ok(Self { serial: NEXT.fetch_add(1, Ordering::Relaxed), value })
    }

    /// Gives the token to the caller of a request.
    pub(crate) fn add_to(&self, caller: &mut Caller) {
        caller.token.clone_from(&self.value);
    }
}

/// Gets and keeps the token of a client.
pub(crate) struct TokenCache {
    pool: Arc<Pool>,
    source: TokenSource,
}

enum TokenSource {
    /// The client has no credentials. Members may recognize it by its certificate.
    Anonymous,
    Fixed(ClientToken),
    Password(PasswordLogin),
}

struct PasswordLogin {
    name: String,
    password: String,
    /// None until the client needs a token, and after a member has rejected the last one.
    current: Mutex<Option<ClientToken>>,
    /// Held during an authentication, so that concurrent calls share one.
    authenticating: sync::Mutex<()>,
}

impl TokenCache {
    /// # Errors
    ///
    /// When a given token contains characters that requests cannot contain.
    pub(crate) fn new(pool: &Arc<Pool>, credentials: Option<&Credentials>) -> Result<Self, Error> {
        let source = match credentials {
            None => TokenSource::Anonymous,
            Some(Credentials::Token(token)) => TokenSource::Fixed(ClientToken::new(token)?),
            Some(Credentials::User { name, password }) => TokenSource::Password(PasswordLogin {
                name: name.clone(),
                password: password.clone(),
                current: Mutex::new(None),
                authenticating: sync::Mutex::new(()),
            }),
        };
        Ok(Self { pool: Arc::clone(pool), source })
    }

    /// Takes the current token of another client with the same credentials.
    pub(crate) fn copy_from(&self, other: &Self) {
        if let (TokenSource::Password(own), TokenSource::Password(other)) =
            (&self.source, &other.source)
        {
            let token = other.current().clone();
            *own.current() = token;
        }
    }

    /// The token for the next request. Authenticates the user if there is none.
    pub(crate) async fn get(&self, deadline: Option<Instant>) -> Result<ClientToken, Error> {
        let user = match &self.source {
            TokenSource::Anonymous => return Ok(ClientToken::default()),
            TokenSource::Fixed(token) => return Ok(token.clone()),
            TokenSource::Password(user) => user,
        };
        if let Some(token) = user.current().clone() {
            return Ok(token);
        }
        let timed_out = || Error::Deadline { last: None };
        let guard =
            with_deadline(deadline, user.authenticating.lock()).await.ok_or_else(timed_out)?;
        // Another call may have authenticated the user meanwhile.
        if let Some(token) = user.current().clone() {
            return Ok(token);
        }
        let auth_deadline = deadline.unwrap_or_else(|| Instant::now() + AUTHENTICATION_TIMEOUT);
        let token =
            match authenticate(&self.pool, Some(auth_deadline), &user.name, &user.password).await {
                Ok(response) => ClientToken::new(&response.token)?,
                Err(error) if error.reason() == Reason::AuthNotEnabled => ClientToken::new("")?,
                Err(error) => return Err(error),
            };
        *user.current() = Some(token.clone());
        drop(guard);
        Ok(token)
    }

    /// Forgets a token, so that the next request gets a new one. Does nothing if there is a newer
    /// one already.
    pub(crate) fn invalidate(&self, token: &ClientToken) {
        if let TokenSource::Password(user) = &self.source {
            user.current().take_if(|current| current.serial == token.serial);
        }
    }

    /// Whether a request that a member rejected with this error may succeed with a new token. The
    /// member has not executed the request, so this holds for writes, too.
    pub(crate) fn allows_retry(&self, error: &Error) -> bool {
        match (&self.source, error.reason()) {
            // The member recognized the user by a certificate, and users or roles changed before it
            // executed the request.
            (TokenSource::Anonymous, Reason::AuthOldRevision) => true,
            (TokenSource::Password(_), reason) => matches!(
                reason,
                Reason::AuthOldRevision | Reason::InvalidAuthToken | Reason::UserEmpty
            ),
            (TokenSource::Anonymous | TokenSource::Fixed(_), _) => false,
        }
    }
}

impl fmt::Debug for TokenCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

impl PasswordLogin {
    fn current(&self) -> MutexGuard<'_, Option<ClientToken>> {
        self.current.lock()
    }
}

/// Asks the members for a token.
pub(crate) async fn authenticate(
    pool: &Pool,
    deadline: Option<Instant>,
    name: &str,
    password: &str,
) -> Result<AuthenticateResponse, Error> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let slot = ResponseSlot::new();
    let attempt = |link: Arc<PoolMember>, caller: Caller| {
        let request = request.clone();
        slot.capture(async move { link.services.auth.authenticate(&caller, request).await })
    };
    let caller = pool.caller();
    pool.call(CallDeadlines::single(deadline), request.retry_policy(), &caller, &attempt).await?;
    Ok(slot.take())
}
