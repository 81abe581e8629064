//! The public `redb` engine. It wraps `home::Engine`, the directory management that several engines
//! share, so that tests can substitute a simulated disk.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Batch, Fault, Records, Stats, View};
use home::Engine;

use crate::content::{RedbConfig, RedbContentStore};
use crate::pages::{FileOpener, SystemDisk};

/// Memory limits for the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the page cache, in bytes. Up to half of it may hold dirty pages. If a batch
    /// dirties more, some are written out early.
    pub cache_bytes: usize,
}

impl Options {
    /// The default options. The OS page cache holds the file too, so this cache mainly buffers the
    /// pages that are modified between two syncs.
    pub const DEFAULT: Self = Self { cache_bytes: 128 << 20 };
}

/// A storage engine based on `redb`. It needs a directory to itself.
pub struct RedbBackend(Engine<RedbContentStore>);

impl RedbBackend {
    /// Opens the engine in a directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// See [`Engine::open`].
    pub fn open(directory: &Path, options: Options) -> Result<Self, Fault> {
        Self::open_on(Box::new(SystemDisk), directory, options)
    }

    fn open_on(
        disk: Box<dyn FileOpener>,
        directory: &Path,
        options: Options,
    ) -> Result<Self, Fault> {
        let config = RedbConfig { disk, cache_bytes: options.cache_bytes };
        Engine::open(directory, config).map(Self)
    }
}

impl Backend for RedbBackend {
    fn view(&self) -> Arc<dyn View> {
        self.0.view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), Fault> {
        self.0.sync()
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        self.0.replace(records)
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.0.defragment()
    }

    fn merge_soon(&self) {
        self.0.merge_soon();
    }

    fn close_soon(&self) {
        self.0.close_soon();
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }
}

#[cfg(test)]
mod tests;
