//! Authenticates the user of a call, and checks the user's role, rate limit and watcher limit.
//!
//! Users, roles and limits are read from [`state::Published`]. As in etcd, the *auth revision* is a
//! counter that increases with every change to users or roles.

use std::sync::Arc;
use std::time::SystemTime;

use futures_util::stream::{self, BoxStream, StreamExt};
use identity::AuthToken;
use proto::etcdserverpb::RequestHeader;
use services::Caller;
use state::auth;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};
use tracing::warn;

use crate::admission::tenants::WatcherSlot;
use crate::error;
use crate::shared::ApiContext;

/// The authenticated user of a call. It has no name if authentication is disabled, or if the caller
/// sent no credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserIdentity {
    user: Option<Arc<str>>,
    /// The auth revision at which the user authenticated.
    revision: u64,
}

impl UserIdentity {
    pub(crate) fn caller(&self) -> auth::Caller<'_> {
        auth::Caller { user: self.user(), revision: self.revision }
    }

    /// Returns the user name, or an empty string if there is none.
    pub(crate) fn user(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }

    /// Returns the header for this user's commands. Every member checks the user's permission when
    /// it applies a command.
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        let username = self.user.as_ref()?.to_string();
        Some(RequestHeader { username, auth_revision: self.revision, ..RequestHeader::default() })
    }
}

/// Returns the status for a failure to process a password or a token, with etcd's message.
pub(crate) fn credential_error(error: identity::Error) -> Status {
    match error {
        identity::Error::Busy => error::busy(),
        error => Status::unknown(error.to_string()),
    }
}

impl ApiContext {
    /// Identifies the user of a call from its token or its client certificate.
    ///
    /// # Errors
    ///
    /// Fails if the call has an invalid token. A call without credentials succeeds, and has no
    /// user.
    pub(crate) async fn identify(&self, caller: &Caller) -> Result<UserIdentity, Status> {
        if !self.keyspace.peek(|state| state.auth.is_enabled()) {
            return Ok(UserIdentity::default());
        }
        // Boxed, so that the futures of all calls stay small if authentication is disabled.
        let result = Box::pin(self.identify_user(caller)).await;
        if let (Err(status), Some(token)) = (&result, &caller.token)
            && status.code() == Code::Unauthenticated
        {
            warn!("token-fingerprint" = identity::fingerprint(token), "invalid auth token");
        }
        result
    }

    /// Counts a call against its user's rate limit. This ignores invalid credentials. The call's
    /// handler reports them later, so that errors are returned in the same order as in etcd.
    pub(crate) async fn check_caller_rate(&self, caller: &Caller) -> Result<(), Status> {
        if !self.keyspace.peek(|state| state.auth.is_enabled()) {
            return Ok(());
        }
        let user = self.identify_user(caller).await.ok().and_then(|identity| identity.user);
        user.map_or(Ok(()), |user| self.check_rate(&user))
    }

    async fn identify_user(&self, caller: &Caller) -> Result<UserIdentity, Status> {
        let mut claimed_revision = None;
        let user = match (&caller.token, &self.logins.tokens) {
            _ if self.acts_as_root => auth::ROOT.into(),
            (Some(token), AuthToken::Simple) => {
                self.wait_for_login(token).await?;
                self.simple_token_user(token).await?
            }
            (Some(token), AuthToken::Jwt(jwt)) => {
                let claims = jwt.verify(token, SystemTime::now());
                let claims = claims.ok_or_else(error::invalid_auth_token)?;
                self.require_auth_revision(claims.revision).await?;
                claimed_revision = Some(claims.revision);
                claims.user.into()
            }
            (Some(_), AuthToken::Disabled) => return Err(error::invalid_auth_token()),
            (None, _) => match caller.certified_user().filter(|_| self.logins.uses_client_certs) {
                Some(user) => user.into(),
                None => return Ok(UserIdentity::default()),
            },
        };
        if let Some(holder) = caller.connection.budget.holder() {
            holder.set_user(&user);
        }
        let revision =
            claimed_revision.unwrap_or_else(|| self.keyspace.published().auth.revision());
        Ok(UserIdentity { user: Some(user), revision })
    }

    /// Rejects a token from an auth revision that the cluster has not reached. Such a token was
    /// issued before a restore, and its user name may belong to a different user by now.
    async fn require_auth_revision(&self, revision: u64) -> Result<(), Status> {
        let is_reached = || self.keyspace.peek(|state| state.auth.revision() >= revision);
        if !is_reached() {
            // This member may just be lagging behind the one that issued the token.
            self.linearize().await?;
        }
        if is_reached() { Ok(()) } else { Err(error::auth_old_revision()) }
    }

    /// Returns the authenticated user of a call without waiting. Returns `None` if the caller has
    /// no valid credentials, or if this member has not applied the token's login yet.
    pub(crate) fn identify_without_waiting(&self, caller: &Caller) -> Option<Arc<str>> {
        match (&caller.token, &self.logins.tokens) {
            _ if self.acts_as_root => Some(auth::ROOT.into()),
            (Some(token), AuthToken::Simple) => self.keyspace.user_of(token),
            (Some(token), AuthToken::Jwt(jwt)) => {
                Some(jwt.verify(token, SystemTime::now())?.user.into())
            }
            (Some(_), AuthToken::Disabled) => None,
            (None, _) => {
                caller.certified_user().filter(|_| self.logins.uses_client_certs).map(Into::into)
            }
        }
    }

