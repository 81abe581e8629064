//! The available engines and raft logs, and the choice of one of each.

mod choices;
mod engine;
mod log;

use std::fmt;
use std::sync::Arc;

pub use self::choices::{Choices, PartKind};
pub use self::engine::EnginePart;
pub use self::log::{LogPart, LogSite};
use crate::{PartNames, Unavailable};

/// The available engines and raft logs.
#[derive(Clone, Debug)]
pub struct Parts {
    /// The raft logs, for the flag `--raft-log`.
    pub logs: Choices<dyn LogPart>,
    /// The engines, for the flag `--backend`.
    pub engines: Choices<dyn EnginePart>,
}

/// The chosen raft log and engine, with their names.
#[derive(Clone)]
pub struct ChosenStores {
    /// The raft log.
    pub log: Arc<dyn LogPart>,
    /// The engine.
    pub engine: Arc<dyn EnginePart>,
    /// Their names.
    pub names: PartNames,
}

impl Parts {
    /// The parts that this crate's features have compiled in.
    #[must_use]
    pub fn compiled_in() -> Self {
        Self { logs: log::compiled_in(), engines: engine::compiled_in() }
    }

    /// Chooses the parts with these names. `None` chooses the first part of its kind.
    ///
    /// # Errors
    ///
    /// When a part with this name is not available.
    pub fn choose(
        &self,
        log: Option<&str>,
        engine: Option<&str>,
    ) -> Result<ChosenStores, Unavailable> {
        let (log_name, log) = self.logs.choose(log)?;
        let (engine_name, engine) = self.engines.choose(engine)?;
        Ok(ChosenStores { log, engine, names: PartNames { log: log_name, engine: engine_name } })
    }
}

impl fmt::Debug for ChosenStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.names.fmt(f)
    }
}
