//! The v2 API in the state machine. The store itself is the crate `v2store`.
//!
//! ```text
//!   Request ──► command ──► log ──► Verdict::V2
//!   Published::v2 ──► Store::get, Watch::poll
//! ```
//!
//! A request makes no revision and no event for watchers of the v3 API. Nodes expire when a
//! [sync](Request::sync) is applied. The machine has no calendar time, so its owner proposes that,
//! at [`Store::next_expiry_ns`].
//!
//! A request travels in a range with an empty key, and its answer in the previous value of a put,
//! because `Command` and `Outcome` are released and get no field or variant.

use auth::Auth;
use backend::{Fault, View};
pub use v2store::{
    Action, Code, Counters, DEPTH_MAX, EVENTS_MAX, Event, Listing, Method, Node, Path, Rejection,
    Request, Scope, Store, Summary, Watch,
};

pub use crate::codec::operation::{v2_command as command, v2_request as request};
use crate::published::Published;
use crate::refusal::Refusal;

/// Checks that the authentication of the v3 API does not forbid a use of the v2 store. `user` is a
/// user of the v3 API, or empty. Writes are checked again when they are applied.
///
/// While that authentication is enabled, only its root users can use the store, until one of them
/// enables the authentication of the v2 API. The front end checks the users of the v2 API.
///
/// # Errors
///
/// A fault of the engine. The inner error means that the user has no permission.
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
