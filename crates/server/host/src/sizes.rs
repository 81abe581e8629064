//! Measures an engine: how long its work takes, and its sizes. The sizes are cached, because an
//! engine may have to check all its files to compute them, and any client may ask for a member's
//! status.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use backend::{Backend, Batch, Fault, Records, Stats, View};

use crate::figures::Figures;

/// How long cached sizes are used.
const BELIEVED: Duration = Duration::from_millis(100);

/// An engine that is measured.
pub(crate) struct Measured {
    engine: Arc<dyn Backend>,
    figures: Arc<Figures>,
    seen: Mutex<Option<Seen>>,
}

struct Seen {
    stats: Stats,
    /// When the sizes must be read again.
    believed_until: Instant,
}

impl Seen {
    fn now(stats: Stats) -> Self {
        Self { stats, believed_until: Instant::now() + BELIEVED }
    }
}

impl Measured {
    pub(crate) fn new(engine: Arc<dyn Backend>, figures: Arc<Figures>) -> Self {
        Self { engine, figures, seen: Mutex::default() }
    }

    fn seen(&self) -> MutexGuard<'_, Option<Seen>> {
        // No code that holds this lock panics in the middle of a change.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the next call of `stats` read the sizes again.
    fn outdate(&self) {
        if let Some(seen) = &mut *self.seen() {
            // The old sizes stay, so that other calls can return them while one call reads the new
            // ones.
            seen.believed_until = Instant::now();
        }
    }
}

impl Backend for Measured {
    fn view(&self) -> Arc<dyn View> {
        self.engine.view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let began = Instant::now();
        let written = self.engine.write(batch);
        self.figures.engine.writes.took(began.elapsed());
        written
    }

    fn sync(&self) -> Result<(), Fault> {
        let began = Instant::now();
        let synced = self.engine.sync();
        self.figures.engine.syncs.took(began.elapsed());
        self.outdate();
        synced
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let replaced = self.engine.replace(records);
        self.outdate();
        replaced
    }

    fn defragment(&self) -> Result<(), Fault> {
        let (began, figures) = (Instant::now(), &self.figures.engine);
        figures.defragmenting.set(1);
        let defragmented = self.engine.defragment();
        figures.defragmenting.set(0);
        figures.defragmentations.took(began.elapsed());
        // The sizes are read here, because no call after this one may return the older ones.
        *self.seen() = Some(Seen::now(self.engine.stats()));
        defragmented
    }

    fn merge_soon(&self) {
        self.engine.merge_soon();
    }

    fn close_soon(&self) {
        self.engine.close_soon();
    }

    fn stats(&self) -> Stats {
        let mut seen = self.seen();
        let Some(former) = &mut *seen else {
            // The first call holds the lock while it reads the sizes, because there are no older
            // ones that other calls could return.
            return seen.insert(Seen::now(self.engine.stats())).stats;
        };
        let now = Instant::now();
        if now < former.believed_until {
            return former.stats;
        }
        // This call reads the sizes. Other calls return the older ones meanwhile.
        let reading_until = now + BELIEVED;
        former.believed_until = reading_until;
        drop(seen);
        let stats = self.engine.stats();
        // If the engine has changed meanwhile, these sizes may be older than the cached ones.
        if let Some(seen) = self.seen().as_mut().filter(|seen| seen.believed_until == reading_until)
        {
            *seen = Seen::now(stats);
        }
        stats
    }
}
