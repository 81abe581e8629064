//! Lets a watch response that has begun be completed after a compaction.
//!
//! etcd builds a whole response in memory before it sends it. This member reads a large response
//! from the engine while the client receives it, and so retains a view that has its values.

use std::sync::Arc;
use std::time::Duration;

use host::Keyspace;
use parking_lot::Mutex;
use state::KeyView;
use tokio::time::sleep;
use units::Revision;

use crate::service::long_range::STALL_MAX;

/// How often a retained view is replaced by the latest one, so that it keeps no obsolete engine
/// files on disk.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A view from which the rest of a response can be read. Clones share it.
#[derive(Clone)]
pub(super) struct RetainedView {
    key_view: Arc<Mutex<Option<KeyView>>>,
    /// A compaction up to this revision does not change the response.
    compacted_max: Revision,
}

impl RetainedView {
    /// Retains `key_view` for a response whose events start at `first_revision`.
    pub(super) fn new(key_view: &KeyView, first_revision: Revision) -> Self {
        // Previous values are read at the preceding revision.
        let compacted_max = key_view.compacted().max(Revision(first_revision.0 - 1));
        Self { key_view: Arc::new(Mutex::new(Some(key_view.clone()))), compacted_max }
    }

    /// Returns the view, unless it was released.
    pub(super) fn get(&self) -> Option<KeyView> {
        self.key_view.lock().clone()
    }

    /// Keeps the view current until a compaction removes values of the response. The client
    /// then has as much time to read the response as for a long range.
    pub(super) async fn maintain(self, keyspace: Keyspace) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            if !self.refresh(&keyspace.published().snapshot) {
                break;
            }
        }
        sleep(STALL_MAX).await;
        self.release();
    }

    /// Replaces the view by `latest` if that gives the same response. Returns whether it does.
    pub(super) fn refresh(&self, latest: &KeyView) -> bool {
        let mut key_view = self.key_view.lock();
        let is_equivalent = latest.compacted() <= self.compacted_max
            && key_view.as_ref().is_some_and(|held| held.revision() <= latest.revision());
        if is_equivalent {
            *key_view = Some(latest.clone());
        }
        is_equivalent
    }

    pub(super) fn release(&self) {
        *self.key_view.lock() = None;
    }
}
