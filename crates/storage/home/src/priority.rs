//! Lowers the CPU scheduling priority of background threads.

/// Adds `nice` to the niceness of the calling thread. Does nothing except on Linux.
pub fn lower_priority(nice: i32) {
    // On other systems, this would change the priority of the whole process.
    #[cfg(target_os = "linux")]
    {
        // If the kernel refuses, the thread keeps its priority.
        let _ = rustix::process::nice(nice);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = nice;
}
