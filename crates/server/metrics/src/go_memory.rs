//! The families about Go's memory and garbage collector, for a program that has no collector.

use crate::page::Page;
use crate::process::{heap_bytes, read_status};

/// Families about collections, and about structures that only Go's runtime has.
const ZERO_FAMILIES: [&str; 7] = [
    "go_memstats_gc_sys_bytes",
    "go_memstats_last_gc_time_seconds",
    "go_memstats_mcache_inuse_bytes",
    "go_memstats_mcache_sys_bytes",
    "go_memstats_mspan_inuse_bytes",
    "go_memstats_mspan_sys_bytes",
    "go_memstats_next_gc_bytes",
];

/// Adds all these families, except those that only the allocator knows.
pub(crate) fn add(page: &mut Page) {
    for family in ZERO_FAMILIES {
        page.add(family, &[], 0.0);
    }
    page.add_empty_summary("go_gc_duration_seconds", &["0", "0.25", "0.5", "0.75", "1"]);
    // In Go, these values turn the collector and the limit off.
    page.add("go_gc_gogc_percent", &[], -1.0);
    page.add("go_gc_gomemlimit_bytes", &[], i64::MAX as f64);
    for (family, bytes) in sizes().into_iter().flatten() {
        page.add(family, &[], bytes);
    }
}

/// The sizes that the system reports.
fn sizes() -> Option<[(&'static str, u64); 8]> {
    let (in_use, stack, page_tables) =
        (heap_bytes()?, read_status("VmStk:")?, read_status("VmPTE:")?);
    // Go keeps the addresses of memory that it releases, so its heap has its largest size so far.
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
