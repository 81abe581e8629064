//! Checks that each request is committed at most once: exactly once if it was answered, and never
//! if it was refused. This includes membership changes, and commands for which no client waits.

use prost::Message;
use proto::raftpb::ConfChange;
use units::{Entry, EntryKind, Index};

use super::{Checks, Violation, ensure};

impl Checks {
    /// Checks the request in an entry that the model has just applied.
    pub(super) fn request_applied(&mut self, entry: &Entry) -> Result<(), Violation> {
        let Some(request) = self.request_in(entry) else { return Ok(()) };
        let index = entry.index;
        if let Some(first) = self.requests.insert(request, index) {
            let words = format!("request {request} is applied twice, at {first} and at {index}");
            return Err(Violation(words));
        }
        ensure!(!self.refused.contains(&request), "request {request} was refused, but is {index}");
        Ok(())
    }

    /// Checks a request whose client gets the result of this entry.
    pub(crate) fn request_answered(&mut self, request: u64, index: Index) -> Result<(), Violation> {
        self.compared += 1;
        let applied = self.requests.get(&request);
        ensure!(applied == Some(&index), "request {request} is {applied:?}, not {index}");
        Ok(())
    }

    /// Checks a request that a node has refused for any other reason than an unknown outcome.
    pub(crate) fn request_refused(&mut self, request: u64) -> Result<(), Violation> {
        self.compared += 1;
        self.refused.insert(request);
        let applied = self.requests.get(&request);
        ensure!(applied.is_none(), "request {request} is refused, but was applied: {applied:?}");
        Ok(())
    }

    /// The ID of the entry's request, if it has one.
    fn request_in(&self, entry: &Entry) -> Option<u64> {
        let request = match entry.kind {
            EntryKind::Normal => self.model.end(entry.index)?.0,
            EntryKind::ConfChange => ConfChange::decode(entry.data.clone()).ok()?.id?,
            EntryKind::ConfChangeV2 => return None,
        };
        (request != 0).then_some(request)
    }
}