    /// Returns an endless stream that yields after users or roles have changed, or authentication
    /// was enabled.
    pub(crate) fn auth_changes(&self) -> BoxStream<'static, ()> {
        let changes = stream::unfold(self.keyspace.watch_auth(), async |mut changes| {
            changes.changed().await.ok().map(|()| ((), changes))
        });
        changes.chain(stream::pending()).boxed()
    }

    pub(crate) fn has_user(&self, name: &str) -> bool {
        self.keyspace.peek(|state| state.auth.roles_of(name, name).is_ok())
    }

    /// Returns the user that a simple token belongs to.
    async fn simple_token_user(&self, token: &str) -> Result<Arc<str>, Status> {
        let mut user = self.keyspace.user_of(token);
        // A simple token in etcd's format contains the index of the entry that precedes its login
        // entry. The login itself may therefore not be applied yet, so catch up and look again.
        if user.is_none() && !self.policy().has_exact_token_index {
            self.linearize().await?;
            user = self.keyspace.user_of(token);
        }
        user.ok_or_else(error::invalid_auth_token)
    }

    /// Waits until this member has applied the login entry that created a simple token. The token
    /// has the form `<random prefix>.<Raft index>`.
    async fn wait_for_login(&self, token: &str) -> Result<(), Status> {
        let index = token.split_once('.').and_then(|(_, index)| index.parse().ok());
        let index: u64 = index.ok_or_else(error::invalid_auth_token)?;
        if self.handle.cluster().published().applied.index.0 >= index {
            return Ok(());
        }
        let mut published = self.keyspace.watch_published();
        let applied = published.wait_for(|state| state.applied.index.0 >= index);
        match timeout(self.handle.config().request_timeout, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(error::stopped()),
            // The token may be forged, with an index that the log never reaches.
            Err(_) => Err(error::invalid_auth_token()),
        }
    }

    /// Rejects an anonymous caller, if authentication is enabled.
    pub(crate) async fn require_user(&self, caller: &Caller) -> Result<UserIdentity, Status> {
        let identity = self.identify(caller).await?;
        if identity.user.is_none() && self.keyspace.published().auth.is_enabled() {
            return Err(error::user_empty());
        }
        Ok(identity)
    }

    /// Like [`require_root`](Self::require_root), but stricter while authentication is disabled: a
    /// cluster with its own CA then requires the client certificate of a root user.
    ///
    /// Without this check, any client could fetch the CA keys while authentication is disabled, and
    /// could keep using them after it is enabled.
    pub(crate) async fn require_verified_root(&self, caller: &Caller) -> Result<(), Status> {
        if !self.has_own_ca || self.acts_as_root {
            return self.require_root(caller).await;
        }
        let identity = self.identify(caller).await?;
        let auth = Arc::clone(&self.keyspace.published().auth);
        if auth.is_enabled() {
            return auth
                .check_root(identity.user())
                .map_err(|refusal| error::from_refusal(refusal.into()));
        }
        let is_root = |user: &str| {
            user == auth::ROOT
                || auth
                    .roles_of(user, user)
                    .is_ok_and(|roles| roles.iter().any(|role| role == auth::ROOT))
        };
        let message = "etcdd: permission denied: this needs the certificate of a user with the \
                   role root, even while authentication is disabled";
        caller
            .certified_user()
            .is_some_and(is_root)
            .then_some(())
            .ok_or_else(|| Status::permission_denied(message))
    }

    /// Rejects a caller without the `root` role, if authentication is enabled.
    pub(crate) async fn require_root(&self, caller: &Caller) -> Result<(), Status> {
        let identity = self.identify(caller).await?;
        let permitted = self.keyspace.published().auth.check_root(identity.user());
        permitted.map_err(|refusal| error::from_refusal(refusal.into()))
    }
}

impl ApiContext {
    /// Returns whether per-user limits must be checked: at least one user has a limit, and the call
    /// does not come from the member itself.
    pub(crate) fn has_user_limits(&self) -> bool {
        !self.acts_as_root && self.keyspace.peek(|state| state.limits().has_user_limits())
    }

    /// Counts a call against the user's rate limit, and rejects it if the limit is reached.
    pub(crate) fn check_rate(&self, user: &str) -> Result<(), Status> {
        let limit = self.keyspace.peek(|state| state.limits().user(user)?.requests_per_second);
        limit.map_or(Ok(()), |per_second| self.tenants.check_rate(user, per_second, Instant::now()))
    }

    /// Counts a new watcher against the user's watcher limit, and rejects it if the limit is
    /// reached.
    pub(crate) fn acquire_watcher_slot(&self, user: &str) -> Result<WatcherSlot, Status> {
        if user.is_empty() || self.acts_as_root {
            return Ok(WatcherSlot::default());
        }
        let limit = self.keyspace.peek(|state| state.limits().user(user)?.watchers_max);
        self.tenants.add_watcher(user, limit)
    }
}
