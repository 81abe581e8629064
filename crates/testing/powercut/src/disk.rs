//! The controls of a mounted disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::device::{Device, Image, IoCalls};

/// A mounted file system. It begins empty, with a capacity of 16 GiB. Dropping it ends the mount,
/// even if files are still open.
pub struct Disk {
    device: Arc<Mutex<Device>>,
    path: PathBuf,
    #[cfg(target_os = "linux")]
    mount: crate::mount::Mount,
    /// Declared last, because a mount point cannot be removed.
    temp_dir: Option<TempDir>,
}

impl Disk {
    /// Mounts a disk at a directory, and creates the directory if necessary.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::Unsupported`] if this machine has no FUSE, or this process may not use it.
    pub fn mount(directory: &Path) -> io::Result<Self> {
        if cfg!(not(target_os = "linux")) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        fs::create_dir_all(directory)?;
        let (path, device) = (directory.canonicalize()?, Arc::new(Mutex::new(Device::new())));
        Ok(Self {
            #[cfg(target_os = "linux")]
            mount: crate::mount::Mount::new(&path, &device)?,
            device,
            path,
            temp_dir: None,
        })
    }

    /// Mounts a disk at a temporary directory. Panics if this machine does not allow that.
    #[must_use]
    pub fn temporary() -> Self {
        let temp_dir = TempDir::with_prefix("etcdd-powercut-").expect("a folder can be created");
        let mut disk = Self::mount(temp_dir.path()).expect("power cuts need root and /dev/fuse");
        disk.temp_dir = Some(temp_dir);
        disk
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Cuts the power. All calls fail with `EIO` until [`power_on`](Self::power_on), including
    /// stalled ones. The caller must end the programs that use the disk meanwhile.
    pub fn cut_power(&self, seed: u64) {
        self.device.lock().cut_power(seed);
    }

    /// Cuts the power during the `nth` sync from now on, counted from 1. That sync fails.
    pub fn cut_power_at_sync(&self, nth: u64, seed: u64) {
        let mut device = self.device.lock();
        device.planned_cut = Some((device.syncs + nth.saturating_sub(1), seed));
    }

    /// Cuts the power now, and turns it on again after `stop_users` has ended the disk's users. They get
    /// no errors, but everything that they write meanwhile is lost.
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
        // The device must not be locked meanwhile, because the kernel waits for calls in the root.
        let stale_names = std::mem::take(&mut self.device.lock().stale_names);
        #[cfg(target_os = "linux")]
        stale_names.iter().for_each(|name| self.mount.invalidate(name));
        let mut device = self.device.lock();
        (device.is_on, device.planned_cut) = (true, None);
    }

    /// Makes everything durable, as the kernel does after half a minute.
    pub fn write_back(&self) {
        self.device.lock().tree.sync_all();
    }

    /// Lets these calls wait until [`resume`](Self::resume) or a power cut.
    pub fn stall(&self, calls: IoCalls) {
        self.device.lock().stalled = Some(calls);
    }

    /// The number of calls that wait.
    #[must_use]
    pub fn stalled_calls(&self) -> usize {
        self.device.lock().waiting.len()
    }

    /// Lets these calls fail with `EIO` until [`resume`](Self::resume) or a power cut. A failed
    /// call changes nothing.
    pub fn fail(&self, calls: IoCalls) {
        self.device.lock().failing = Some(calls);
    }

    /// Ends stalls and failures, and executes the calls that wait.
    pub fn resume(&self) {
        self.device.lock().resume();
    }

    /// Sets the size that `statfs` reports. Writes beyond it fail with `ENOSPC`.
    pub fn set_capacity(&self, bytes: u64) {
        self.device.lock().capacity_bytes = bytes;
    }

    /// Takes all free space except `left_bytes`, as another program would. Space that is freed
    /// afterwards can be used again.
    pub fn fill(&self, left_bytes: u64) {
        let mut device = self.device.lock();
        device.filler_bytes += device.free_bytes().saturating_sub(left_bytes);
    }

    /// Frees the space that [`fill`](Self::fill) has taken.
    pub fn unfill(&self) {
        self.device.lock().filler_bytes = 0;
    }

    /// Lets syncs succeed without any effect if `is_ignored` accepts their path, which is relative
    /// to the mount point. That equals removing these syncs from the program.
    pub fn ignore_syncs(&self, is_ignored: impl Fn(&Path) -> bool + Send + 'static) {
        self.device.lock().is_ignored = Box::new(is_ignored);
    }

    /// The number of syncs so far. A write that was acknowledged before this call must be in each
    /// image with at least this number of [syncs](Image::syncs).
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.device.lock().syncs
    }

    /// Takes an image during each sync from now on, before the sync has any effect.
    pub fn record(&self) {
        self.device.lock().images = Some(Vec::new());
    }

    /// Ends the recording. Returns its images, followed by an image of the present state.
    #[must_use]
    pub fn images(&self) -> Vec<Image> {
        let mut device = self.device.lock();
        let mut images = device.images.take().unwrap_or_default();
        images.push(device.image(None));
        images
    }

    /// Replaces the content with what a power cut leaves of an image, and turns the disk on. No
    /// program may use the disk meanwhile.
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
