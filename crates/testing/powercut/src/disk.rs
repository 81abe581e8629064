//! The handle through which a test mounts a simulated disk and injects faults into it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::device::{Device, Image, IoCalls};

/// A mounted file system, initially empty, with a capacity of 16 GiB. Dropping it unmounts the file
/// system, even if files are still open.
pub struct Disk {
    device: Arc<Mutex<Device>>,
    path: PathBuf,
    mount: crate::mount::Mount,
    /// Declared last so that it is dropped last: a directory cannot be removed while it is mounted.
    temp_dir: Option<TempDir>,
}

impl Disk {
    /// Mounts a disk at a directory, and creates the directory if necessary.
    ///
    /// # Errors
    ///
    /// Fails with [`io::ErrorKind::Unsupported`] if FUSE is missing, or this process may not use
    /// it.
    pub fn mount(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let path = directory.canonicalize()?;
        let device = Arc::new(Mutex::new(Device::new()));
        Ok(Self { mount: crate::mount::Mount::new(&path, &device)?, device, path, temp_dir: None })
    }

    /// Mounts a disk at a temporary directory. Panics if this machine does not allow that.
    #[must_use]
    pub fn temporary() -> Self {
        let temp_dir = TempDir::with_prefix("etcdd-powercut-").expect("a folder can be created");
        let mut disk = Self::mount(temp_dir.path()).expect("power cuts need root and /dev/fuse");
        disk.temp_dir = Some(temp_dir);
        disk
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Cuts the power. All calls, including stalled ones, fail with `EIO` until
    /// [`power_on`](Self::power_on). Before turning the disk on, the caller must stop the processes
    /// that use it.
    pub fn cut_power(&self, seed: u64) {
        self.device.lock().cut_power(seed);
    }

    /// Cuts the power during the `nth` sync from now on, counted from 1. That sync fails.
    pub fn cut_power_at_sync(&self, nth: u64, seed: u64) {
        let mut device = self.device.lock();
        device.planned_cut = Some((device.syncs + nth.saturating_sub(1), seed));
    }

    /// Simulates a crash: captures the disk's state, calls `stop_users` to stop the processes that
    /// use the disk, and then applies a power cut to the captured state. Those processes see no
    /// errors, but everything that they write during `stop_users` is lost.
    pub fn crash(&self, seed: u64, stop_users: impl FnOnce()) {
        let image = self.device.lock().image(None);
        stop_users();
        self.load(&image, seed);
    }

    /// Whether the disk has power.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.device.lock().is_on
    }

    /// Turns the disk on with the data that has survived, and cancels a planned cut.
    pub fn power_on(&self) {
        // Do not hold the device lock during invalidation, because the kernel waits for pending
        // calls in the root directory.
        let stale_names = std::mem::take(&mut self.device.lock().stale_names);
        stale_names.iter().for_each(|name| self.mount.invalidate(name));
        let mut device = self.device.lock();
        device.is_on = true;
        device.planned_cut = None;
    }

    /// Makes everything durable, as the kernel's writeback does after 30 seconds.
    pub fn write_back(&self) {
        self.device.lock().tree.sync_all();
    }

    /// Blocks `calls` until [`resume`](Self::resume) or a power cut.
    pub fn stall(&self, calls: IoCalls) {
        self.device.lock().stalled = Some(calls);
    }

    /// Returns the number of calls that are blocked.
    #[must_use]
    pub fn stalled_calls(&self) -> usize {
        self.device.lock().waiting.len()
    }

    /// Makes `calls` fail with `EIO` until [`resume`](Self::resume) or a power cut. A failed call
    /// changes nothing.
    pub fn fail(&self, calls: IoCalls) {
        self.device.lock().failing = Some(calls);
    }

    /// Clears injected stalls and failures, and executes the blocked calls.
    pub fn resume(&self) {
        self.device.lock().resume();
    }

    /// Sets the size that `statfs` reports. Writes beyond it fail with `ENOSPC`.
    pub fn set_capacity(&self, bytes: u64) {
        self.device.lock().capacity_bytes = bytes;
    }

    /// Uses up all free space except `left_bytes`, as another process would. Space that is freed
    /// afterwards can be used again.
    pub fn fill(&self, left_bytes: u64) {
        let mut device = self.device.lock();
        device.filler_bytes += device.free_bytes().saturating_sub(left_bytes);
    }

    /// Frees the space that [`fill`](Self::fill) has used up.
    pub fn unfill(&self) {
        self.device.lock().filler_bytes = 0;
    }

    /// Turns a sync into a successful no-op if `is_ignored` returns true for its path, which is
    /// relative to the mount point. This is equivalent to deleting those syncs from the code under
    /// test.
    pub fn ignore_syncs(&self, is_ignored: impl Fn(&Path) -> bool + Send + 'static) {
        self.device.lock().is_ignored = Box::new(is_ignored);
    }

    /// Returns the number of syncs so far. A write that was acknowledged before this call must be
    /// in every image with at least that many [syncs](Image::syncs).
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.device.lock().syncs
    }

    /// Starts recording: each later sync takes an image just before it has any effect.
    pub fn record(&self) {
        self.device.lock().images = Some(Vec::new());
    }

    /// Stops recording. Returns the recorded images, followed by an image of the current state.
    #[must_use]
    pub fn images(&self) -> Vec<Image> {
        let mut device = self.device.lock();
        let mut images = device.images.take().unwrap_or_default();
        images.push(device.image(None));
        images
    }

    /// Replaces the disk's content with the data in `image` that survives a power cut, and turns
    /// the disk on. No process may use the disk during this call.
    pub fn load(&self, image: &Image, seed: u64) {
        self.device.lock().load(image, seed);
        self.power_on();
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Disk").field(&self.path).finish()
    }
}

#[cfg(test)]
mod tests;
