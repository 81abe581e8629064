//! Generates random scripts with all kinds of requests. Many of them are for existing keys, leases
//! and revisions, and some are invalid.

mod accounts;
mod keyspace;
mod leases;
mod members;
mod watches;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::{AlarmRequest, CompactionRequest, HashKvRequest};

use self::accounts::Accounts;
use crate::script::Step;
use crate::step_result::StepResult;

/// A kind of step: its weight, and the function that generates it.
type StepKind = (u32, fn(&mut Generator));

/// The kinds of steps of all scripts. The weights add up to 1000.
const KINDS: [StepKind; 14] = [
    (240, Generator::put),
    (90, Generator::delete_range),
    (190, Generator::range),
    (40, Generator::range_stream),
    (210, Generator::txn),
    (20, Generator::compact),
    (30, Generator::hash),
    (40, Generator::grant),
    (15, Generator::revoke),
    (35, Generator::query_lease),
    (50, Generator::watch),
    (25, Generator::settle_or_cancel),
    (12, Generator::cluster_request),
    (3, Generator::alarm),
];

/// The number of steps between an alarm and its deactivation.
const ALARMED_STEPS: usize = 6;

/// The servers on which a script must be able to run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TargetServers {
    /// All servers, including etcd 3.5.1. The script contains no step after which the data of 3.5.1
    /// would differ from that of 3.7.
    All,
    /// Only etcd 3.7 and etcdd.
    Newest,
}

/// Generates the steps of a script one by one. It tracks the existing revisions and watchers in the
/// results of earlier steps.
pub(crate) struct Generator {
    rng: Rng,
    targets: TargetServers,
    /// Steps that have been generated, but not yet returned.
    planned: VecDeque<Step>,
    /// The number of steps still to generate. Each may plan several others.
    steps_left: usize,
    /// The server is killed when `steps_left` has this value.
    restart_at: usize,
    /// The current revision.
    revision: i64,
    /// The revision of the last successful compaction.
    compact_revision: i64,
    /// The number of lease grants so far, which gives each lease a different TTL.
    grants: i64,
    /// The watch IDs of each stream.
    watchers: BTreeMap<u8, Vec<i64>>,
    /// The number of steps until the active alarm is deactivated.
    alarm_steps_left: Option<usize>,
    /// The users, if authentication is enabled.
    accounts: Option<Accounts>,
}

