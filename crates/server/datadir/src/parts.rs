//! The pluggable storage components: engines, Raft logs and journals.
//!
//! Cargo features and embedding applications make components available, and flags choose one of
//! each kind.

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
use crate::directory::JOURNAL_LOG_NAME;
use crate::{StoreNames, Unavailable};

/// The available engines and Raft logs.
#[derive(Clone, Debug)]
pub struct Parts {
    /// The Raft logs that `--raft-log` can choose.
    pub logs: Choices<dyn LogPart>,
    /// The engines that `--backend` can choose.
    pub engines: Choices<dyn EnginePart>,
}

/// The chosen Raft log and engine, with their names.
#[derive(Clone)]
pub struct ChosenStores {
    /// The Raft log.
    pub log: Arc<dyn LogPart>,
    /// The engine.
    pub engine: Arc<dyn EnginePart>,
    /// The names under which they were chosen.
    pub names: StoreNames,
}

impl Parts {
    /// Returns the components that this crate's Cargo features have compiled in.
    #[must_use]
    pub fn compiled_in() -> Self {
        Self { logs: log::compiled_in(), engines: engine::compiled_in() }
    }

    /// Chooses a Raft log and an engine by name. `None` chooses the default.
    ///
    /// # Errors
    ///
    /// Fails if no component with that name is available.
    pub fn choose(
        &self,
        log: Option<&str>,
        engine: Option<&str>,
    ) -> Result<ChosenStores, Unavailable> {
        let (log_name, log) = self.logs.choose(log)?;
        let (engine_name, engine) = self.engines.choose(engine)?;
        Ok(ChosenStores { log, engine, names: StoreNames { log: log_name, engine: engine_name } })
    }

    /// Chooses the engine for a member that uses a journal. Such a member has no Raft log to
    /// choose.
    ///
    /// # Errors
    ///
    /// Fails if no engine with that name is available.
    pub fn choose_for_journal(&self, engine: Option<&str>) -> Result<ChosenStores, Unavailable> {
        let (name, engine) = self.engines.choose(engine)?;
        let names = StoreNames { log: JOURNAL_LOG_NAME.to_owned(), engine: name };
        Ok(ChosenStores { log: Arc::new(JournalMemberLogPart), engine, names })
    }
}

impl fmt::Debug for ChosenStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.names.fmt(f)
    }
}
