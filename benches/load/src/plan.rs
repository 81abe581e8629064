//! The plan of a [`versus`](crate::versus) run: which measurements (*trials*) it includes, their
//! parameters, and an estimate of how long they take.

use std::time::Duration;

use clap::ValueEnum;

use crate::options::Choice;
use crate::report::plural;
use crate::request::VALUE_BYTES;
use crate::setting::Setting;

/// A measurement that can be chosen by name.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
pub(crate) enum Trial {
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
    #[value(name = "put-1k")]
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
    #[value(name = "fan-out-10k")]
    FanOut10k,
    /// Keep-alives of leases.
    Lease,
    /// Puts of 256 kB. They come last on their cluster, because they leave gigabytes.
    #[value(name = "put-256k")]
    Put256k,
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

/// How many times each key is written before the history is compacted.
pub(crate) const VERSIONS_PER_KEY: usize = 3;

/// The initial data and the flags of a new cluster. Trials with the same stage share one cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Stage {
    /// [`Plan::keys`] keys.
    FewKeys,
    /// [`Plan::keys`] keys, each with [`VERSIONS_PER_KEY`] versions.
    Maintenance,
    /// [`Plan::keys_max`] keys. No timed workload runs on this cluster, because a faster server
    /// would write more versions in the same time, and would then need more memory.
    ManyKeys,
    /// [`Plan::keys`] keys, and members that skip fsync.
    Unsynced,
    /// [`Plan::keys`] keys, and a Raft log that is trimmed to the last few entries.
    TrimmedLog,
}

impl Stage {
    /// Returns the member flags for this stage.
    pub(crate) fn flags(self) -> &'static [&'static str] {
        match self {
            Self::FewKeys | Self::Maintenance | Self::ManyKeys => &[],
            Self::Unsynced => &["--unsafe-no-fsync"],
            Self::TrimmedLog => &["--snapshot-count=100", "--snapshot-catchup-entries=100"],
        }
    }
}

impl Trial {
    /// The trials that run by default.
    pub(crate) const DEFAULTS: [Self; 6] =
        [Self::Idle, Self::Page, Self::Get, Self::Put, Self::Million, Self::Restart];

    /// Returns the trials that apply to any server. The remaining ones compare etcdd's components.
    fn all() -> Vec<Self> {
        Self::value_variants().iter().copied().filter(|trial| *trial < Self::Unsynced).collect()
    }

    /// Returns the `--help` text, which lists the names that [`Trial::parse`] accepts.
    pub(crate) fn help() -> String {
        let all = Self::list(&Self::all());
        let defaults = Self::list(&Self::DEFAULTS);
        format!("Some of {all}; all; or usual, the default: {defaults}")
    }

    /// Parses a comma-separated list of names, and returns the trials in the order in which they
    /// run. `all` stands for [`Trial::all`], and `usual` for [`Trial::DEFAULTS`].
    ///
    /// # Errors
    ///
    /// Fails if a name is unknown.
    pub(crate) fn parse(names: &str) -> Result<Vec<Self>, String> {
        let mut trials = Vec::new();
        for name in names.split(',') {
            match (name, Self::from_str(name, false)) {
                (_, Ok(trial)) => trials.push(trial),
                ("all", _) => trials.extend(Self::all()),
                ("usual", _) => trials.extend(Self::DEFAULTS),
                _ => return Err(format!("unknown load {name:?}")),
            }
        }
        Ok(Self::selected(&trials))
    }

    /// Returns whether a user without the `root` role can run this trial. The other trials need
    /// administrative calls, or restart the members, which invalidates the user's auth token.
    pub(crate) fn works_without_root(self) -> bool {
        !matches!(self, Self::Maintenance | Self::Restart | Self::Join)
    }

    pub(crate) fn stage(self) -> Stage {
        match self {
            Self::Maintenance => Stage::Maintenance,
            Self::Million | Self::Restart => Stage::ManyKeys,
            Self::Unsynced => Stage::Unsynced,
            Self::Join => Stage::TrimmedLog,
            _ => Stage::FewKeys,
        }
    }
}

/// The client that sends gets, puts, transactions and ranges. Watches, keep-alives, the puts during
/// maintenance and the first keys always come from [`Generator::Wire`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Generator {
    /// An ordinary gRPC client, which encodes each request and decodes each response.
    Tonic,
    /// A client that needs as little CPU time as possible, and so leaves more to the servers.
    Wire,
}

/// The measurements to run against each server, and their parameters.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Plan {
    /// The measurements to run.
    pub(crate) trials: Vec<Trial>,
    /// The cluster sizes.
    pub(crate) members: Vec<usize>,
    /// How many times each server is measured, each time with new data.
    pub(crate) rounds: usize,
    /// The numbers of concurrent clients. Each workload runs once for each number.
    pub(crate) clients: Vec<usize>,
    /// How many connections the clients share.
    pub(crate) connections: usize,
    /// How many keys most trials use.
    pub(crate) keys: usize,
    /// How many keys [`Trial::Million`] and [`Trial::Restart`] use.
    pub(crate) keys_max: usize,
    /// How long each workload runs before it is measured.
    pub(crate) warmup: Duration,
    /// How long each workload is measured.
    pub(crate) measured: Duration,
    /// The simulated disk and network conditions. All measurements run under each of them.
    pub(crate) settings: Vec<Setting>,
    /// The client that sends the requests.
    pub(crate) generator: Generator,
}

