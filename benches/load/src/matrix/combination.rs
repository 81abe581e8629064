//! The combinations of pluggable components that the `matrix` benchmark compares. Components are
//! named as in the server's flags.

use std::iter::once;

/// One implementation for each of the server's pluggable components.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Combination {
    /// `--raft-log`
    pub(crate) log: &'static str,
    /// `--backend`
    pub(crate) engine: &'static str,
    /// `--peer-transport`
    pub(crate) transport: &'static str,
    /// `--consensus`
    pub(crate) consensus: &'static str,
}

/// The default combination, which the server uses without flags.
const DEFAULT: Combination =
    Combination { log: "wal", engine: "lsm", transport: "grpc", consensus: "raft" };

const LOGS: [&str; 3] = ["rocksdb", "sled", "memory"];
const ENGINES: [&str; 5] = ["redb", "rocksdb", "fjall", "sled", "memory"];
const TRANSPORTS: [&str; 1] = ["quic"];
const CONSENSUS: [&str; 2] = ["raftrs", "solo"];

/// The name of the Raft log and the storage engine that lose all data when the process exits.
const IN_MEMORY: &str = "memory";

/// The consensus implementation that supports only single-member clusters.
const SOLO: &str = "solo";

/// Returns the default combination, then those that change one component, and then some common ones
/// that change several.
pub(crate) fn combinations() -> Vec<Combination> {
    let mut all = vec![DEFAULT];
    all.extend(LOGS.map(|log| Combination { log, ..DEFAULT }));
    all.extend(ENGINES.map(|engine| Combination { engine, ..DEFAULT }));
    all.extend(TRANSPORTS.map(|transport| Combination { transport, ..DEFAULT }));
    all.extend(CONSENSUS.map(|consensus| Combination { consensus, ..DEFAULT }));
    all.push(Combination { log: "rocksdb", engine: "rocksdb", ..DEFAULT });
    all.push(Combination { log: "memory", engine: "memory", consensus: SOLO, ..DEFAULT });
    all
}

/// Returns all combinations of a durable log, a durable engine and a transport. The default
/// combination comes first.
pub(super) fn durable_combinations() -> Vec<Combination> {
    let mut all = Vec::new();
    for log in once(DEFAULT.log).chain(LOGS) {
        for engine in once(DEFAULT.engine).chain(ENGINES) {
            let transports = once(DEFAULT.transport).chain(TRANSPORTS);
            all.extend(transports.map(|transport| Combination {
                log,
                engine,
                transport,
                ..DEFAULT
            }));
        }
    }
    all.retain(|combination| !combination.is_volatile());
    all
}

impl Combination {
    /// Returns a name that lists the components that differ from the default.
    pub(crate) fn name(self) -> String {
        let components = [
            ("log", self.log, DEFAULT.log),
            ("engine", self.engine, DEFAULT.engine),
            ("transport", self.transport, DEFAULT.transport),
            ("consensus", self.consensus, DEFAULT.consensus),
        ];
        let changed = components.iter().filter(|(_, component, default)| component != default);
        let words: Vec<String> =
            changed.map(|(kind, component, _)| format!("{component} {kind}")).collect();
        if words.is_empty() { "usual".to_owned() } else { words.join(", ") }
    }

    /// Returns the server flags that select this combination.
    pub(crate) fn flags(self) -> Vec<String> {
        vec![
            format!("--raft-log={}", self.log),
            format!("--backend={}", self.engine),
            format!("--peer-transport={}", self.transport),
            format!("--consensus={}", self.consensus),
        ]
    }

    /// Returns the cluster sizes at which this combination is worth measuring.
    pub(crate) fn cluster_sizes(self) -> &'static [usize] {
        if self.consensus == SOLO {
            &[1]
        } else if self.transport != DEFAULT.transport {
            &[3]
        } else {
            &[1, 3]
        }
    }

    /// Returns whether a member loses data when it restarts.
    pub(crate) fn is_volatile(self) -> bool {
        [self.log, self.engine].contains(&IN_MEMORY)
    }

    /// Returns whether all components other than the engine are the defaults.
    pub(crate) fn differs_only_in_engine(self) -> bool {
        Self { engine: DEFAULT.engine, ..self } == DEFAULT
    }

    /// Returns whether all components other than the transport are the defaults.
    pub(crate) fn differs_only_in_transport(self) -> bool {
        Self { transport: DEFAULT.transport, ..self } == DEFAULT
    }
}
