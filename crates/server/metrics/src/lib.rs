//! Counters, gauges and histograms, and their export in Prometheus' text format.
//!
//! ```text
//!   Counter, Gauge, Histogram  ◄── worker threads: relaxed atomics, no lock
//!             │
//!             └──► Page ──► /metrics        families.txt: etcd's names, types and help texts
//! ```
//!
//! There is no global registry. Each component keeps its metrics as struct fields, so updating a
//! metric never looks up a name or a label. On a scrape, the component adds its metrics, under
//! etcd's names, to a [`Page`], which builds the `/metrics` response.
//!
//! # Invariants
//!
//! - Updating a metric neither blocks nor allocates.
//! - The output contains only the metric families listed in `families.txt`, each at most once.
//!
//! # Out of scope
//!
//! Other crates define what the metrics mean, and serve them over HTTP.
//!
//! # Where to start
//!
//! [`Page`], then [`Histogram`].

mod go_memory;
mod histogram;
mod number;
mod page;
mod per_thread;
mod process;

pub use histogram::{Buckets, Histogram};
pub use number::{Counter, Gauge, Number};
pub use page::Page;
pub use per_thread::PerThread;
pub use process::{add_process_metrics, descriptors_max, heap_bytes};
