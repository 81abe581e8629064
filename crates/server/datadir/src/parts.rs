//! The available engines, raft logs and journals, and the choice of one of each.

mod choices;
mod engine;
mod journal;
mod leader_record;
mod log;

use std::fmt;
use std::sync::Arc;

pub use self::choices::{Choices, PartKind};
pub use self::engine::EnginePart;
pub use self::journal::{JournalConnector, JournalLocation, JournalPart, Journals, random_id};
use self::leader_record::JournalMemberLogPart;
pub(crate) use self::leader_record::LeaderRecordFile;
pub use self::log::{LogPart, LogSite};
use crate::directory::IN_JOURNAL;
use crate::{StoreNames, Unavailable};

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
    pub names: StoreNames,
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
        Ok(ChosenStores { log, engine, names: StoreNames { log: log_name, engine: engine_name } })
    }

    /// Chooses the engine of a journal's member. Such a member has no choice of a log.
    ///
    /// # Errors
    ///
    /// When an engine with this name is not available.
    pub fn choose_for_journal(&self, engine: Option<&str>) -> Result<ChosenStores, Unavailable> {
        let (name, engine) = self.engines.choose(engine)?;
        let names = StoreNames { log: IN_JOURNAL.to_owned(), engine: name };
        Ok(ChosenStores { log: Arc::new(JournalMemberLogPart), engine, names })
    }
}

impl fmt::Debug for ChosenStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.names.fmt(f)
    }
}
