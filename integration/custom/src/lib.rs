//! An example of a server that is built on etcdd's crates, with its own storage engine, raft log
//! and gRPC service.
//!
//! ```text
//!   custom-etcdd --raft-log=journal --backend=journal …
//! ```
//!
//! Both flags can be omitted, because this build has no other engine and no other raft log.
//!
//! `journal.rs` is a file of records, which both parts use. `engine.rs` and `log.rs` are the parts.
//! `count.rs` is the service. `tests/` runs the test suites of etcdd's contracts, and a cluster of
//! three members in one process.
//!
//! `counter.rs` is a state machine that has nothing to do with etcd's. `tests/counter` runs it on
//! three members with etcdd's WAL, raft and gRPC transport.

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
