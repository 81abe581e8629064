//! The `etcdd.inspect.v1.Inspect` service, which reports the storage used by key ranges and, for
//! `etcdctl top`, this member's traffic.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use port::offload_if_large;
use proto::inspectpb::{TopRequest, TopResponse, UsageRequest, UsageResponse};
use services::{Caller, Messages};
use state::auth::Access;
use state::{Published, read};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

use crate::admission::stream_termination::StreamEndSignal;
use crate::error;
use crate::shared::ApiContext;
use crate::shared::identify::UserIdentity;
use crate::telemetry::activity::{TrafficGrouping, TrafficRecording};

/// The allowed intervals between `Top` reports. Each report visits all watchers, so reports must
/// not be too frequent.
const REPORT_INTERVALS_MS: RangeInclusive<u64> = 100..=3_600_000;

/// Handles the RPCs of the `Inspect` service.
pub(crate) struct InspectService {
    pub(crate) shared: ApiContext,
}

impl InspectService {
    pub(crate) async fn usage(
        &self,
        caller: &Caller,
        request: UsageRequest,
    ) -> Result<UsageResponse, Status> {
        if request.key.is_empty() {
            return Err(error::empty_key());
        }
        self.shared.linearize().await?;
        let identity = self.shared.identify(caller).await?;
        let flow = self.shared.queues.flow(caller, identity.user());
        // If a prefix quota already tracks this range's usage, no scan is needed, and the read runs
        // on this thread.
        let tracked_state =
            Some(self.shared.keyspace.published()).filter(|state| state.is_counted(&request));
        let measure = move |state: &Published| {
            let UsageRequest { key, range_end, .. } = &request;
            let permitted = state.auth.check(identity.caller(), Access::Read, key, range_end);
            match permitted {
                Ok(()) => read::usage(state, &request),
                Err(refusal) => Ok(Err(refusal.into())),
            }
        };
        let mut response = match tracked_state {
            Some(state) => self.shared.read_inline(|_| measure(&state))?,
            None => self.shared.read_fairly(flow, measure).await?,
        };
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }

    pub(crate) async fn top(
        &self,
        caller: &Caller,
        request: TopRequest,
    ) -> Result<Messages<TopResponse>, Status> {
        let TopRequest { interval_ms, separator, depth, by_host } = request;
        if !REPORT_INTERVALS_MS.contains(&interval_ms) {
            return Err(Status::invalid_argument("the interval must be 100ms to 1h"));
        }
        let (&[separator], 1..) = (&separator[..], depth) else {
            let message = "the separator must be one byte, and the depth at least 1";
            return Err(Status::invalid_argument(message));
        };
        let period = Duration::from_millis(interval_ms);
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let reports = TopStream {
            shared: self.shared.clone(),
            identity: self.shared.identify(caller).await?,
            recording: Arc::new(self.shared.activity.start_recording(TrafficGrouping {
                separator,
                depth,
                by_host,
            })?),
            end_signal: self.shared.terminator.signal_for(caller),
            ticks,
        };
        let reports = stream::try_unfold(reports, |mut reports| async move {
            Ok(Some((reports.next().await?, reports)))
        });
        Ok(reports.boxed())
    }
}

/// The state of one `Top` response stream.
struct TopStream {
    shared: ApiContext,
    identity: UserIdentity,
    recording: Arc<TrafficRecording>,
    end_signal: StreamEndSignal,
    ticks: Interval,
}

impl TopStream {
    async fn next(&mut self) -> Result<TopResponse, Status> {
        tokio::select! {
            _ = self.ticks.tick() => {}
            status = self.end_signal.wait() => return Err(status),
        }
        let recording = Arc::clone(&self.recording);
        // The number of watchers is unbounded, so always treat a report as large, and build it off
        // this thread.
        let report = offload_if_large(usize::MAX, move || Ok(recording.report())).await?;
        // Check the permission for each report: the user may have lost the `root` role, or
        // authentication may have been enabled.
        let permitted = self.shared.keyspace.published().auth.check_root(self.identity.user());
        permitted.map_err(|refusal| error::from_refusal(refusal.into()))?;
        Ok(TopResponse { header: Some(self.shared.header()), ..report })
    }
}
