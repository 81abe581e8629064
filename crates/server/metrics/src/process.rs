//! The standard `process_*` metrics, read from `/proc`.

use std::{fs, thread};

use crate::go_memory;
use crate::page::Page;

/// Clock ticks per second (`USER_HZ`). Linux reports process times in this unit on all its
/// platforms.
const TICKS_PER_SECOND: f64 = 100.0;

/// The number of open file descriptors of this process, and its limit.
struct DescriptorUsage {
    open: u64,
    max: u64,
}

/// Adds the process metrics. On systems without `/proc`, the unavailable families are omitted.
pub fn add_process_metrics(page: &mut Page) {
    if let Some(descriptors) = DescriptorUsage::read() {
        for name in ["process_open_fds", "os_fd_used"] {
            page.add(name, &[], descriptors.open);
        }
        for name in ["process_max_fds", "os_fd_limit"] {
            page.add(name, &[], descriptors.max);
        }
    }
    // A member serves clients on one thread per CPU.
    let threads = thread::available_parallelism().map_or(1, usize::from);
    page.add("go_sched_gomaxprocs_threads", &[], threads);
    add_times(page);
    add_memory(page);
    go_memory::add(page);
    add_network(page);
}

/// Returns this process's limit on open files, if the system reports it.
#[must_use]
pub fn descriptors_max() -> Option<u64> {
    soft_limit("Max open files")
}

/// Returns the anonymous resident memory, if the system reports it. Apart from a few thread stacks,
/// this is the heap.
#[must_use]
pub fn heap_bytes() -> Option<u64> {
    read_status("RssAnon:")
}

impl DescriptorUsage {
    fn read() -> Option<Self> {
        let open = fs::read_dir("/proc/self/fd").ok()?.count();
        // Do not count the descriptor that was opened to list the directory.
        let open = u64::try_from(open).ok()?.saturating_sub(1);
        Some(Self { open, max: descriptors_max()? })
    }
}

/// Returns a soft resource limit of this process, or `None` if it is unlimited or unknown.
fn soft_limit(name: &str) -> Option<u64> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Adds the process's start time and CPU time.
fn add_times(page: &mut Page) {
    let Ok(stat) = fs::read_to_string("/proc/self/stat") else { return };
    // The second field is the executable's name in parentheses, which may contain spaces.
    let Some((_, fields)) = stat.rsplit_once(") ") else { return };
    let fields: Vec<&str> = fields.split(' ').collect();
    // proc(5) numbers the fields from 1, and `fields` starts at the third. Fields 14, 15 and 22 are
    // `utime`, `stime` and `starttime`.
    let field = |number: usize| fields.get(number - 3).and_then(|field| field.parse::<u64>().ok());
    if let (Some(user), Some(system)) = (field(14), field(15)) {
        page.add("process_cpu_seconds_total", &[], (user + system) as f64 / TICKS_PER_SECOND);
    }
    if let (Some(start_ticks), Some(boot_time)) = (field(22), boot_time()) {
        page.add(
            "process_start_time_seconds",
            &[],
            boot_time as f64 + start_ticks as f64 / TICKS_PER_SECOND,
        );
    }
}

/// Adds the process's memory use and thread count.
fn add_memory(page: &mut Page) {
    for (family, number) in [
        ("process_resident_memory_bytes", read_status("VmRSS:")),
        ("process_virtual_memory_bytes", read_status("VmSize:")),
        ("go_threads", read_status("Threads:")),
    ] {
        if let Some(number) = number {
            page.add(family, &[], number);
        }
    }
    let memory_max = soft_limit("Max address space").unwrap_or(u64::MAX);
    page.add("process_virtual_memory_max_bytes", &[], memory_max);
}

/// Reads a numeric field of `/proc/self/status`. Sizes are converted to bytes.
pub(crate) fn read_status(field_name: &str) -> Option<u64> {
    let contents = fs::read_to_string("/proc/self/status").ok()?;
    let value = contents.lines().find_map(|line| line.strip_prefix(field_name))?.trim();
    match value.strip_suffix(" kB") {
        Some(kib) => kib.parse::<u64>().ok().map(|kib| kib << 10),
        None => value.parse().ok(),
    }
}

/// Returns the machine's boot time as a Unix time in seconds.
fn boot_time() -> Option<u64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()
}

/// Adds the bytes that the process's network namespace has received and sent.
fn add_network(page: &mut Page) {
    let Ok(statistics) = fs::read_to_string("/proc/self/net/netstat") else { return };
    // A line of names precedes the line with their values.
    let mut lines = statistics.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (Some(names), Some(values)) = (lines.next(), lines.next()) else { return };
    for (name, value) in names.split(' ').zip(values.split(' ')) {
        let family = match name {
            "InOctets" => "process_network_receive_bytes_total",
            "OutOctets" => "process_network_transmit_bytes_total",
            _ => continue,
        };
        if let Ok(bytes) = value.parse::<u64>() {
            page.add(family, &[], bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linux_reports_all_process_metrics() {
        let mut page = Page::default();
        add_process_metrics(&mut page);
        let page = page.finish();
        for name in [
            "os_fd_limit",
            "os_fd_used",
            "process_cpu_seconds_total",
            "process_max_fds",
            "process_network_receive_bytes_total",
            "process_network_transmit_bytes_total",
            "process_open_fds",
            "process_resident_memory_bytes",
            "process_start_time_seconds",
            "process_virtual_memory_bytes",
            "process_virtual_memory_max_bytes",
        ] {
            let line = page.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
            let value: f64 = line.and_then(|value| value.parse().ok()).expect(name);
            assert!(value >= 0.0, "{name} {value}");
        }
    }
}
