//! An example of a server that is built on etcdd's crates, with its own storage engine, Raft log
//! and gRPC service.
//!
//! ```text
//!   custom-etcdd --raft-log=journal --backend=journal …
//! ```
//!
//! Both flags can be omitted, because this build has no other engine and no other Raft log.
//!
//! `engine.rs` and `log.rs` are the two components. Both store their data in the append-only file
//! of `journal.rs`. `count.rs` is the service. `tests/` runs etcdd's conformance suites on the
//! components, and a three-member cluster in one process.
//!
//! `counter.rs` is a custom state machine that is unrelated to etcd's. `tests/counter` runs it on
//! three members with etcdd's WAL, Raft and gRPC transport.

mod assembly;
mod count;
mod counter;
mod engine;
mod journal;
mod log;
pub mod wire;

pub use assembly::assembly;
pub use counter::Counter;
pub use engine::JournalEngine;
pub use log::JournalLog;
