//! A background thread that returns the space of deleted records, on request and if it is
//! worthwhile.

use std::ops::Bound;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use backend::{Direction, Fault, Projection, Step, Table, View};
use parking_lot::{Condvar, Mutex};
use scheduler::TimeSlicer;

use crate::copy::Behind;
use crate::engine::{Content, Shared};
use crate::fault::catch_damage;

/// After each run, the thread rests this many times as long as it worked. It reads all records to
/// measure their size, and it may be asked to run every few seconds.
const REST_TIMES: u32 = 10;
/// A content is copied if it takes more than one and a half times the space of a new copy.
const WASTE_PART: u64 = 2;
/// Contents with fewer bytes of records are treated as if they had this many, because small
/// contents consist mostly of the fixed size of their files.
const LIVE_BYTES_MIN: u64 = 256 << 10;

/// The engine's handle of the thread.
pub(crate) struct Tidier {
    wanted: Arc<Wanted>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Wanted {
    work: Mutex<Work>,
    changed: Condvar,
}

#[derive(Default)]
struct Work {
    is_asked: bool,
    is_over: bool,
}

impl Tidier {
    /// Starts the thread. It calls `tidy` after each [`ask`](Self::ask).
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] if the thread cannot be started.
    pub(crate) fn new(mut tidy: Box<dyn FnMut() + Send>) -> Result<Self, Fault> {
        let wanted = Arc::new(Wanted::default());
        let of_thread = Arc::clone(&wanted);
        let thread = std::thread::Builder::new().name("engine-tidy".to_string());
        let thread = thread.spawn(move || {
            while of_thread.awaits_work() {
                let begun = Instant::now();
                tidy();
                of_thread.rest(begun);
            }
        });
        let thread = thread.map_err(|error| Fault::Io {
            doing: "starting the thread engine-tidy".to_string(),
            error: error.to_string(),
        })?;
        Ok(Self { wanted, thread: Some(thread) })
    }

    pub(crate) fn ask(&self) {
        self.wanted.work.lock().is_asked = true;
        self.wanted.changed.notify_all();
    }

    /// Ends the thread and waits for it. A run in progress is completed.
    pub(crate) fn end(&mut self) {
        self.wanted.work.lock().is_over = true;
        self.wanted.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the thread catches its own panics");
        }
    }
}

impl Wanted {
    /// Waits for a request. Returns `false` once the thread must end.
    fn awaits_work(&self) -> bool {
        let is_idle = |work: &mut Work| !work.is_asked && !work.is_over;
        let mut work = self.work.lock();
        self.changed.wait_while(&mut work, is_idle);
        work.is_asked = false;
        !work.is_over
    }

    fn rest(&self, begun: Instant) {
        let rest = begun.elapsed() * REST_TIMES;
        self.changed.wait_while_for(&mut self.work.lock(), |work| !work.is_over, rest);
    }
}

/// The disk space of a content right after it was created, and the size of its records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fresh {
    disk_bytes: u64,
    live_bytes: u64,
}

impl Fresh {
    /// The assumption before the first copy: records take as much space as they have bytes.
    pub(crate) const UNKNOWN: Self = Self { disk_bytes: 1, live_bytes: 1 };

    /// Whether a content takes much more space than a new one with as many bytes of records.
    fn shows_waste(self, disk_bytes: u64, live_bytes: u64) -> bool {
        let live_bytes = u128::from(live_bytes.max(LIVE_BYTES_MIN));
        let needed = live_bytes * u128::from(self.disk_bytes) / u128::from(self.live_bytes);
        u128::from(disk_bytes) > needed + needed / u128::from(WASTE_PART)
    }
}

impl<C: Content> Shared<C> {
    /// Copies the content if that returns much space.
    pub(crate) fn tidy(&self, fresh: &mut Fresh) {
        let content = self.content();
        let path = content.place().path();
        let tidied = catch_damage(path, || {
            let Some(live_bytes) = self.live_bytes(&*content.view())? else { return Ok(()) };
            if fresh.shows_waste(content.place().disk_bytes(), live_bytes)
                && self.copy(Behind::CopyEnds)?
            {
                let disk_bytes = self.content().place().disk_bytes().max(1);
                *fresh = Fresh { disk_bytes, live_bytes: live_bytes.max(LIVE_BYTES_MIN) };
            }
            Ok(())
        });
        match tidied {
            // A later run may find enough room.
            Ok(()) | Err(Fault::Full { .. }) => {}
            Err(fault) => self.end_with(fault),
        }
    }

    /// Returns the total size of all keys and values, in bytes, or `None` if the scan was given up.
    fn live_bytes(&self, view: &dyn View) -> Result<Option<u64>, Fault> {
        let (mut bytes, all) = (0, (Bound::Unbounded, Bound::Unbounded));
        let (mut given_up, mut stretch) = (false, TimeSlicer::default());
        // Only the owner of the data knows which tables exist.
        for id in 0..=u8::MAX {
            let table = Table { id, name: "measured" };
            view.scan(table, all, Direction::Ascending, Projection::Records, &mut |key, value| {
                bytes += (key.len() + value.len()) as u64;
                self.worked(&mut stretch, key.len() + value.len());
                // The result is kept, because the next copy resets the flag.
                given_up |= self.is_given_up();
                if given_up { Step::Stop } else { Step::Next }
            })?;
        }
        Ok((!given_up).then_some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::Fresh;

    #[test]
    fn waste_is_what_a_fresh_copy_would_not_take() {
        const MB: u64 = 1 << 20;
        assert!(!Fresh::UNKNOWN.shows_waste(15 * MB, 10 * MB));
        assert!(Fresh::UNKNOWN.shows_waste(16 * MB, 10 * MB));
        let fresh = Fresh { disk_bytes: 30 * MB, live_bytes: 10 * MB };
        assert!(!fresh.shows_waste(45 * MB, 10 * MB), "a new copy also takes three times as much");
        assert!(fresh.shows_waste(45 * MB, 5 * MB));
    }
}
