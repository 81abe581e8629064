//! The state machine's interface for etcd's v2 API. The store itself is in the `v2store` crate.
//!
//! ```text
//!   Request ──► command ──► log ──► Outcome::V2
//!   Published::v2 ──► Store::get, Watch::poll
//! ```
//!
//! A v2 request creates no revision, and no event for v3 watchers. Nodes expire when a
//! [sync](Request::sync) request is applied. The state machine has no wall clock, so its owner must
//! propose that request at [`Store::next_expiry_ns`].
//!
//! A request is proposed as an [`OwnCommand::V2`](crate::OwnCommand::V2), and its response is an
//! [`Outcome::V2`](crate::Outcome::V2).

use auth::Auth;
use backend::{Fault, View};
pub use v2store::{
    Action, Code, Counters, DEPTH_MAX, EVENTS_MAX, Event, Listing, Method, Node, Path, Rejection,
    Request, Scope, Store, Summary, WatchCursor,
};

pub use crate::codec::operation::v2_request as request;
use crate::published::Published;
use crate::refusal::Refusal;

/// Checks that v3 authentication lets `user` access the v2 store. `user` is a v3 user, or empty.
/// Writes are checked again when they are applied.
///
/// While v3 authentication is enabled, only v3 users with the `root` role can use the store, until
/// one of them enables v2 authentication. From then on this check passes, and the v2 HTTP API
/// checks its own v2 users.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the user lacks permission.
pub fn permit(published: &Published, user: &str) -> Result<Result<(), Refusal>, Fault> {
    check_user(&published.auth, &**published.snapshot.view(), user)
}

pub(crate) fn check_user(
    auth: &Auth,
    view: &dyn View,
    user: &str,
) -> Result<Result<(), Refusal>, Fault> {
    let Err(refusal) = auth.check_root(user) else { return Ok(Ok(())) };
    Ok(if Store::open(view)?.is_auth_enabled()? { Ok(()) } else { Err(refusal.into()) })
}
