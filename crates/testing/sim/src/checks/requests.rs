//! Checks that each request is committed at most once: exactly once if it was acknowledged, and
//! never if it was rejected. This includes membership changes, and commands for which no client
//! waits.

use prost::Message;
use proto::raftpb::ConfChange;
use units::{Entry, EntryKind, Index};

use super::{Checks, Violation, ensure};

impl Checks {
    /// Checks the request in an entry that the model has just applied.
    pub(super) fn check_applied_once(&mut self, entry: &Entry) -> Result<(), Violation> {
        let Some(request) = self.request_id(entry) else { return Ok(()) };
        let index = entry.index;
        if let Some(first) = self.requests.insert(request, index) {
            let message = format!("request {request} is applied twice, at {first} and at {index}");
            return Err(Violation(message));
        }
        ensure!(!self.refused.contains(&request), "request {request} was refused, but is {index}");
        Ok(())
    }

    /// Checks that an acknowledged request was applied at this index.
    pub(crate) fn check_acknowledged(
        &mut self,
        request: u64,
        index: Index,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let applied = self.requests.get(&request);
        ensure!(applied == Some(&index), "request {request} is {applied:?}, not {index}");
        Ok(())
    }

    /// Checks that a request that a node has rejected is never applied. Do not call this for an
    /// unknown outcome.
    pub(crate) fn check_rejected(&mut self, request: u64) -> Result<(), Violation> {
        self.compared += 1;
        self.refused.insert(request);
        let applied = self.requests.get(&request);
        ensure!(applied.is_none(), "request {request} is refused, but was applied: {applied:?}");
        Ok(())
    }

    /// The ID of the entry's request, if it has one.
    fn request_id(&self, entry: &Entry) -> Option<u64> {
        let request = match entry.kind {
            EntryKind::Normal => self.model.result_at(entry.index)?.0,
            EntryKind::ConfChange => ConfChange::decode(entry.data.clone()).ok()?.id?,
            EntryKind::ConfChangeV2 => return None,
        };
        (request != 0).then_some(request)
    }
}
