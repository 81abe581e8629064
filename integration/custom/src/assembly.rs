//! Registers this server's custom components (a storage engine and a Raft log) and its gRPC
//! service.

use std::sync::Arc;

use server::{Assembly, Parts};

use crate::{count, engine, log};

/// The name that selects both components, in the flags `--backend` and `--raft-log`.
const NAME: &str = "journal";

/// Returns etcdd's compiled-in components, plus this crate's components and service.
pub fn assembly() -> Assembly {
    let mut parts = Parts::compiled_in();
    parts.engines.offer(NAME, Arc::new(engine::Part));
    parts.logs.offer(NAME, Arc::new(log::Part));
    Assembly::of(parts).serving(count::routes)
}
