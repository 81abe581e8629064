//! The released form of a [`StreamItem`], in which receipts and resume points are flags.

use alloc::sync::Arc;

use mvcc::{Fault, Snapshot};
use units::Revision;

use crate::{PendingResponse, Response, StoredEvents, StreamItem};

/// A response whose events may still be in the engine, or a marker that looks like a progress
/// response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LazyResponse {
    /// The response. It has no events if they are `stored`.
    pub response: Response,
    /// The events of a large revision.
    pub stored: Option<Arc<StoredEvents>>,
    /// Whether this is a receipt, which must not be sent to the client.
    pub is_receipt: bool,
    /// Whether this is a resume point: a progress response that the client did not request. All
    /// watchers of the stream can resume after its revision, unless that is 0.
    pub is_resume_point: bool,
}

impl LazyResponse {
    /// The number of events, whether in memory or in the engine.
    #[must_use]
    pub fn events(&self) -> usize {
        self.stored.as_ref().map_or_else(|| self.response.events(), |stored| stored.span.count)
    }

    /// Returns the response with all its events in memory, or `None` if they have been compacted.
    ///
    /// # Errors
    ///
    /// Fails if the engine cannot be read.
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
