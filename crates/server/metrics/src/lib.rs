//! Figures for monitoring, and the page that shows them in Prometheus' text format.
//!
//! ```text
//!   Counter, Gauge, Histogram  ◄── threads that work: relaxed atomics, no lock
//!             │
//!             └──► Page ──► /metrics        families.txt: etcd's names, types and help texts
//! ```
//!
//! The owner of some figures has them as fields of a struct. When the page is requested, the owner
//! adds each of them to a [`Page`], under the name that etcd gives it. So counting never looks up a
//! name or a label.
//!
//! # Invariants
//!
//! - Counting neither blocks nor allocates.
//! - A page contains only families that `families.txt` lists, and each of them once.
//!
//! # What it does not know
//!
//! What the figures mean, and who requests them.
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
pub use process::{add_process, descriptors_max, heap_bytes};