impl Plan {
    /// Returns the default plan, which produces the published results in less than half an hour.
    pub(crate) fn standard() -> Self {
        Self {
            trials: Trial::DEFAULTS.to_vec(),
            members: vec![1, 3],
            rounds: 3,
            clients: vec![1, 1_000],
            connections: 20,
            keys: 100_000,
            keys_max: 1_000_000,
            warmup: Duration::from_secs(1),
            measured: Duration::from_secs(5),
            settings: vec![Setting::Local],
            generator: Generator::Tonic,
        }
    }

    /// Returns a plan with all trials and longer measurements.
    pub(crate) fn full() -> Self {
        Self {
            trials: Trial::all(),
            clients: vec![1, 100, 1_000],
            warmup: Duration::from_secs(2),
            measured: Duration::from_secs(10),
            ..Self::standard()
        }
    }

    /// Returns a plan that takes a few minutes, which is enough to detect large changes.
    pub(crate) fn quick() -> Self {
        Self { rounds: 1, keys_max: 200_000, measured: Duration::from_secs(3), ..Self::standard() }
    }

    pub(crate) fn has(&self, trial: Trial) -> bool {
        self.trials.contains(&trial)
    }

    /// Groups the trials by stage. Trials are sorted, so those of one stage are adjacent.
    pub(crate) fn stages(&self) -> impl Iterator<Item = &[Trial]> {
        self.trials.chunk_by(|one, next| one.stage() == next.stage())
    }

    /// Describes the plan's parameters for the report.
    pub(crate) fn settings(&self) -> String {
        format!(
            "values of {VALUE_BYTES} bytes that cannot be compressed; {} keys; {} of {:?} a load; \
             {}; generator: {}",
            self.keys,
            plural(self.rounds, "round"),
            self.measured,
            plural(self.connections, "connection"),
            self.generator.name()
        )
    }

    /// Estimates the total duration for this number of servers, on two cores.
    pub(crate) fn estimate(&self, servers: usize) -> Duration {
        let per_size = self.members.iter().map(|&members| self.round_estimate(members));
        per_size.sum::<Duration>() * (self.rounds * self.settings.len() * servers) as u32
    }

    /// Estimates the duration of one round for one server.
    pub(crate) fn round_estimate(&self, members: usize) -> Duration {
        let stages = self.stages().map(|trials| self.stage_estimate(trials[0].stage(), members));
        let trials = self.trials.iter().map(|&trial| self.trial_estimate(trial, members));
        stages.chain(trials).sum()
    }

    /// Estimates the time needed to start and fill a stage's cluster.
    pub(crate) fn stage_estimate(&self, stage: Stage, members: usize) -> Duration {
        let keys = match stage {
            Stage::FewKeys | Stage::Unsynced | Stage::TrimmedLog => self.keys,
            Stage::Maintenance => self.keys * VERSIONS_PER_KEY,
            Stage::ManyKeys => self.keys_max,
        };
        Duration::from_secs(5) + fill_estimate(keys, members)
    }

    pub(crate) fn trial_estimate(&self, trial: Trial, members: usize) -> Duration {
        let one = self.warmup + self.measured;
        match trial {
            Trial::Idle => Duration::from_secs(4),
            Trial::Page | Trial::Range | Trial::Put256k => one,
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

/// Estimates the time needed to write keys. It grows with the cluster size, because the members
/// share the cores.
fn fill_estimate(keys: usize, members: usize) -> Duration {
    Duration::from_micros((keys * (10 + 15 * members)) as u64)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Plan, Trial};

    #[test]
    fn trials_are_selected_by_name_and_run_in_declaration_order() {
        assert_eq!(Trial::parse("restart,put,put"), Ok(vec![Trial::Put, Trial::Restart]));
        assert_eq!(Trial::parse("all"), Ok(Trial::all()));
        let defaults: Vec<Trial> = Trial::parse("usual,txn").expect("both are names");
        assert_eq!(defaults.len(), Trial::DEFAULTS.len() + 1);
        assert!(Trial::parse("put,").is_err());
    }

    /// `--help` prints these estimates.
    #[test]
    fn a_default_run_is_estimated_at_under_half_an_hour() {
        let minutes = |plan: Plan| plan.estimate(2).as_secs() / 60;
        assert!((15..=25).contains(&minutes(Plan::standard())), "{}", minutes(Plan::standard()));
        assert!((2..=6).contains(&minutes(Plan::quick())), "{}", minutes(Plan::quick()));
        assert!(Plan::full().estimate(3) > Duration::from_secs(3_600));
    }
}
