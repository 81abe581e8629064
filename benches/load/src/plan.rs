//! A plan for [`versus`](crate::versus): the measurements, their size, and an estimate of their
//! duration.

use std::time::Duration;

use crate::link::Weather;

/// A measurement that can be chosen by name.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Trial {
    /// Memory of members that have only been started.
    Idle,
    /// Pages of 500 keys.
    Page,
    /// All keys in one response.
    Range,
    /// Linearizable gets.
    Get,
    /// Serializable gets: the member reads its own data without asking the leader.
    SerializableGet,
    /// Puts of 256 bytes.
    Put,
    /// Puts of 1 KiB.
    Put1k,
    /// Nine gets for each put.
    Mix,
    /// Transactions.
    Txn,
    /// Latency of events for one watcher.
    Watch,
    /// Latency of events for 1,000 watchers.
    FanOut,
    /// Latency of events for 10,000 watchers.
    FanOut10k,
    /// Keep-alives of leases.
    Lease,
    /// Puts while history is compacted, and while the engine is defragmented.
    Maintenance,
    /// Memory and disk space with many keys.
    Million,
    /// Time until members that were killed serve requests again.
    Restart,
    /// Puts that are acknowledged before they are synced to the disk. The difference to
    /// [`Put`](Self::Put) is the cost of syncs. A cluster with real data must not run in this way.
    Unsynced,
    /// Time until a new member has all data of the others.
    Join,
}

/// How many times each key is written before history is compacted.
pub(crate) const HISTORY: usize = 3;

/// A new cluster with certain data and flags. Trials with the same stage share it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Stage {
    /// [`Plan::keys`] keys.
    Few,
    /// [`Plan::keys`] keys, each with [`HISTORY`] versions.
    Upkeep,
    /// [`Plan::keys_max`] keys. No load runs before on this cluster: a faster server would write
    /// more versions in the same time, and then need more memory.
    Many,
    /// [`Plan::keys`] keys, and members that do not sync.
    Unsynced,
    /// [`Plan::keys`] keys, of which the log contains only the last few entries.
    Trimmed,
}

impl Stage {
    /// Flags for the members.
    pub(crate) fn flags(self) -> &'static [&'static str] {
        match self {
            Self::Few | Self::Upkeep | Self::Many => &[],
            Self::Unsynced => &["--unsafe-no-fsync"],
            Self::Trimmed => &["--snapshot-count=100", "--snapshot-catchup-entries=100"],
        }
    }
}

impl Trial {
    /// The trials that make sense for any server, in the order in which they run.
    pub const ALL: [Self; 16] = [
        Self::Idle,
        Self::Page,
        Self::Range,
        Self::Get,
        Self::SerializableGet,
        Self::Put,
        Self::Put1k,
        Self::Mix,
        Self::Txn,
        Self::Watch,
        Self::FanOut,
        Self::FanOut10k,
        Self::Lease,
        Self::Maintenance,
        Self::Million,
        Self::Restart,
    ];

    /// The trials that run by default.
    pub const USUAL: [Self; 6] =
        [Self::Idle, Self::Page, Self::Get, Self::Put, Self::Million, Self::Restart];

