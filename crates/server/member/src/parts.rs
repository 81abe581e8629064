//! The pluggable components of a member, and how flags choose one of each kind.
//!
//! ```text
//!   features ──► Parts::compiled_in ──┐
//!   custom components ──► offer ──────┴─► Parts ──┐
//!   flags, environment ──► Config ────────────────┴─► ChosenParts ──► assemble
//! ```

mod consensus;
mod journal;
mod transport;

use std::sync::Arc;

use ::consensus::{Consensus, Start};
use datadir::{Choices, EnginePart, JournalConnector, LogPart};
use units::{ClusterId, Time};
use urls::{Scheme, Url};

pub use self::consensus::ConsensusPart;
use self::journal::JournalConsensusFactory;
pub use self::transport::{
    Carrier, IncomingTunnels, OpeningTunnel, TransportOptions, TransportPart, TransportSite, Tunnel,
};

use crate::Config;
use config::BadConfig;

/// The components that are available to a member. For each kind, the first one is the default.
#[derive(Clone, Debug)]
pub struct Parts {
    /// The Raft log implementations, for `--raft-log`.
    pub logs: Choices<dyn LogPart>,
    /// The storage engines, for `--backend`.
    pub engines: Choices<dyn EnginePart>,
    /// The peer transports, for `--peer-transport`.
    pub transports: Choices<dyn TransportPart>,
    /// The consensus implementations, for `--consensus`.
    pub consensus: Choices<dyn ConsensusPart>,
}

/// The chosen component of each kind.
#[derive(Clone)]
pub(crate) struct ChosenParts {
    pub(crate) stores: datadir::ChosenStores,
    pub(crate) transport: Arc<dyn TransportPart>,
    pub(crate) consensus: ChosenConsensus,
    /// With `--consensus=journal`, the journal's connector. The [`Assembly`](crate::Assembly) sets
    /// it.
    pub(crate) journal: Option<JournalConnector>,
}

/// The chosen consensus implementation.
#[derive(Clone)]
pub(crate) enum ChosenConsensus {
    Journaled(JournalConsensusFactory),
    Pluggable(Arc<dyn ConsensusPart>),
}

impl ChosenConsensus {
    pub(crate) fn create(
        &self,
        now: Time,
        config: ::consensus::Config,
        start: Start,
        cluster: ClusterId,
    ) -> Box<dyn Consensus> {
        match self {
            Self::Journaled(factory) => factory(now, config, start, cluster),
            Self::Pluggable(part) => part.make(now, config, start),
        }
    }

    pub(crate) fn members_max(&self) -> Option<usize> {
        match self {
            Self::Journaled(_) => None,
            Self::Pluggable(part) => part.members_max(),
        }
    }
}

impl From<&Parts> for datadir::Parts {
    fn from(parts: &Parts) -> Self {
        Self { logs: parts.logs.clone(), engines: parts.engines.clone() }
    }
}

impl Parts {
    /// Returns the components that this crate's Cargo features have compiled in.
    #[must_use]
    pub fn compiled_in() -> Self {
        let datadir::Parts { logs, engines } = datadir::Parts::compiled_in();
        let transports = transport::compiled_in();
        let consensus = consensus::compiled_in();
        Self { logs, engines, transports, consensus }
    }

    /// Checks that the configured components are available, and support the other settings. The
    /// `--journal` URL is checked only when the member starts.
    ///
    /// # Errors
    ///
    /// Returns an error if a component is not available, or does not support a setting.
    pub fn check(&self, config: &Config) -> Result<(), BadConfig> {
        self.resolve(config.clone()).map(drop)
    }

    /// Chooses the components for a configuration.
    ///
    /// # Errors
    ///
    /// Returns an error if a flag selects a component that is not available, or if a required kind
    /// of component has no implementation at all.
    pub(crate) fn choose(&self, config: &Config) -> Result<ChosenParts, BadConfig> {
        let stores = datadir::Parts::from(self);
        if let Some(factory) =
            journal::choose(config).map_err(|why| BadConfig::Part(why.to_string()))?
        {
            return Ok(ChosenParts {
                stores: stores.choose_for_journal(config.components.backend.as_deref())?,
                transport: self.choose_transport(config)?,
                consensus: ChosenConsensus::Journaled(factory),
                journal: None,
            });
        }
        let stores = stores
            .choose(config.components.raft_log.as_deref(), config.components.backend.as_deref())?;
        let transport = self.choose_transport(config)?;
        let (name, consensus) = self.consensus.choose(config.components.consensus.as_deref())?;
        let members = config.cluster.initial_members.len();
        if let Some(max) = consensus.members_max().filter(|max| members > *max) {
            return Err(BadConfig::Part(format!(
                "--consensus={name} supports a cluster size of at most {max}, but \
                 --initial-cluster has {members} members"
            )));
        }
        let consensus = ChosenConsensus::Pluggable(consensus);
        Ok(ChosenParts { stores, transport, consensus, journal: None })
    }

