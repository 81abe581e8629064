//! Emulates the Go runtime's memory and garbage collector metrics, which etcd exports, in a process
//! that has no garbage collector.

use crate::page::Page;
use crate::process::{heap_bytes, read_status};

/// Metric families that are always zero: garbage collection, and structures that only the Go
/// runtime has.
const ZERO_FAMILIES: [&str; 7] = [
    "go_memstats_gc_sys_bytes",
    "go_memstats_last_gc_time_seconds",
    "go_memstats_mcache_inuse_bytes",
    "go_memstats_mcache_sys_bytes",
    "go_memstats_mspan_inuse_bytes",
    "go_memstats_mspan_sys_bytes",
    "go_memstats_next_gc_bytes",
];

/// Adds the Go memory metrics, except those that only the allocator can supply.
pub(crate) fn add(page: &mut Page) {
    for family in ZERO_FAMILIES {
        page.add(family, &[], 0.0);
    }
    page.add_empty_summary("go_gc_duration_seconds", &["0", "0.25", "0.5", "0.75", "1"]);
    // In Go, these values mean that the collector and the memory limit are disabled.
    page.add("go_gc_gogc_percent", &[], -1.0);
    page.add("go_gc_gomemlimit_bytes", &[], i64::MAX as f64);
    for (family, bytes) in sizes().into_iter().flatten() {
        page.add(family, &[], bytes);
    }
}

/// Returns the memory metrics that can be derived from `/proc/self/status`.
fn sizes() -> Option<[(&'static str, u64); 8]> {
    let in_use = heap_bytes()?;
    let stack = read_status("VmStk:")?;
    let page_tables = read_status("VmPTE:")?;
    // Go retains the address space of memory that it releases, so its heap size corresponds to the
    // peak resident size (`VmHWM`). The difference from the current size counts as released.
    let released = read_status("VmHWM:")?.saturating_sub(read_status("VmRSS:")?);
    Some([
        ("go_memstats_heap_idle_bytes", released),
        ("go_memstats_heap_inuse_bytes", in_use),
        ("go_memstats_heap_released_bytes", released),
        ("go_memstats_heap_sys_bytes", in_use + released),
        ("go_memstats_other_sys_bytes", page_tables),
        ("go_memstats_stack_inuse_bytes", stack),
        ("go_memstats_stack_sys_bytes", stack),
        ("go_memstats_sys_bytes", in_use + released + stack + page_tables),
    ])
}