    /// Additional trials that compare the parts of etcdd.
    pub const OF_PARTS: [Self; 2] = [Self::Unsynced, Self::Join];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Page => "page",
            Self::Range => "range",
            Self::Get => "get",
            Self::SerializableGet => "serializable-get",
            Self::Put => "put",
            Self::Put1k => "put-1k",
            Self::Mix => "mix",
            Self::Txn => "txn",
            Self::Watch => "watch",
            Self::FanOut => "fan-out",
            Self::FanOut10k => "fan-out-10k",
            Self::Lease => "lease",
            Self::Maintenance => "maintenance",
            Self::Million => "million",
            Self::Restart => "restart",
            Self::Unsynced => "unsynced",
            Self::Join => "join",
        }
    }

    /// The trials of a list of names, in the order in which they run. `all` stands for
    /// [`Trial::ALL`], `usual` for [`Trial::USUAL`].
    ///
    /// # Errors
    ///
    /// If a name is unknown.
    pub fn parse(names: &str) -> Result<Vec<Self>, String> {
        let mut trials = Vec::new();
        for name in names.split(',') {
            let mut every = Self::ALL.iter().chain(&Self::OF_PARTS);
            match (name, every.find(|trial| trial.name() == name)) {
                (_, Some(&trial)) => trials.push(trial),
                ("all", None) => trials.extend(Self::ALL),
                ("usual", None) => trials.extend(Self::USUAL),
                _ => return Err(format!("unknown load {name:?}")),
            }
        }
        trials.sort_unstable();
        trials.dedup();
        Ok(trials)
    }

    /// Whether a user without the role `root` can run it. The others change the cluster or its
    /// members, or restart the members, which then do not know the user's token.
    pub fn is_for_users(self) -> bool {
        !matches!(self, Self::Maintenance | Self::Restart | Self::Join)
    }

    pub(crate) fn stage(self) -> Stage {
        match self {
            Self::Maintenance => Stage::Upkeep,
            Self::Million | Self::Restart => Stage::Many,
            Self::Unsynced => Stage::Unsynced,
            Self::Join => Stage::Trimmed,
            _ => Stage::Few,
        }
    }
}

/// The client that sends gets, puts, transactions and ranges. Watches, keep-alives, the puts during
/// maintenance and the first keys always come from [`Generator::Wire`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Generator {
    /// An ordinary gRPC client, which encodes each request and decodes each response.
    Tonic,
    /// A client that needs as little CPU time as possible, and so leaves more to the servers.
    Wire,
}

impl Generator {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tonic => "tonic",
            Self::Wire => "wire",
        }
    }

    /// The generator with this name.
    ///
    /// # Errors
    ///
    /// If the name is unknown.
    pub fn parse(name: &str) -> Result<Self, String> {
        let found = [Self::Tonic, Self::Wire].into_iter().find(|known| known.name() == name);
        found.ok_or_else(|| format!("unknown generator {name:?}; there are tonic and wire"))
    }
}

/// The measurements for each server, and their size.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// The measurements.
    pub trials: Vec<Trial>,
    /// Sizes of clusters.
    pub members: Vec<usize>,
    /// How many times each server is measured, each time with new data.
    pub rounds: usize,
    /// Numbers of concurrent clients. Loads run once for each number.
    pub clients: Vec<usize>,
    /// How many connections the clients share.
    pub connections: usize,
    /// How many keys most trials use.
    pub keys: usize,
    /// How many keys [`Trial::Million`] and [`Trial::Restart`] use.
    pub keys_max: usize,
    /// How long each load runs before it is measured.
    pub warmup: Duration,
    /// How long each load is measured.
    pub measured: Duration,
    /// Packet loss and delay between members. `None` for a direct connection.
    pub weather: Option<Weather>,
    /// The client that sends the requests.
    pub generator: Generator,
}

impl Plan {
    /// The default: the numbers that a release publishes, in less than half an hour.
    pub fn usual() -> Self {
        Self {
            trials: Trial::USUAL.to_vec(),
            members: vec![1, 3],
            rounds: 3,
            clients: vec![1, 1_000],
            connections: 20,
            keys: 100_000,
            keys_max: 1_000_000,
            warmup: Duration::from_secs(1),
            measured: Duration::from_secs(5),
            weather: None,
            generator: Generator::Tonic,
        }
    }

    /// All trials, and longer measurements.
    pub fn full() -> Self {
        Self {
            trials: Trial::ALL.to_vec(),
            clients: vec![1, 100, 1_000],
            warmup: Duration::from_secs(2),
            measured: Duration::from_secs(10),
            ..Self::usual()
        }
    }

    /// A few minutes, enough to find large changes.
    pub fn quick() -> Self {
        Self { rounds: 1, keys_max: 200_000, measured: Duration::from_secs(3), ..Self::usual() }
    }

    pub(crate) fn has(&self, trial: Trial) -> bool {
        self.trials.contains(&trial)
    }

