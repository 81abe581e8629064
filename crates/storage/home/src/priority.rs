//! Lowers the CPU scheduling priority of background threads.

/// Adds `nice` to the niceness of the calling thread. Does nothing except on Linux, and nothing
/// under a seccomp filter.
pub fn lower_priority(nice: i32) {
    if is_unfiltered() {
        // If the kernel refuses, the thread keeps its priority.
        let _ = rustix::process::nice(nice);
    }
}

/// Returns whether this process is known to have no seccomp filter. A filter that was written for
/// etcd may kill the process on `setpriority`, and a process cannot read its own filter.
fn is_unfiltered() -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|status| {
        let mode = status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
        mode.is_none_or(|mode| mode.trim() == "0")
    })
}
