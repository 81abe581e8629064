//! [`LazyResponse`], the predecessor of [`StreamItem`] that stays in the public API for
//! compatibility. Both describe an item in a watch stream's queue. Where `StreamItem` has a
//! variant, `LazyResponse` has a flag.

use alloc::sync::Arc;

use mvcc::{Fault, Snapshot};
use units::Revision;

use crate::{PendingResponse, Response, StoredEvents, StreamItem};

/// A watch response whose events may still be in the storage engine. If a flag is set, the item is
/// instead an internal signal, represented as a progress response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LazyResponse {
    /// The response. It has no events if `stored` is set.
    pub response: Response,
    /// The events of a very large revision, which are read from the storage engine on demand.
    pub stored: Option<Arc<StoredEvents>>,
    /// Whether this is a receipt: a confirmation that the stream's earlier requests have been
    /// handled. It must not be sent to the client.
    pub is_receipt: bool,
    /// Whether this is a resume point: a progress response that the client did not request. All
    /// watchers of the stream can resume after its revision, unless that is 0.
    pub is_resume_point: bool,
}

impl LazyResponse {
    /// Returns the number of events, whether in memory or in the engine.
    #[must_use]
    pub fn events(&self) -> usize {
        self.stored.as_ref().map_or_else(|| self.response.events(), |stored| stored.span.count)
    }

    /// Returns the response with all its events in memory, or `None` if they have been compacted.
    /// `newest` is the latest snapshot of the keyspace.
    ///
    /// # Errors
    ///
    /// Returns a `Fault` (a disk or data error) if the engine cannot be read.
    pub fn load(&self, newest: &Snapshot) -> Result<Option<Response>, Fault> {
        PendingResponse { response: self.response.clone(), stored: self.stored.clone() }
            .load(newest)
    }
}

impl From<Response> for LazyResponse {
    fn from(response: Response) -> Self {
        Self { response, stored: None, is_receipt: false, is_resume_point: false }
    }
}

impl From<StreamItem> for LazyResponse {
    fn from(item: StreamItem) -> Self {
        let progress = |revision| Self::from(Response::stream_progress(revision));
        match item {
            StreamItem::Response(PendingResponse { response, stored }) => {
                Self { stored, ..response.into() }
            }
            StreamItem::Receipt => Self { is_receipt: true, ..progress(Revision(0)) },
            StreamItem::ResumePoint(revision) => {
                Self { is_resume_point: true, ..progress(revision.unwrap_or(Revision(0))) }
            }
        }
    }
}