impl Generator {
    /// Creates a generator for a script of at least this many steps. The server is killed once,
    /// halfway through.
    pub(crate) fn new(seed: u64, steps: usize, targets: TargetServers) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            targets,
            planned: VecDeque::new(),
            steps_left: steps,
            restart_at: steps / 2,
            revision: 1,
            compact_revision: 0,
            grants: 0,
            watchers: BTreeMap::new(),
            alarm_steps_left: None,
            accounts: None,
        }
    }

    /// Creates a generator for a script with users, whose permissions keep changing.
    pub(crate) fn with_accounts(seed: u64, steps: usize, targets: TargetServers) -> Self {
        let mut generator = Self::new(seed, steps, targets);
        generator.create_accounts();
        generator
    }

    /// Returns the next step, or `None` when the script is complete.
    pub(crate) fn next_step(&mut self) -> Option<Step> {
        while self.planned.is_empty() {
            if self.steps_left == 0 {
                return None;
            }
            self.steps_left -= 1;
            match self.steps_left {
                0 => self.plan_end(),
                left if left == self.restart_at => self.restart(),
                _ => self.plan_random_step(),
            }
        }
        self.planned.pop_front()
    }

    /// Updates the generator's model of the server from the result of a step.
    pub(crate) fn observe(&mut self, step: &Step, result: &StepResult) {
        self.revision = self.revision.max(result.revision());
        if step.calls("KV.Compact") && result.error.is_none() {
            self.compact_revision = step.request::<CompactionRequest>().revision;
        }
        self.observe_watch(step, result);
        self.observe_accounts(step, result);
    }

    fn plan_random_step(&mut self) {
        if let Some(left) = self.alarm_steps_left.take() {
            match left.checked_sub(1) {
                Some(left) => self.alarm_steps_left = Some(left),
                None => self.deactivate_alarms(),
            }
        }
        let account_kinds = if self.accounts.is_some() { &accounts::KINDS[..] } else { &[] };
        let kinds = KINDS.iter().chain(account_kinds);
        let total: u32 = kinds.clone().map(|(weight, _)| weight).sum();
        let mut drawn = self.rng.u32(0..total);
        for &(weight, generate) in kinds {
            if drawn < weight {
                return generate(self);
            }
            drawn -= weight;
        }
    }

    fn plan(&mut self, method: &str, request: &impl Message) {
        self.planned.push_back(Step::call(method, request));
    }

    /// Plans a restart. Watch streams close with the server, so their events are compared first.
    fn restart(&mut self) {
        self.settle_all();
        self.watchers.clear();
        self.as_root(Self::hash);
        self.persist_before_restart();
        self.planned.push_back(Step::Restart);
        self.as_root(Self::hash);
    }

    /// Plans the end of the script: enough writes for watchers that wait for future revisions, and
    /// reads of all data.
    fn plan_end(&mut self) {
        if self.alarm_steps_left.take().is_some() {
            self.deactivate_alarms();
        }
        self.read_all_accounts();
        for _ in 0..watches::FUTURE_MAX {
            let request = self.simple_put();
            self.plan("KV.Put", &request);
        }
        self.settle_all();
        self.read_all_keys();
    }

    fn compact(&mut self) {
        let revision = match self.rng.u8(0..10) {
            0 => self.rng.i64(-2..=self.compact_revision),
            1 => self.revision + self.rng.i64(1..4),
            2 => self.revision,
            _ => self.rng.i64(self.compact_revision.min(self.revision)..=self.revision),
        };
        let physical = self.targets == TargetServers::All || !self.one_in(5);
        let request = CompactionRequest { revision, physical };
        self.plan("KV.Compact", &request);
    }

    fn hash(&mut self) {
        let revision = match self.rng.u8(0..10) {
            0 => self.rng.i64(-1..=self.compact_revision),
            1 => self.revision + 1,
            2..5 => 0,
            _ => self.readable_revision(),
        };
        self.plan("Maintenance.HashKV", &HashKvRequest { revision });
    }

    fn alarm(&mut self) {
        if self.alarm_steps_left.is_none() {
            let alarm = if self.rng.u8(0..4) == 0 { 2 } else { 1 };
            self.plan("Maintenance.Alarm", &AlarmRequest { action: 1, alarm, member_id: 0 });
            self.alarm_steps_left = Some(ALARMED_STEPS);
        }
    }

    /// Deactivates both kinds of alarm, because the generator does not remember which one is
    /// active.
    fn deactivate_alarms(&mut self) {
        self.as_root(|this| {
            this.plan("Maintenance.Alarm", &AlarmRequest::default());
            for alarm in [1, 2] {
                this.plan("Maintenance.Alarm", &AlarmRequest { action: 2, alarm, member_id: 0 });
            }
        });
    }

    /// Picks a revision that can be read. Recent ones are more frequent.
    fn readable_revision(&mut self) -> i64 {
        let first = self.compact_revision.max(1).min(self.revision);
        let from = if self.rng.bool() { first } else { first.max(self.revision - 10) };
        self.rng.i64(from..=self.revision)
    }

    /// Picks a revision that may also be compacted, in the future, or invalid.
    fn some_revision(&mut self) -> i64 {
        match self.rng.u8(0..20) {
            0 => self.revision + self.rng.i64(1..3),
            1 => self.rng.i64(0..=self.compact_revision.max(0)),
            2 => -self.rng.i64(1..6),
            _ => self.readable_revision(),
        }
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        self.rng.choice(from).expect("the list is not empty").clone()
    }

    fn one_in(&mut self, many: u32) -> bool {
        self.rng.u32(0..many) == 0
    }

    fn bytes(text: &'static [u8]) -> Bytes {
        Bytes::from_static(text)
    }
}
