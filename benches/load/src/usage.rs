//! Reads the CPU time, memory and disk usage of processes from the Linux kernel.

use std::ops::Sub;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::time::ClockId as ProcessClock;
use nix::unistd::Pid;
use rustix::fs::{major, minor, syncfs};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::time::{ClockId, clock_gettime};

/// The number of bytes in a mebibyte.
pub(crate) const MIB: f64 = (1 << 20) as f64;

/// The entries of the `member` directory that do not belong to the storage engine: the WAL, and the
/// space that etcdd reserves in case the disk fills up. The directories of other Raft log
/// implementations start with [`RAFT_LOG_PREFIX`].
const NON_ENGINE_ENTRIES: [&str; 2] = ["wal", "reserve"];
const RAFT_LOG_PREFIX: &str = "raft-";

/// The total resource usage of a group of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    /// User and system CPU time since the processes started.
    pub(crate) cpu_seconds: f64,
    /// Resident memory, including mapped files.
    pub(crate) resident_bytes: u64,
    /// The resident memory that is not mapped from files.
    pub(crate) anonymous_bytes: u64,
}

impl Usage {
    /// Reads the current usage of these processes.
    ///
    /// # Errors
    ///
    /// Fails if one of the processes does not exist.
    pub(crate) fn of(pids: &[u32]) -> io::Result<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}"));
            let process = Pid::from_raw(i32::try_from(*pid).map_err(io::Error::other)?);
            let cpu_time = ProcessClock::pid_cpu_clock_id(process)?.now()?;
            sum.cpu_seconds += Duration::from(cpu_time).as_secs_f64();
            let statm = read("statm")?;
            let resident = numeric_field(&statm, 1);
            let file_backed = numeric_field(&statm, 2);
            sum.resident_bytes += resident * page_size() as u64;
            sum.anonymous_bytes += resident.saturating_sub(file_backed) * page_size() as u64;
        }
        Ok(sum)
    }
}

impl Sub for Usage {
    type Output = Self;

    /// Returns the CPU time used since `earlier`, with the current memory usage.
    fn sub(self, earlier: Self) -> Self {
        Self { cpu_seconds: self.cpu_seconds - earlier.cpu_seconds, ..self }
    }
}

/// The CPU time of the whole machine since boot, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct MachineTime {
    busy: u64,
    /// Steal time, in which this virtual machine was runnable but the hypervisor ran others.
    stolen: u64,
}

impl MachineTime {
    /// Reads the kernel's counters.
    pub(crate) fn now() -> Self {
        Self::parse(&fs::read_to_string("/proc/stat").expect("Linux has this file"))
    }

    fn parse(stat: &str) -> Self {
        // The user, nice, system, irq and softirq columns. See proc(5).
        let busy = [1, 2, 3, 6, 7].iter().map(|position| numeric_field(stat, *position)).sum();
        Self { busy, stolen: numeric_field(stat, 8) }
    }

    /// Returns a paragraph that says how much CPU time was stolen since `start`.
    pub(crate) fn report_since(self, start: Self) -> String {
        let busy = self.busy - start.busy;
        let stolen = self.stolen.saturating_sub(start.stolen);
        let percent = 100 * stolen / (busy + stolen).max(1);
        format!("\nThe host withheld {percent} % of the CPU time that this machine asked for.\n")
    }
}

/// Returns the CPU seconds of a process and its children, including those that have exited.
/// PostgreSQL forks a child for each connection.
///
/// # Errors
///
/// Fails if the process does not exist.
pub(crate) fn cpu_with_children(pid: u32) -> io::Result<f64> {
    let own = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let mut ticks = cpu_ticks(&own)
        + numeric_field(fields_after_name(&own), 13)
        + numeric_field(fields_after_name(&own), 14);
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        // A process may have exited since it was listed.
        if entry.file_name().to_string_lossy().parse::<u32>().is_ok()
            && let Ok(stat) = fs::read_to_string(entry.path().join("stat"))
            && numeric_field(fields_after_name(&stat), 1) == u64::from(pid)
        {
            ticks += cpu_ticks(&stat);
        }
    }
    Ok(ticks as f64 / clock_ticks_per_second() as f64)
}

