//! Combinations of parts, with the names that the server's flags use.

use std::iter::once;

/// The parts of a server.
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
const USUAL: Combination =
    Combination { log: "wal", engine: "lsm", transport: "grpc", consensus: "raft" };

const LOGS: [&str; 3] = ["rocksdb", "sled", "memory"];
const ENGINES: [&str; 5] = ["redb", "rocksdb", "fjall", "sled", "memory"];
const TRANSPORTS: [&str; 1] = ["quic"];
const CONSENSUS: [&str; 2] = ["raftrs", "solo"];

/// The log and the engine that lose all data when the process ends.
const FORGETFUL: &str = "memory";

/// The consensus that supports clusters of one member only.
const ALONE: &str = "solo";

/// The default combination, then those with one other part, then common combinations of several
/// others.
pub(crate) fn combinations() -> Vec<Combination> {
    let mut all = vec![USUAL];
    all.extend(LOGS.map(|log| Combination { log, ..USUAL }));
    all.extend(ENGINES.map(|engine| Combination { engine, ..USUAL }));
    all.extend(TRANSPORTS.map(|transport| Combination { transport, ..USUAL }));
    all.extend(CONSENSUS.map(|consensus| Combination { consensus, ..USUAL }));
    all.push(Combination { log: "rocksdb", engine: "rocksdb", ..USUAL });
    all.push(Combination { log: "memory", engine: "memory", consensus: ALONE, ..USUAL });
    all
}

/// Every durable log with every durable engine and every transport. The default combination comes
/// first.
pub(super) fn durable_combinations() -> Vec<Combination> {
    let mut all = Vec::new();
    for log in once(USUAL.log).chain(LOGS) {
        for engine in once(USUAL.engine).chain(ENGINES) {
            let transports = once(USUAL.transport).chain(TRANSPORTS);
            all.extend(transports.map(|transport| Combination { log, engine, transport, ..USUAL }));
        }
    }
    all.retain(|combination| !combination.forgets());
    all
}

impl Combination {
    /// The parts that differ from the default combination, as text.
    pub(crate) fn name(self) -> String {
        let parts = [
            ("log", self.log, USUAL.log),
            ("engine", self.engine, USUAL.engine),
            ("transport", self.transport, USUAL.transport),
            ("consensus", self.consensus, USUAL.consensus),
        ];
        let unusual = parts.iter().filter(|(_, part, usual)| part != usual);
        let words: Vec<String> = unusual.map(|(kind, part, _)| format!("{part} {kind}")).collect();
        if words.is_empty() { "usual".to_owned() } else { words.join(", ") }
    }

    /// The server's flags for this combination.
    pub(crate) fn flags(self) -> Vec<String> {
        vec![
            format!("--raft-log={}", self.log),
            format!("--backend={}", self.engine),
            format!("--peer-transport={}", self.transport),
            format!("--consensus={}", self.consensus),
        ]
    }

    /// The sizes of clusters for which it makes sense to measure this combination.
    pub(crate) fn members(self) -> &'static [usize] {
        if self.consensus == ALONE {
            &[1]
        } else if self.transport != USUAL.transport {
            &[3]
        } else {
            &[1, 3]
        }
    }

    /// Whether a member loses data when it restarts.
    pub(crate) fn forgets(self) -> bool {
        [self.log, self.engine].contains(&FORGETFUL)
    }

    /// Whether this combination differs from the default one at most in the engine.
    pub(crate) fn is_about_its_engine(self) -> bool {
        Self { engine: USUAL.engine, ..self } == USUAL
    }

    /// Whether this combination differs from the default one at most in the transport.
    pub(crate) fn is_about_its_transport(self) -> bool {
        Self { transport: USUAL.transport, ..self } == USUAL
    }
}
