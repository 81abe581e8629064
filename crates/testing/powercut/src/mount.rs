//! Mounts a simulated disk, and ensures that neither the mount nor a blocked process outlives the
//! test.

use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use fuser::{Config, INodeNo, Notifier, Session, SessionACL};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Signal, getegid, geteuid};

use crate::device::Device;
use crate::fuse::Fuse;

/// How often to check for killed processes that are blocked on a stalled call.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A script that unmounts `$2` once the thread `$1` has exited. Waiting for EOF on stdin would not
/// suffice: a killed process keeps its pipes open while one of its threads is blocked on its own
/// file system.
const WATCHDOG: &str = r#"while [ -e "$1" ]; do read -t 1; done; umount -c -f -l "$2""#;

pub(crate) struct Mount {
    path: PathBuf,
    notifier: Option<Notifier>,
    watchdog: Option<Child>,
    /// Dropping this sender stops the thread that unblocks killed processes.
    _alive: mpsc::Sender<()>,
}

impl Mount {
    pub(crate) fn new(path: &Path, device: &Arc<Mutex<Device>>) -> io::Result<Self> {
        let channel = attach(path).map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::ACCESS | Errno::NODEV | Errno::NOENT | Errno::NXIO | Errno::PERM) => {
                io::Error::new(io::ErrorKind::Unsupported, format!("cannot use FUSE: {error}"))
            }
            _ => error,
        })?;
        let (alive, dropped) = mpsc::channel();
        let (report, reported) = mpsc::channel();
        let mut this = Self { path: path.into(), notifier: None, watchdog: None, _alive: alive };
        let fuse = Fuse::new(Arc::clone(device));
        let session = Session::from_fd(fuse, channel.into(), SessionACL::All, Config::default())?;
        this.notifier = Some(session.notifier());
        thread::spawn(move || session.run().expect("the kernel's requests are valid"));
        let device = Arc::clone(device);
        thread::spawn(move || {
            report.send(fs::canonicalize("/proc/thread-self")).expect("the caller waits");
            while dropped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                release_killed(&mut device.lock());
            }
        });
        let mut watchdog = Command::new("bash");
        watchdog.args(["-c", WATCHDOG, "powercut"]);
        watchdog.arg(reported.recv().map_err(io::Error::other)??).arg(path);
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // A signal to the test's process group must not kill the watchdog.
        this.watchdog = Some(watchdog.process_group(0).spawn()?);
        Ok(this)
    }

    /// Evicts an entry of the root directory, and everything below it, from the kernel's cache.
    pub(crate) fn invalidate(&self, name: &OsStr) {
        let notifier = self.notifier.as_ref().expect("the session has begun");
        notifier.inval_entry(INodeNo::ROOT, name).expect("the file system is mounted");
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // `FORCE` fails all blocked calls, and closes the FUSE session.
        let unmounted = unmount(&self.path, UnmountFlags::FORCE | UnmountFlags::DETACH);
        let killed = self.watchdog.iter_mut().try_for_each(|watchdog| {
            watchdog.kill()?;
            watchdog.wait().map(drop)
        });
        if let Err(error) = unmounted.map_err(io::Error::from).and(killed) {
            eprintln!("unmounting {}: {error}", self.path.display());
        }
    }
}

/// Mounts a file system, and returns the channel for the kernel's requests.
fn attach(path: &Path) -> io::Result<File> {
    let channel = File::options().read(true).write(true).open("/dev/fuse")?;
    let fd = channel.as_raw_fd();
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    let options = format!("fd={fd},rootmode=40000,user_id={user},group_id={group},allow_other");
    let flags = MountFlags::NOATIME | MountFlags::NODEV | MountFlags::NOSUID;
    mount("powercut", path, "fuse", flags, CString::new(options)?.as_c_str())?;
    Ok(channel)
}

/// Fails the stalled calls of killed processes, which the kernel keeps blocked until it gets a
/// reply.
fn release_killed(device: &mut Device) {
    let killed = device.waiting.extract_if(.., |(thread, _)| is_killed(*thread));
    killed.for_each(|(_, call)| call(Err(Errno::IO)));
}

fn is_killed(thread: u32) -> bool {
    // Calls that the kernel itself issues have no thread, and so no status file.
    let status = fs::read_to_string(format!("/proc/{thread}/status")).unwrap_or_default();
    let pending = status.lines().find_map(|line| line.strip_prefix("SigPnd:"));
    let pending = pending.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    pending.is_some_and(|signals| signals & (1 << (Signal::KILL.as_raw() - 1)) != 0)
}