/// Returns the peak resident memory of a process, in bytes.
///
/// # Errors
///
/// Fails if the process has exited.
pub(crate) fn peak_resident(pid: u32) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"));
    let line = line.ok_or_else(|| io::Error::other(format!("the process {pid} has ended")))?;
    Ok(numeric_field(line, 1) << 10)
}

/// Returns the number of cores that this process may use.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the CPU time of this process, with nanosecond precision instead of clock ticks.
pub(crate) fn own_cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(time).expect("the CPU time of a process is not negative")
}

/// Returns the number of bytes written since boot to the disk that contains `dir`, or `None` if the
/// kernel has no statistics for that disk. Syncs the file system first, so that all earlier writes
/// are included.
///
/// `/proc/<pid>/io` is not used, because it overcounts: one changed byte can mark a folio of many
/// pages as dirty, although only one page is written.
///
/// # Errors
///
/// Fails if the directory does not exist.
pub(crate) fn disk_written(dir: &Path) -> io::Result<Option<u64>> {
    use std::os::unix::fs::MetadataExt;
    let handle = fs::File::open(dir)?;
    syncfs(&handle)?;
    let device = handle.metadata()?.dev();
    let stat = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    // The kernel counts 512-byte sectors, regardless of the disk's real sector size.
    Ok(fs::read_to_string(stat).ok().map(|stat| numeric_field(&stat, 6) * 512))
}

/// Returns the disk space of all files in a directory tree.
///
/// # Errors
///
/// Fails if a directory cannot be listed.
pub(crate) fn directory_bytes(dir: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut sum = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            // A running server may have removed the file since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        // `blocks` is in units of 512 bytes on all file systems.
        sum += metadata.blocks() * 512;
        if metadata.is_dir() {
            sum += match directory_bytes(&entry.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                below => below?,
            };
        }
    }
    Ok(sum)
}

/// Returns the disk space of the storage engine in a `member` directory.
pub(crate) fn engine_bytes(member: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in member.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_engine = !NON_ENGINE_ENTRIES.contains(&&*name) && !name.starts_with(RAFT_LOG_PREFIX);
        if is_engine && entry.path().is_dir() {
            sum += directory_bytes(&entry.path())?;
        }
    }
    Ok(sum)
}

/// Returns the number of file descriptors that a process has open.
///
/// # Errors
///
/// Fails if the process does not exist.
pub(crate) fn open_descriptors(pid: u32) -> io::Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Returns the sum of the user and system time in `/proc/<pid>/stat`.
fn cpu_ticks(stat: &str) -> u64 {
    let rest = fields_after_name(stat);
    numeric_field(rest, 11) + numeric_field(rest, 12)
}

/// Returns the fields of `/proc/<pid>/stat` after the process name. The name is in parentheses, and
/// may itself contain spaces and parentheses, so the search starts from the end.
fn fields_after_name(stat: &str) -> &str {
    stat.rsplit_once(") ").expect("the name is in parentheses, see proc(5)").1
}

fn numeric_field(text: &str, position: usize) -> u64 {
    let numeric_field =
        text.split_whitespace().nth(position).expect("the kernel writes all fields");
    numeric_field.parse().expect("the field is a number, see proc(5)")
}

#[cfg(test)]
mod tests {
    use super::{
        MachineTime, Usage, cpu_ticks, cpu_with_children, directory_bytes, disk_written,
        engine_bytes, own_cpu, peak_resident,
    };

