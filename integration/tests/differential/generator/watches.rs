//! Generates watches. A watcher that starts in the past catches up before the next write, because
//! the grouping of its events would otherwise depend on timing.

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};

use super::{Generator, TargetServers};
use crate::script::Step;
use crate::step_result::StepResult;

/// The streams whose watchers start at past revisions or at the current one.
const STREAMS: [u8; 2] = [1, 2];

/// The stream whose watchers start at future revisions. They need their own stream, because a
/// server sends no progress notifications on a stream until all its watchers have started.
const FUTURE_STREAM: u8 = 3;

/// The maximum number of revisions by which these watchers start in the future.
pub(super) const FUTURE_MAX: i64 = 8;

/// The maximum number of watchers of a stream. With few watchers, most writes match only some of
/// them.
const WATCHERS_MAX: usize = 6;

/// The watch IDs that a request may choose. -1 is not allowed, because it means the whole stream.
const IDS: [i64; 5] = [-2, 1, 2, 5, i64::MAX];

impl Generator {
    pub(super) fn watch(&mut self) {
        let future = self.one_in(6);
        let stream = if future { FUTURE_STREAM } else { self.pick(&STREAMS) };
        let known = self.watchers.get(&stream).map_or(0, Vec::len);
        if known >= WATCHERS_MAX {
            return if future { self.put() } else { self.cancel(stream) };
        }
        let (key, range_end) = self.some_interval(2);
        let start_revision = if future {
            self.revision + self.rng.i64(1..=FUTURE_MAX)
        } else {
            self.some_start_revision()
        };
        let mut filters = Vec::new();
        if self.one_in(4) {
            filters.push(self.pick(&[0, 1, 1, 0, 7]));
        }
        if self.one_in(20) {
            filters.push(self.pick(&[0, 1]));
        }
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: self.one_in(5),
            filters,
            prev_kv: self.rng.bool(),
            watch_id: if self.one_in(4) { self.pick(&IDS) } else { 0 },
            fragment: self.one_in(4),
        };
        self.plan_watch_request(stream, RequestUnion::CreateRequest(request));
        if start_revision != 0 {
            self.planned.push_back(Step::Settle { stream });
        }
    }

    pub(super) fn settle_or_cancel(&mut self) {
        let stream = self.pick(&STREAMS);
        match self.rng.u8(0..8) {
            0 | 1 => self.cancel(stream),
            2 => self.planned.push_back(Step::watch(stream, &WatchRequest::default())),
            3 => self.planned.push_back(Step::Settle { stream: FUTURE_STREAM }),
            _ => self.planned.push_back(Step::Settle { stream }),
        }
    }

    pub(super) fn settle_all(&mut self) {
        for stream in [STREAMS[0], STREAMS[1], FUTURE_STREAM] {
            self.planned.push_back(Step::Settle { stream });
        }
    }

    /// Cancels all watchers, before a step that may take their permission away. Only etcdd would
    /// end them then.
    pub(super) fn cancel_all_watchers(&mut self) {
        for (stream, watch_ids) in self.watchers.clone() {
            watch_ids.into_iter().for_each(|watch_id| self.plan_cancellation(stream, watch_id));
        }
    }

    pub(super) fn observe_watch(&mut self, step: &Step, result: &StepResult) {
        let (Step::Watch { stream, .. } | Step::Settle { stream }) = step else {
            return;
        };
        let watchers = self.watchers.entry(*stream).or_default();
        for message in &result.messages {
            let Ok(response) = message.transcode_to::<WatchResponse>() else { continue };
            if response.canceled {
                watchers.retain(|&id| id != response.watch_id);
            } else if response.created {
                watchers.push(response.watch_id);
            }
        }
    }

    /// Cancels a watcher that may or may not exist.
    fn cancel(&mut self, stream: u8) {
        let known = self.watchers.get(&stream).cloned().unwrap_or_default();
        let watch_id = if known.is_empty() || self.one_in(6) { 77 } else { self.pick(&known) };
        self.plan_cancellation(stream, watch_id);
    }

    /// Compares a watcher's events, and then cancels it. Events that are still in flight may not
    /// arrive after the cancellation.
    fn plan_cancellation(&mut self, stream: u8, watch_id: i64) {
        self.planned.push_back(Step::Settle { stream });
        self.plan_watch_request(
            stream,
            RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
        );
    }

    fn plan_watch_request(&mut self, stream: u8, request: RequestUnion) {
        let request_union = Some(request);
        self.planned.push_back(Step::watch(stream, &WatchRequest { request_union }));
    }

    fn some_start_revision(&mut self) -> i64 {
        let start = match self.rng.u8(0..10) {
            0..5 => 0,
            5 => self.rng.i64(-1..=self.compact_revision.max(0)),
            _ => self.readable_revision(),
        };
        if self.targets == TargetServers::All && start == self.compact_revision { 0 } else { start }
    }
}