    /// The approximate duration for this number of servers, on two cores.
    pub fn estimate(&self, servers: usize) -> Duration {
        let turns = self.members.iter().map(|&members| self.turn_estimate(members));
        turns.sum::<Duration>() * (self.rounds * servers) as u32
    }

    /// The approximate duration of one round of one server.
    pub(crate) fn turn_estimate(&self, members: usize) -> Duration {
        let mut stages: Vec<Stage> = self.trials.iter().map(|trial| trial.stage()).collect();
        // Trials are in the order in which they run, so those of one stage follow each other.
        stages.dedup();
        let stages = stages.into_iter().map(|stage| self.stage_estimate(stage, members));
        let trials = self.trials.iter().map(|&trial| self.trial_estimate(trial, members));
        stages.chain(trials).sum()
    }

    /// The approximate time to start and fill the cluster of a stage.
    pub(crate) fn stage_estimate(&self, stage: Stage, members: usize) -> Duration {
        let keys = match stage {
            Stage::Few | Stage::Unsynced | Stage::Trimmed => self.keys,
            Stage::Upkeep => self.keys * HISTORY,
            Stage::Many => self.keys_max,
        };
        Duration::from_secs(5) + fill_estimate(keys, members)
    }

    pub(crate) fn trial_estimate(&self, trial: Trial, members: usize) -> Duration {
        let one = self.warmup + self.measured;
        match trial {
            Trial::Idle => Duration::from_secs(4),
            Trial::Page | Trial::Range => one,
            // Three seconds to create the watches or leases, and to wait for the last responses.
            Trial::Watch | Trial::Lease | Trial::FanOut10k => one + Duration::from_secs(3),
            Trial::FanOut => (one + Duration::from_secs(3)) * 2,
            Trial::Maintenance => self.measured * 4 + Duration::from_secs(5),
            Trial::Million => Duration::from_secs(1),
            // The members restart twice: with few keys and with many.
            Trial::Restart => fill_estimate(self.keys_max, members) / 3 + Duration::from_secs(4),
            Trial::Join => Duration::from_secs(5),
            Trial::Unsynced
            | Trial::Get
            | Trial::SerializableGet
            | Trial::Put
            | Trial::Put1k
            | Trial::Mix
            | Trial::Txn => one * self.clients.len() as u32,
        }
    }
}

/// The approximate time to write keys. It grows with the members, because they share the cores.
fn fill_estimate(keys: usize, members: usize) -> Duration {
    Duration::from_micros((keys * (10 + 15 * members)) as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::{Generator, Plan, Trial};

    #[test]
    fn the_usual_generator_is_an_ordinary_client() {
        assert_eq!(Generator::parse("tonic"), Ok(Plan::usual().generator));
        assert_eq!(Generator::parse("wire"), Ok(Generator::Wire));
        assert!(Generator::parse("").is_err());
    }

    #[test]
    fn loads_are_chosen_by_name_and_run_in_their_order() {
        assert_eq!(Trial::parse("restart,put,put"), Ok(vec![Trial::Put, Trial::Restart]));
        assert_eq!(Trial::parse("all"), Ok(Trial::ALL.to_vec()));
        let usual: Vec<Trial> = Trial::parse("usual,txn").expect("both are names");
        assert_eq!(usual.len(), Trial::USUAL.len() + 1);
        assert!(Trial::parse("put,").is_err());
    }

    #[test]
    fn all_is_sorted_and_names_are_unique() {
        let mut sorted = Trial::ALL.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        assert_eq!(sorted, Trial::ALL);
        let names: BTreeSet<_> = Trial::ALL.iter().map(|trial| trial.name()).collect();
        assert_eq!(names.len(), Trial::ALL.len());
    }

    /// `--help` prints these estimates.
    #[test]
    fn a_usual_run_takes_less_than_half_an_hour() {
        let minutes = |plan: Plan| plan.estimate(2).as_secs() / 60;
        assert!((15..=25).contains(&minutes(Plan::usual())), "{}", minutes(Plan::usual()));
        assert!((2..=6).contains(&minutes(Plan::quick())), "{}", minutes(Plan::quick()));
        assert!(Plan::full().estimate(3) > Duration::from_secs(3_600));
    }
}
