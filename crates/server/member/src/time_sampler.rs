//! Maintains the member's map from wall-clock time to revision, by sampling the revision every
//! second.
//!
//! A partitioned or lagging member applies writes late, and would record wrong times for them. So a
//! sample counts only if a linearizable read has succeeded in the preceding second.

use std::sync::Arc;
use std::time::{Duration, Instant};

use datadir::TimesFile;
use host::MemberHandle;
use jiff::Timestamp;
use parking_lot::Mutex;
use recovery::Timeline;
use recovery::times::{TOLERANCE_S, TimeMap, TimeSample};
use tokio::runtime::Handle as Runtime;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep_until, timeout_at};
use tracing::warn;

use crate::context::MemberContext;

/// A background task that takes one sample per second until it is dropped.
pub(crate) struct TimeSampler {
    recorder: Arc<TimeRecorder>,
    task: JoinSet<()>,
}

struct TimeRecorder {
    handle: MemberHandle,
    map: Arc<Mutex<TimeMap>>,
    /// The timeline that the samples belong to.
    timeline: Mutex<Timeline>,
    /// The file that stores the map, and whether its last write has failed. `None` if the member
    /// has no durable storage.
    file: Option<Arc<tokio::sync::Mutex<(TimesFile, bool)>>>,
}

impl TimeSampler {
    /// Loads the saved map, and starts sampling on `runtime`. The member must have just caught up
    /// with its cluster.
    pub(crate) fn start(handle: &MemberHandle, ctx: &MemberContext, runtime: &Runtime) -> Self {
        let stores = &ctx.chosen.stores;
        let is_durable = stores.engine.is_durable() || stores.log.is_durable();
        let file = is_durable.then(|| TimesFile::at(&ctx.config.storage.data_dir));
        let saved = file.as_ref().map(TimesFile::load).transpose().unwrap_or_else(|error| {
            warn!("error" = %error, "failed to read the times of earlier revisions");
            None
        });
        let (timeline, map) = saved.unwrap_or_default();
        *ctx.time_map.lock() = map;
        let recorder = Arc::new(TimeRecorder {
            handle: handle.clone(),
            map: Arc::clone(&ctx.time_map),
            timeline: Mutex::new(timeline),
            file: file.map(|file| Arc::new((file, false).into())),
        });
        recorder.record(recorder.sample(Timestamp::now().as_second()));
        let mut task = JoinSet::new();
        task.spawn_on(Arc::clone(&recorder).run(), runtime);
        Self { recorder, task }
    }

    /// Stops sampling, and saves a final sample. With that sample, the map has no gap for the
    /// member's downtime, unless the cluster accepts writes during it.
    pub(crate) async fn stop(mut self) {
        self.task.shutdown().await;
        let recorder = &self.recorder;
        let second = Timestamp::now().as_second() + 1;
        let last = recorder.map.lock().last();
        if last.is_some_and(|last| second - last.second <= TOLERANCE_S) {
            recorder.record(recorder.sample(second));
        }
        recorder.map.lock().flush();
        if let Some(file) = &recorder.file {
            // A save holds the lock until it finishes. Wait for a running save, and then for the
            // final one.
            drop(file.lock().await);
            recorder.save_in_background();
            drop(file.lock().await);
        }
    }
}

impl TimeRecorder {
    async fn run(self: Arc<Self>) {
        let mut previous = Timestamp::now();
        let mut previous_instant = Instant::now();
        let mut follows_jump = false;
        loop {
            self.save_in_background();
            let fraction = Duration::from_nanos(previous.subsec_nanosecond().unsigned_abs().into());
            let next_second = (previous_instant + (Duration::from_secs(1) - fraction)).into();
            let is_caught_up =
                timeout_at(next_second, self.handle.wait_until_caught_up()).await.is_ok();
            sleep_until(next_second).await;
            let now = Timestamp::now();
            let now_instant = Instant::now();
            let elapsed_s = (now_instant - previous_instant).as_secs_f64();
            let drift_s = now.duration_since(previous).as_secs_f64() - elapsed_s;
            // Skip the sample after a clock jump or a process pause, because the linearizable read
            // may have completed long ago.
            if drift_s.abs() > TOLERANCE_S as f64 {
                follows_jump = true;
            } else if is_caught_up && elapsed_s < TOLERANCE_S as f64 {
                self.record(TimeSample { follows_jump, ..self.sample(now.as_second()) });
                follows_jump = false;
            }
            previous = now;
            previous_instant = now_instant;
        }
    }

    fn sample(&self, second: i64) -> TimeSample {
        TimeSample::new(second, self.handle.keyspace().peek(|state| state.snapshot.revision().0))
    }

    /// Adds a sample. After a restore or a forced start, drops the samples of revisions that the
    /// new timeline does not share with the old one.
    fn record(&self, sample: TimeSample) {
        let current = self.handle.cluster().peek(|state| Timeline::clone(state.timeline()));
        let mut timeline = self.timeline.lock();
        let mut map = self.map.lock();
        if current.compare(&timeline).differs() {
            let shared = current.fork_point(&timeline);
            *map = map.samples().take_while(|it| Some(it.revision) <= shared).collect();
        }
        *timeline = current;
        map.record(sample);
    }

    /// Saves new samples in the background, unless an earlier save is still running.
    fn save_in_background(&self) {
        let Some(mut guard) = self.file.clone().and_then(|it| it.try_lock_owned().ok()) else {
            return;
        };
        let timeline = self.timeline.lock();
        let map = self.map.lock();
        if guard.0.is_current(&timeline, &map) {
            return;
        }
        let timeline = timeline.clone();
        let map = map.clone();
        spawn_blocking(move || {
            let (file, has_failed) = &mut *guard;
            let saved = file.save(&timeline, &map);
            if let (Err(error), false) = (&saved, *has_failed) {
                warn!("error" = %error, "failed to save the times of revisions");
            }
            *has_failed = saved.is_err();
        });
    }
}