    #[test]
    fn stolen_time_is_a_share_of_the_time_that_was_not_idle() {
        let start = MachineTime::parse("cpu  10 10 10 10 10 10 10 10 0 0\ncpu0 1 1 1 1 1 1 1 1");
        let end = MachineTime::parse("cpu  50 15 30 900 70 15 15 35 0 0\ncpu0 2 2 2 2 2 2 2 2");
        assert!(end.report_since(start).contains("withheld 25 %"));
        assert!(end.report_since(end).contains("withheld 0 %"));
    }

    fn own() -> Usage {
        Usage::of(&[std::process::id()]).expect("this process exists")
    }

    #[test]
    fn a_process_name_with_parentheses_is_skipped() {
        let stat = "7 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 400 50 0 0 20 0";
        assert_eq!(cpu_ticks(stat), 450);
    }

    #[test]
    fn this_process_has_resident_memory_and_growing_cpu_time() {
        // Other tests use CPU time too, so the precisely measured interval must enclose the one
        // measured in ticks.
        let own_before = own_cpu();
        let before = own();
        assert!(before.resident_bytes > 100_000, "{before:?}");
        assert!(before.anonymous_bytes <= before.resident_bytes, "{before:?}");
        let mut sum = 0_u64;
        // Three ticks, because user and system time are each rounded down.
        while (own() - before).cpu_seconds < 0.025 {
            sum = (0..1_000_000).fold(sum, |sum, n| std::hint::black_box(sum ^ n));
        }
        assert!((own_cpu() - own_before).as_secs_f64() > 0.01);
    }

    #[test]
    fn the_cpu_time_of_a_child_counts_for_its_parent() {
        let parent = rustix::process::getppid().expect("a test has a parent");
        let parent = parent.as_raw_nonzero().get().unsigned_abs();
        let mut sum = 0_u64;
        while own().cpu_seconds < 0.05 {
            sum = (0..1_000_000).fold(sum, |sum, n| std::hint::black_box(sum ^ n));
        }
        let both = Usage::of(&[parent, std::process::id()]).expect("both exist").cpu_seconds;
        // The two sums are rounded differently.
        assert!(cpu_with_children(parent).expect("the parent exists") > both - 0.001);
        assert!(cpu_with_children(u32::MAX).is_err());
    }

    #[test]
    fn peak_memory_is_reported_in_bytes() {
        assert!(peak_resident(std::process::id()).expect("this process exists") > 1 << 20);
        assert!(peak_resident(u32::MAX).is_err());
    }

    #[test]
    fn a_missing_process_is_an_error() {
        assert!(Usage::of(&[u32::MAX]).is_err());
    }

    #[test]
    fn files_in_subdirectories_are_counted() {
        let dir = tempfile::TempDir::new().expect("a temporary folder");
        let deep = dir.path().join("a/b");
        std::fs::create_dir_all(&deep).expect("a folder");
        let before = directory_bytes(dir.path()).expect("the folder is readable");
        std::fs::write(deep.join("c"), [7; 10_000]).expect("a file");
        assert!(directory_bytes(dir.path()).expect("the folder is readable") >= before + 10_000);
    }

    #[test]
    fn raft_logs_do_not_count_as_engine_files() {
        let dir = tempfile::tempdir().expect("a folder");
        for directory in ["wal", "raft-rocksdb", "lsm"] {
            std::fs::create_dir(dir.path().join(directory)).expect("a folder in it");
            std::fs::write(dir.path().join(directory).join("file"), vec![1; 1 << 20])
                .expect("a file");
        }
        let bytes = engine_bytes(dir.path()).expect("readable");
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn written_bytes_are_counted() {
        // The default temporary directory may be a tmpfs, which has no disk statistics.
        let dir = tempfile::TempDir::new_in("/var/tmp").expect("a temporary folder");
        let written = || disk_written(dir.path()).expect("the folder exists");
        let before = written().expect("/var/tmp must be on a disk, such as a container's volume");
        std::fs::write(dir.path().join("a"), vec![7; 1 << 20]).expect("a file");
        assert!(written().is_some_and(|after| after >= before + (1 << 20)));
    }
}
