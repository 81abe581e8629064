//! The `etcdd.history.v1.History` service, which maps revisions to the wall-clock times at which
//! they were written.

use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use proto::historypb::{TimesRequest, TimesResponse};
use recovery::times::{TimeMap, TimeSample};
use services::Caller;
use tonic::Status;

use crate::shared::ApiContext;

/// Handles the RPC of the `History` service.
pub(crate) struct HistoryService {
    pub(crate) shared: ApiContext,
    pub(crate) times: Arc<Mutex<TimeMap>>,
}

impl HistoryService {
    pub(crate) async fn revision_times(
        &self,
        caller: &Caller,
        _: TimesRequest,
    ) -> Result<TimesResponse, Status> {
        if self.shared.has_user_limits() {
            self.shared.check_caller_rate(caller).await?;
        }
        self.shared.linearize().await?;
        let mut map = self.times.lock().clone();
        let header = self.shared.header();
        let now_seconds = Timestamp::now().as_second();
        // Add a sample for the current revision, so that the writes of the current second have a
        // time too.
        map.record(TimeSample::new(now_seconds + 1, header.revision));
        map.flush();
        let time_map = map.as_bytes().to_vec().into();
        // The timeline ID distinguishes histories of the same cluster: restoring a backup starts a
        // new timeline.
        Ok(proto::message!(TimesResponse {
            header: Some(header),
            time_map: time_map,
            timeline: self.shared.handle.cluster().peek(|state| state.timeline().to_string()),
            now_seconds: now_seconds
        }))
    }
}
