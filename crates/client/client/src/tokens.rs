//! Obtains, caches and refreshes the client's auth token.
//!
//! A client with a user name and password exchanges them for a token when it first needs one. A
//! member can reject the token later: because the member has restarted, the token has expired, or
//! users and roles have changed. The client then authenticates again.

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

/// The maximum number of consecutive retries with a new token. One is usually enough, but the new
/// token can be stale too if other clients are changing users or roles.
pub(crate) const TOKEN_REFRESHES_MAX: usize = 3;

/// The authentication timeout for a request that has no timeout of its own. All requests wait for
/// the same authentication, so an unresponsive member must not block it forever. Members need about
/// 0.1 s to check a password, or several seconds with a high hash cost.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How a client identifies its user to the cluster.
#[derive(Clone, Eq, PartialEq)]
pub enum Credentials {
    /// A token, for example a JWT. The client sends it with each call and never replaces it.
    Token(String),
    /// A user name and password, which the client exchanges for tokens as needed.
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

/// The auth token that a client attaches to its requests.
#[derive(Clone, Default)]
pub(crate) struct ClientToken {
    /// A unique number, by which `invalidate` distinguishes this token from a newer one.
    serial: u64,
    /// `None` if the client has no credentials, or if the cluster has authentication disabled.
    value: Option<Arc<str>>,
}

impl ClientToken {
    fn new(text: &str) -> Result<Self, Error> {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);
        if token_metadata(text).is_none() {
            return Err(Error::Credentials {
                why: "the token contains characters that requests cannot contain",
            });
        }
        let value = (!text.is_empty()).then(|| Arc::from(text));
        Ok(Self { serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed), value })
    }

    /// Attaches the token to a call.
    pub(crate) fn add_to(&self, caller: &mut Caller) {
        caller.token.clone_from(&self.value);
    }
}

/// Obtains and caches a client's auth token.
pub(crate) struct TokenCache {
    pool: Arc<Pool>,
    source: TokenSource,
}

enum TokenSource {
    /// The client has no credentials. Members may still identify it by its certificate.
    Anonymous,
    Fixed(ClientToken),
    Password(PasswordLogin),
}

struct PasswordLogin {
    name: String,
    password: String,
    /// `None` until the client needs a token, and after a member has rejected the last one.
    cached_token: Mutex<Option<ClientToken>>,
    /// Locked during an authentication, so that concurrent calls share one.
    authenticating: sync::Mutex<()>,
}

impl TokenCache {
    /// Creates a cache for `credentials`, without contacting the cluster.
    ///
    /// # Errors
    ///
    /// Fails if a fixed token contains characters that are invalid in gRPC metadata.
    pub(crate) fn new(pool: &Arc<Pool>, credentials: Option<&Credentials>) -> Result<Self, Error> {
        let source = match credentials {
            None => TokenSource::Anonymous,
            Some(Credentials::Token(token)) => TokenSource::Fixed(ClientToken::new(token)?),
            Some(Credentials::User { name, password }) => TokenSource::Password(PasswordLogin {
                name: name.clone(),
                password: password.clone(),
                cached_token: Mutex::new(None),
                authenticating: sync::Mutex::new(()),
            }),
        };
        Ok(Self { pool: Arc::clone(pool), source })
    }

    /// Copies the current token of another client that has the same credentials.
    pub(crate) fn copy_from(&self, other: &Self) {
        if let (TokenSource::Password(own_login), TokenSource::Password(other)) =
            (&self.source, &other.source)
        {
            let token = other.cached_token().clone();
            *own_login.cached_token() = token;
        }
    }

    /// Returns the token for the next request. Authenticates first if none is cached.
    pub(crate) async fn get(&self, deadline: Option<Instant>) -> Result<ClientToken, Error> {
        let login = match &self.source {
            TokenSource::Anonymous => return Ok(ClientToken::default()),
            TokenSource::Fixed(token) => return Ok(token.clone()),
            TokenSource::Password(login) => login,
        };
        if let Some(token) = login.cached_token().clone() {
            return Ok(token);
        }
        let timed_out = || Error::Deadline { last: None };
        let guard =
            with_deadline(deadline, login.authenticating.lock()).await.ok_or_else(timed_out)?;
        // Another call may have authenticated the user meanwhile.
        if let Some(token) = login.cached_token().clone() {
            return Ok(token);
        }
        let auth_deadline = deadline.unwrap_or_else(|| Instant::now() + AUTHENTICATION_TIMEOUT);
        let token =
            match authenticate(&self.pool, Some(auth_deadline), &login.name, &login.password).await
            {
                Ok(response) => ClientToken::new(&response.token)?,
                Err(error) if error.reason() == Reason::AuthNotEnabled => ClientToken::new("")?,
                Err(error) => return Err(error),
            };
        *login.cached_token() = Some(token.clone());
        drop(guard);
        Ok(token)
    }

    /// Discards `token`, so that the next request gets a new one. Does nothing if a newer token is
    /// already cached.
    pub(crate) fn invalidate(&self, token: &ClientToken) {
        if let TokenSource::Password(login) = &self.source {
            login.cached_token().take_if(|current| current.serial == token.serial);
        }
    }

    /// Returns whether a request that failed with `error` may succeed with a new token. In that
    /// case the member has not executed the request, so writes can be retried too.
    pub(crate) fn allows_retry(&self, error: &Error) -> bool {
        match (&self.source, error.reason()) {
            // The member identified the user by a certificate, and users or roles changed before it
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
    fn cached_token(&self) -> MutexGuard<'_, Option<ClientToken>> {
        self.cached_token.lock()
    }
}

/// Exchanges a user name and password for a token, retrying across the pool's members.
pub(crate) async fn authenticate(
    pool: &Pool,
    deadline: Option<Instant>,
    name: &str,
    password: &str,
) -> Result<AuthenticateResponse, Error> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let slot = ResponseSlot::new();
    let attempt = |member: Arc<PoolMember>, caller: Caller| {
        let request = request.clone();
        slot.capture(async move { member.services.auth.authenticate(&caller, request).await })
    };
    let caller = pool.caller();
    pool.call(CallDeadlines::single(deadline), request.retry_policy(), &caller, &attempt).await?;
    Ok(slot.take())
}
