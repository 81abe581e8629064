//! Ends the watchers of a stream whose user has lost the permission to read their keys.
//!
//! A stream forwards each create request to the watch hub, which tracks all watchers of the member.
//! A watcher that is denied later is canceled there, and its events are dropped until the hub has
//! confirmed that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::WatchCreateRequest;
use state::auth::{self, Access, Auth};
use tonic::Status;
use watch::{Body, WatchId};

use crate::error;

/// The key and the range end of a watcher, as in a range request.
pub(super) struct WatchedRange(Bytes, Bytes);

impl WatchedRange {
    pub(super) fn of(request: &WatchCreateRequest) -> Self {
        // An empty key stands for the lowest possible key.
        let lowest = Bytes::from_static(&[0]);
        let key = if request.key.is_empty() { lowest } else { request.key.clone() };
        Self(key, request.range_end.clone())
    }

    pub(super) fn check(&self, auth: &Auth, caller: auth::Caller<'_>) -> Result<(), Status> {
        let permitted = auth.check(caller, Access::Read, &self.0, &self.1);
        permitted.map_err(|refusal| error::from_refusal(refusal.into()))
    }
}

/// The user of one stream, and the ranges that it watches.
#[derive(Default)]
pub(super) struct WatcherPermissions {
    /// The user's name, once it is known. It outlives the token, whose expiry ends no watcher.
    pub(super) user: Option<Arc<str>>,
    /// The watchers that the hub has not created or rejected yet. It responds in request order.
    requested: VecDeque<WatchedRange>,
    /// The watchers that were permitted at `checked_revision`.
    permitted: BTreeMap<WatchId, WatchedRange>,
    /// The watchers that were created since the last check.
    unchecked: BTreeMap<WatchId, WatchedRange>,
    /// The auth revision of the last check.
    checked_revision: u64,
    /// The denied watchers whose cancellation the hub has not confirmed.
    denied: BTreeSet<WatchId>,
    /// The denied watchers whose cancellation has not been sent to the hub.
    to_cancel: BTreeSet<WatchId>,
}

impl WatcherPermissions {
    /// Records that a watcher was requested from the hub.
    pub(super) fn requested(&mut self, range: WatchedRange) {
        self.requested.push_back(range);
    }

    /// Updates the watchers for a response from the hub.
    pub(super) fn handle_response(&mut self, id: WatchId, body: &Body) {
        match body {
            Body::Created => {
                let range = self.requested.pop_front();
                let range = range.expect("the hub responds exactly once to each create request");
                self.unchecked.insert(id, range);
            }
            Body::Refused(_) => drop(self.requested.pop_front()),
            Body::Canceled => {
                self.denied.remove(&id);
                self.to_cancel.remove(&id);
                self.permitted.remove(&id);
                self.unchecked.remove(&id);
            }
            Body::Compacted { .. } => {
                self.permitted.remove(&id);
                self.unchecked.remove(&id);
            }
            Body::Events(_) | Body::Progress => {}
        }
    }

    /// Returns whether [`check`](Self::check) has anything to do.
    pub(super) fn needs_check(&self, auth: &Auth) -> bool {
        let is_outdated = self.checked_revision != auth.revision() && !self.permitted.is_empty();
        auth.is_enabled() && (is_outdated || !self.unchecked.is_empty())
    }

    /// Denies the watchers that the user may not have.
    ///
    /// # Errors
    ///
    /// Fails if the whole stream must end. That is the case if no watcher is left, because the Go
    /// client reports the error of a stream, but not the reason why a watcher was canceled.
    pub(super) fn check(&mut self, auth: &Auth) -> Result<(), Status> {
        // Authentication was enabled after these watchers were created. A client that has a
        // password logs in when it resumes them.
        let user = self.user.as_deref().ok_or_else(error::watch_needs_login)?;
        let caller = auth::Caller { user, revision: auth.revision() };
        if std::mem::replace(&mut self.checked_revision, auth.revision()) != auth.revision() {
            self.unchecked.append(&mut self.permitted);
        }
        for (id, range) in std::mem::take(&mut self.unchecked) {
            if range.check(auth, caller).is_ok() {
                self.permitted.insert(id, range);
            } else {
                self.denied.insert(id);
                self.to_cancel.insert(id);
            }
        }
        let has_no_watcher = self.permitted.is_empty() && self.requested.is_empty();
        if has_no_watcher { Err(error::permission_denied()) } else { Ok(()) }
    }

    pub(super) fn is_denied(&self, id: WatchId) -> bool {
        self.denied.contains(&id)
    }

    /// Returns whether the stream drops the events of any watcher. It must then report no progress
    /// for all its watchers.
    pub(super) fn drops_events(&self) -> bool {
        !self.denied.is_empty()
    }

    /// Returns the next denied watcher to cancel at the hub.
    pub(super) fn next_to_cancel(&mut self) -> Option<WatchId> {
        self.to_cancel.pop_first()
    }
}