    /// Chooses the components, and adapts the configuration to them.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::choose`], and also if a component does not support another setting.
    pub(crate) fn resolve(&self, config: Config) -> Result<(Config, ChosenParts), BadConfig> {
        let chosen = self.choose(&config)?;
        let schemes = chosen.transport.schemes();
        let config = match schemes.first() {
            Some(scheme) if unsupported_url(schemes, &config).is_some() => {
                // The unsupported URLs must be the defaults, because `choose` rejects those that
                // were set by a flag.
                config.with_default_peer_urls(*scheme)?
            }
            _ => config,
        };
        if chosen.transport.always_encrypts() {
            config.check_encrypted_peers()?;
        }
        chosen.transport.check(&config.peers.tls).map_err(BadConfig::Part)?;
        Ok((config, chosen))
    }

    /// Returns the transport that `--peer-transport` selects, or else the first one that supports
    /// the peer URLs. If no flag sets peer URLs, the default URLs are adapted to the transport
    /// later.
    fn choose_transport(&self, config: &Config) -> Result<Arc<dyn TransportPart>, BadConfig> {
        let requested = match config.components.peer_transport.as_deref() {
            Some(requested) => Some(requested),
            None => self.infer_transport(config)?,
        };
        let (name, transport) = self.transports.choose(requested)?;
        match unsupported_url(transport.schemes(), config) {
            Some(url) if !config.has_default_peer_urls() => {
                let schemes: Vec<String> =
                    transport.schemes().iter().map(|scheme| format!("{scheme}://")).collect();
                Err(BadConfig::Part(format!(
                    "--peer-transport={name} needs peer URLs with {}, but one is {url}",
                    schemes.join(" or ")
                )))
            }
            _ => Ok(transport),
        }
    }

    /// Returns the name of the first transport that supports all peer URLs. Returns `None` if the
    /// default transport should be used. Fails if the URLs need different transports, or one that
    /// is not compiled in.
    fn infer_transport(&self, config: &Config) -> Result<Option<&str>, BadConfig> {
        let transport_for = |url: &Url| {
            let found = self.transports.first_that(|part| part.schemes().contains(&url.scheme()));
            found.or(transport::builtin_for(url.scheme()))
        };
        let matching =
            self.transports.first_that(|part| unsupported_url(part.schemes(), config).is_none());
        if matching.is_some() {
            return Ok(matching);
        }
        let Some(first) = config.peer_urls().next() else { return Ok(None) };
        let name = transport_for(first);
        match config.peer_urls().find(|url| transport_for(url) != name) {
            Some(other) => Err(BadConfig::Part(format!(
                "peer URLs {first} and {other} need different transports: use one scheme for all"
            ))),
            None if config.has_default_peer_urls() => Ok(None),
            None => match name {
                Some(name) if self.transports.get(name).is_none() => {
                    Err(self.missing_transport(name, first))
                }
                _ => Ok(name),
            },
        }
    }

    /// The error for a peer URL whose transport is not compiled in.
    fn missing_transport(&self, name: &str, url: &Url) -> BadConfig {
        let available = self.transports.names().filter_map(|name| self.transports.get(name));
        let schemes = available.flat_map(|transport| transport.schemes());
        let schemes = Vec::from_iter(schemes.map(|scheme| format!("{scheme}://")));
        let alternatives_hint = match schemes.is_empty() {
            true => String::new(),
            false => format!("use {} peer URLs, or ", schemes.join(" or ")),
        };
        BadConfig::Part(format!(
            "this build has no transport for the peer URL {url}: {alternatives_hint}build with the \
             feature transport-{name}"
        ))
    }
}

/// Returns the first peer URL whose scheme is not in `schemes`.
fn unsupported_url<'a>(schemes: &[Scheme], config: &'a Config) -> Option<&'a Url> {
    config.peer_urls().find(|url| !schemes.contains(&url.scheme()))
}

#[cfg(test)]
mod tests;
